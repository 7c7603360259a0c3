# SPDX-License-Identifier: Apache-2.0
"""A watched lock or queue takes the same arguments, with the same effect, as the object itself."""

import threading
from datetime import timedelta

import pytest

import dthreading.queue
from dthreading.testing.history import History

pytestmark = pytest.mark.usefixtures("_quiet_names")


def test_wait_for_with_zero_timeout_waits_once():
    history = History()
    condition = history.watch(threading.Condition())
    with condition:
        assert not condition.wait_for(lambda: False, timeout=0)
    assert [call.operation for call in history.calls] == ["acquire", "wait", "release"]
    history.check()


@pytest.mark.usefixtures("group")
def test_put_many_with_unknown_keyword_raises_type_error():
    history = History()
    jobs = history.watch(dthreading.queue.Queue(name="jobs"))
    with pytest.raises(TypeError, match="pause"):
        jobs.put_many([1], pause=1)
    assert not history.calls


@pytest.mark.usefixtures("group")
def test_delay_may_be_a_timedelta():
    history = History()
    jobs = history.watch(dthreading.queue.Queue(name="jobs"))
    jobs.put(1, delay=timedelta(hours=1))
    jobs.put_many([2], delay=timedelta(hours=1))
    assert jobs.empty()
    history.check()


@pytest.mark.usefixtures("group")
def test_caller_may_consume_the_list_from_get_many():
    history = History()
    jobs = history.watch(dthreading.queue.Queue(name="jobs"))
    jobs.put_many([1, 2])
    jobs.get_many(2).clear()
    history.check()


@pytest.mark.usefixtures("group")
def test_subclass_keeps_its_own_put_and_the_names_of_later_methods():
    class Jobs(dthreading.queue.Queue):
        state = "open"

        def put(self, item):
            super().put(item)

        def cancel(self):
            return "cancelled"

    history = History()
    jobs = history.watch(Jobs(name="jobs"))
    jobs.watched.attempt = 3
    jobs.put(1)
    assert (jobs.state, jobs.attempt, jobs.cancel(), jobs.get()) == ("open", 3, "cancelled", 1)
    history.check()
