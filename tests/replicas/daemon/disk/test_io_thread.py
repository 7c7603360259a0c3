# SPDX-License-Identifier: Apache-2.0
"""The thread for blocking disk work."""

import threading
from collections.abc import Iterator
from functools import partial

import pytest

from replicas.daemon.disk import io_thread as worker_module
from replicas.daemon.disk.io_thread import JobThread
from tests.replicas.daemon.harness import ManualLoop

NAME = "worker under test"


def threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == NAME]


@pytest.fixture
def failures() -> list[tuple[Exception, threading.Thread]]:
    return []


@pytest.fixture
def worker(loop: ManualLoop, failures: list[tuple[Exception, threading.Thread]]) -> Iterator[JobThread]:
    made = JobThread(NAME, loop, lambda error: failures.append((error, threading.current_thread())))
    yield made
    made.close()
    loop.until(lambda: not threads())


def test_jobs_run_in_order_on_thread_started_by_first_job(worker: JobThread, loop: ManualLoop) -> None:
    assert not threads()
    done: list[tuple[int, str]] = []
    for number in range(3):
        worker.submit(lambda number=number: done.append((number, threading.current_thread().name)))
    loop.until(lambda: len(done) == 3)
    assert done == [(0, NAME), (1, NAME), (2, NAME)]


def test_first_error_is_reported_in_loop_and_later_jobs_are_dropped(
    worker: JobThread, loop: ManualLoop, failures: list[tuple[Exception, threading.Thread]]
) -> None:
    done: list[str] = []
    for job in (partial(int, "x"), partial(done.append, "later"), partial(divmod, 1, 0)):
        worker.submit(job)
    loop.until(lambda: failures)
    assert worker.stopped
    worker.close()
    loop.until(lambda: not threads())
    assert [(type(error), thread) for error, thread in failures] == [(ValueError, threading.current_thread())]
    assert not done


def test_close_gives_up_on_hanging_job_and_drops_queued_ones(
    worker: JobThread, loop: ManualLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_module, "CLOSE_S", 0)
    started, released, queued_ran = threading.Event(), threading.Event(), threading.Event()
    worker.submit(lambda: (started.set(), released.wait()))
    worker.submit(queued_ran.set)
    started.wait()
    worker.close()
    assert threads()
    released.set()
    loop.until(lambda: not threads())
    assert not queued_ran.is_set()
