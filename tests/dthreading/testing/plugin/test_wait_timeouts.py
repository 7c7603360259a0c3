# SPDX-License-Identifier: Apache-2.0
"""Interrupting a wait of the main thread."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading.testing.plugin import wait_timeouts
from dthreading.testing.plugin.wait_timeouts import WAKE, Waits


@pytest.fixture
def waits(monkeypatch):
    monkeypatch.setattr(wait_timeouts, "POLL_S", 0.01)
    before, made = set(threading.enumerate()), Waits()
    yield made

    def end_polling(_):
        raise ConnectionError  # as when the run's server is gone

    made.begin("Event end", None)
    made._checks.append(end_polling)
    for thread in set(threading.enumerate()) - before:
        if thread.name == "dthreading-waits":
            thread.join()


def test_waits_are_numbered_for_each_object(waits):
    for name in "Lock a", "Lock b", "Lock a":
        waits.begin(name, 5)
    assert (waits.present.subject, waits.present.number, waits.present.timeout) == ("Lock a", 2, 5)


def test_waiting_call_raises_error_of_check_and_handler_is_restored(waits):
    before = signal.getsignal(WAKE)

    def wait():
        waits.begin("Event done", None)
        try:
            while True:  # a signal that comes just before a wait begins does not wake it
                threading.Event().wait(0.05)
        finally:
            waits.present = None

    errors = [TimeoutError("overdue")]
    with waits.checked_by(lambda _: errors.pop() if errors else None), pytest.raises(TimeoutError, match="overdue"):
        wait()
    assert signal.getsignal(WAKE) is before


def test_other_thread_installs_no_handler(waits):
    def handler_inside():
        with waits.checked_by(pytest.fail):
            return signal.getsignal(WAKE)

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(handler_inside).result() is signal.getsignal(WAKE)
