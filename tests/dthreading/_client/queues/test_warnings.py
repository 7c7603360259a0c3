# SPDX-License-Identifier: Apache-2.0
"""The warnings that a plain `task_done()` may acknowledge an unfinished item, or never comes."""

import threading
from contextlib import suppress

import pytest

from dthreading import queue
from dthreading._client.queues import redelivery as queue_warnings

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.fixture
def warnings(caplog, monkeypatch):
    """Returns the messages logged so far."""
    monkeypatch.setattr(queue_warnings, "_warned", set())
    return lambda: [record.getMessage() for record in caplog.records]


def test_task_done_warns_during_an_exit(late_group, warnings):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put(1)
    with suppress(SystemExit):
        try:
            jobs.get()
            raise SystemExit
        finally:
            jobs.task_done()
    (message,) = warnings()
    assert "during a cancellation" in message


def test_thread_that_ends_with_item_warns(late_group, monkeypatch):
    jobs, warned = queue.Queue(name="jobs", redeliver=True), []
    monkeypatch.setattr(queue_warnings, "warn_of_ended_taker", lambda *arguments: warned.append(arguments))
    jobs.put_many([1, 2])
    for work in (lambda: (jobs.get(), jobs.task_done()), lambda: [jobs.get()]):
        assert not warned
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
    ((_, place, _),) = warned
    assert place.startswith(f"{__file__}:")


@pytest.mark.parametrize("redeliver", [False, True])
def test_unambiguous_task_done_does_not_warn(late_group, warnings, background, redeliver):
    jobs = queue.Queue(name="jobs", redeliver=redeliver)
    jobs.put_many(range(5))
    jobs.get()
    background(lambda: jobs.task_done(len(jobs.get_many(2)))).result()
    jobs.task_done()
    if not redeliver:
        jobs.get_many(2)
        jobs.task_done()
    assert not warnings()
