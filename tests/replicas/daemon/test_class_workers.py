# SPDX-License-Identifier: Apache-2.0
"""Starting worker processes, and reporting those that end or take too long."""

import contextlib
import errno
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from replicas.classes.worker_messages import MAKING, Done, Tag, WorkerFailed
from replicas.daemon import class_workers
from replicas.daemon.capacity import used_mb
from replicas.daemon.class_workers import METHOD_S_MAX, POLL_S, Workers
from replicas.replica.output import StartWorker
from tests.replicas.classes.harness import answers, call_message, stored_object
from tests.replicas.daemon.harness import ManualLoop

SOURCE = """
import os, signal
class A:
    def probe(self, data): return len(data), os.getenv("DTHREADING_SECRET_FILE")
    def crash(self, number): os.kill(os.getpid(), number)
    def hang(self):
        print(os.getpid())
        signal.pause()
    def fill(self, mb):
        data = b"x" * (mb << 20)
        print("filled")
        signal.pause()
"""

WORKER, RUN, KEY = 3, 5, (1, 0, 8)


class FakeReplica:
    """Records what its workers report."""

    def __init__(self, loop: ManualLoop, folder: Path) -> None:
        self.loop, self.folder = loop, folder
        self.messages: list[Done | WorkerFailed] = []
        self.slow_ms: list[int] = []
        self.workers = Workers(loop, lambda: self, send=lambda *_: None)

    def call(self, method: str, *values: Any) -> None:
        """Starts a worker with one object, and sends it the call `KEY`."""
        load = Tag.LOAD, RUN, 0, stored_object(SOURCE, self.folder)
        self.workers.carry_out(
            [(WORKER, StartWorker(())), (WORKER, load), (WORKER, call_message(RUN, 8, method, *values))]
        )

    def failure(self) -> WorkerFailed:
        (failed,) = self.loop.until(lambda: [message for message in self.messages if isinstance(message, WorkerFailed)])
        return failed

    def on_worker_message(self, number: int, message: Done | WorkerFailed) -> None:
        assert number == WORKER
        self.messages.append(message)

    def on_slow_worker(self, number: int, run: int, key: tuple[int, ...], for_ms: int) -> None:
        assert (number, run, key) == (WORKER, RUN, KEY)
        self.slow_ms.append(for_ms)


@pytest.fixture
def replica(loop: ManualLoop, tmp_path: Path) -> Iterator[FakeReplica]:
    made = FakeReplica(loop, tmp_path)
    with contextlib.closing(made.workers):
        yield made
    loop.run_until_complete(loop.shutdown_default_executor())  # which may be waiting for a killed process


def test_call_larger_than_pipe_is_answered_without_replicas_settings(
    replica: FakeReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DTHREADING_SECRET_FILE", "/secret")
    replica.call("probe", bytes(300_000))
    results = replica.loop.until(lambda: answers(step for done in replica.messages for step in done.steps))
    assert results == {8: (300_000, None)}


def test_crash_is_blamed_on_running_call(replica: FakeReplica) -> None:
    replica.call("crash", int(signal.SIGTERM))
    assert replica.failure() == WorkerFailed(
        RUN, KEY, "runtime", "has ended its worker by SIGTERM, and changed nothing"
    )


def test_crash_by_signal_without_name_is_reported(replica: FakeReplica) -> None:
    replica.call("crash", signal.SIGRTMIN + 1)
    assert replica.failure()[:3] == (RUN, KEY, "runtime")


def test_hanging_call_is_reported_as_slow_and_then_killed(replica: FakeReplica, logged: list[str]) -> None:
    replica.call("hang")
    (line,) = replica.loop.until(lambda: logged)
    pid = int(line.removeprefix("INFO object 'it': "))
    polls = int(METHOD_S_MAX / POLL_S)
    replica.loop.advance(3600)  # a suspended machine
    assert not replica.slow_ms
    for _ in range(polls):
        replica.loop.advance(POLL_S)
    assert replica.slow_ms == [count * POLL_S * 1000 for count in range(1, polls)]
    failure = replica.failure()
    assert failure[:3] == (RUN, KEY, "limit")
    assert "@when" in failure.why
    replica.loop.until(lambda: not Path(f"/proc/{pid}").exists())


def test_call_near_memory_limit_is_killed(
    replica: FakeReplica, logged: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_mb = used_mb(os.getpid()) + 50
    monkeypatch.setattr(class_workers, "killing_limit_mb", lambda: limit_mb)
    monkeypatch.setattr(class_workers, "may_end_calls", lambda: True)
    replica.call("fill", 80)
    replica.loop.until(lambda: logged)
    replica.loop.advance(class_workers.CHECK_S_MIN)
    assert replica.failure() == WorkerFailed(RUN, KEY, "limit", "has run out of memory, and has changed nothing")


def test_failure_to_start_is_reported_after_tell_returns(replica: FakeReplica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess, "Popen", Mock(side_effect=OSError(errno.ENOMEM, "no memory")))
    replica.call("probe", b"")
    assert not replica.messages
    failed = replica.failure()
    assert failed[:3] == (0, MAKING, "internal")
    assert "no memory" in failed.why


@pytest.mark.parametrize(("error", "is_dead"), [(BrokenPipeError, True), (BlockingIOError, False)])
def test_failed_read_of_results_counts_as_the_workers_death(error: type[OSError], is_dead: bool) -> None:
    process = Mock()
    process._worker.results.read.side_effect = error
    class_workers._Process._receive(process, 0)
    assert process._report_death.called is is_dead
