# SPDX-License-Identifier: Apache-2.0
"""A worker without its process: loading objects, and running their calls in batches."""

from pathlib import Path
from typing import Any

import pytest

from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import MAKING, CallOutcome, Change, Stored, Tag, WorkerFailed, unpack
from tests.replicas.classes.harness import answers, call_message, stored_object

COUNTER = """
import time
class A:
    def __init__(self, start):
        if start is None: raise MemoryError
        self.count = int(start)
    def add(self, n): self.count += n; return self.count
    def now(self): return time.time()
"""


@pytest.fixture
def began() -> list[Any]:
    return []


@pytest.fixture
def worker(began: list[Any]) -> Worker:
    return Worker(Clock(lambda: 0.0), lambda *about: began.append(about))


@pytest.fixture
def counter(tmp_path: Path) -> Stored:
    return stored_object(COUNTER, tmp_path, 10)


def send(worker: Worker, *messages: tuple[Any, ...]) -> None:
    for message in messages:
        worker.step(message)


def test_pending_calls_run_in_order_as_one_batch(worker: Worker, counter: Stored, began: list[Any]) -> None:
    send(worker, (Tag.LOAD, 1, 0, counter), call_message(1, 1, "add", 1), call_message(1, 2, "add", 2))
    assert not began
    assert answers(worker.take().steps) == {1: 11, 2: 13}
    assert began[:3] == [(1, MAKING, "it"), (1, (1, 0, 1), "it"), (1, (1, 0, 2), "it")]
    assert not worker.due


def test_objects_of_one_class_run_in_turn_with_own_state(worker: Worker, counter: Stored) -> None:
    for run in (1, 2):
        send(worker, (Tag.LOAD, run, 0, counter), call_message(run, 1, "add", run))
    assert [(done.load_id, answers(done.steps)) for done in (worker.take(), worker.take())] == [
        (1, {1: 11}),
        (2, {1: 12}),
    ]


def test_change_tells_whether_state_is_initial(worker: Worker, counter: Stored) -> None:
    worker.step((Tag.LOAD, 1, 0, counter))
    changes = [worker.take().change]
    for number, amount in enumerate((1, -1)):
        worker.step(call_message(1, number, "add", amount))
        changes.append(worker.take().change)
    assert [Change(*unpack(change)).is_as_made for change in changes] == [True, False, True]


def test_read_without_change_leaves_nothing_to_log(worker: Worker, counter: Stored) -> None:
    worker.step((Tag.LOAD, 1, 0, counter))
    worker.take()
    worker.step(call_message(1, 1, "now", is_read=True))
    done = worker.take()
    assert (done.steps, done.change, [key for key, _ in done.seen]) == ([], b"", [(1, 0, 1)])


def test_method_sees_leaders_time(worker: Worker, counter: Stored) -> None:
    send(worker, (Tag.LOAD, 1, 0, counter), call_message(1, 1, "now"), (Tag.RING, 1, 5000, (False,)))
    done = worker.take()
    assert (answers(done.steps), done.now_ms) == ({1: 5.0}, 5000)


def test_withdrawn_call_does_not_run(worker: Worker, counter: Stored) -> None:
    send(worker, (Tag.LOAD, 1, 0, counter), call_message(1, 1, "add", 1), call_message(1, 2, "add", 2))
    worker.step((Tag.GONE, 1, 0, ((1, 0, 1),)))
    assert answers(worker.take().steps) == {2: 12}


def test_dropped_object_runs_no_calls(worker: Worker, counter: Stored) -> None:
    send(worker, (Tag.LOAD, 1, 0, counter), call_message(1, 1, "add", 1), (Tag.DROP, 1, 0, ()))
    worker.step(call_message(1, 2, "add", 1))
    assert not worker.due


def test_error_in_init_answers_every_call(worker: Worker, tmp_path: Path) -> None:
    worker.step((Tag.LOAD, 1, 0, stored_object(COUNTER, tmp_path, "ten")))
    for number in (1, 2):
        worker.step(call_message(1, number, "add", 1))
        done = worker.take()
        ((step, key, error),) = done.steps
        assert (step, key, done.change) == (CallOutcome.ANSWERED, (1, 0, number), b"")
        assert "ValueError" in repr(error)


def test_unreadable_state_refuses_calls_and_is_kept(worker: Worker, counter: Stored) -> None:
    send(worker, (Tag.LOAD, 1, 0, counter._replace(image=b"garbage")), call_message(1, 1, "add", 1))
    done = worker.take()
    ((step, _, (code, message, *_)),) = done.steps
    assert (step, code, done.change, done.last_error) == (CallOutcome.REFUSED, "class_mismatch", b"", message)
    assert message.startswith("'it': its state does not fit the class any more")


def test_memory_error_fails_whole_worker(worker: Worker, counter: Stored, tmp_path: Path) -> None:
    send(worker, (Tag.LOAD, 1, 0, stored_object(COUNTER, tmp_path, None)), (Tag.LOAD, 2, 0, counter))
    assert worker.take() == WorkerFailed(1, MAKING, "limit", "has run out of memory")
    assert not worker.due
