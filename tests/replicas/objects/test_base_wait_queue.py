# SPDX-License-Identifier: Apache-2.0
"""The FIFO queue of parked calls."""

import pytest

from replicas.objects.base import Waiter, WaitQueue
from replicas.objects.events import Event
from replicas.objects.usage import NamespaceUsage
from tests.replicas.machine.harness import new_machine


@pytest.fixture
def queue() -> WaitQueue:
    owner = Event(new_machine())
    owner.usage = NamespaceUsage({})
    return owner.waiting


def park(queue: WaitQueue, session: int, number: int = 1) -> Waiter:
    waiter = Waiter(queue.owner, Event.operations["wait"], session, 0, number, 0, None)
    queue.park(waiter)
    return waiter


def test_unused_queue_is_empty(queue: WaitQueue) -> None:
    assert not queue
    assert (len(queue), list(queue), list(reversed(queue)), list(queue.unpark_all())) == (0, [], [], [])
    assert queue.unpark() is None
    assert queue.find(1, 0, 1) is None


def test_waiters_leave_in_order_of_arrival(queue: WaitQueue) -> None:
    waiters = [park(queue, session) for session in (3, 1, 2)]
    assert (list(queue), list(reversed(queue))) == (waiters, waiters[::-1])
    assert [queue.unpark() for _ in range(4)] == [*waiters, None]
    assert all(waiter.queue is None for waiter in waiters)


def test_waiter_that_leaves_and_returns_goes_to_the_end(queue: WaitQueue) -> None:
    first, second, third = (park(queue, session) for session in (1, 2, 3))
    second.leave()
    assert list(queue) == [first, third]
    assert queue.removals == 1
    queue.park(second)
    assert list(queue) == [first, third, second]


def test_find_requires_the_same_call_number(queue: WaitQueue) -> None:
    waiter = park(queue, 1, number=5)
    assert [queue.find(1, 0, number) for number in (4, 5, 6)] == [None, waiter, None]


def test_unpark_all_skips_waiters_parked_meanwhile(queue: WaitQueue) -> None:
    waiters = [park(queue, session) for session in (1, 2)]
    for waiter in queue.unpark_all():
        queue.park(waiter)
    assert list(queue) == waiters


def test_usage_counts_waiters(queue: WaitQueue) -> None:
    *_, last = (park(queue, session) for session in (1, 2, 3))
    assert queue.owner.usage.waiters == 3
    queue.unpark()
    last.leave()
    assert queue.owner.usage.waiters == 1


def test_owner_lists_waiters_by_queue(queue: WaitQueue) -> None:
    later, earlier = park(WaitQueue(queue.owner), 1), park(queue, 2)
    assert list(queue.owner.all_waiters()) == [earlier, later]


def test_parking_twice_asserts(queue: WaitQueue) -> None:
    waiter = park(queue, 1)
    with pytest.raises(AssertionError, match="one queue"):
        WaitQueue(queue.owner).park(waiter)
    with pytest.raises(AssertionError, match="call slot"):
        park(queue, 1, number=2)
