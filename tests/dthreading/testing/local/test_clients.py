# SPDX-License-Identifier: Apache-2.0
"""The client of the in-process group, when a call is interrupted or outlives the group."""

import pytest

import dthreading
import dthreading.queue
from dthreading._client.session.calls import ACQUIRE, READ
from dthreading.errors import GroupUnreachable
from dthreading.testing import local
from dthreading.testing.local import clients, local_group
from tests.call_helpers import target
from tests.tracing import signalled_at


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_interrupt_during_acquire_leaves_nothing_held(kind: str) -> None:
    """After Ctrl-C in a user's test, a call that was sent but not awaited must not keep the lock."""
    with local.group():
        lock = getattr(dthreading, kind)(name="struck")
        assert not lock.locked()
        step, place = 1, "first"
        while place:
            place = signalled_at(
                step, lock.acquire, {module.__file__ for module in (clients, local_group, local_group, clients)}
            )
            assert not place or not lock.locked(), place
            step += 1
        assert step > 4


def test_waiting_and_later_calls_raise_when_group_is_stopped() -> None:
    with local.group() as group:
        client, lock = group.client("waiter"), target()
        group.own.call(lock, "acquire", (True, 1), ACQUIRE)
        waiting = client.begin(lock, "acquire", (True, 2), ACQUIRE)
        assert client.is_parked(waiting)
    with pytest.raises(GroupUnreachable):
        client.end(waiting)
    with pytest.raises(GroupUnreachable, match="stopped"):
        client.call(lock, "locked", (), READ)
