# SPDX-License-Identifier: Apache-2.0
"""Replicated Event: waking waiters."""

import pytest

from dthreading.wire.messages import Lifetime
from tests.replicas.machine.harness import Client


def test_event_set_wakes_waiters_despite_immediate_clear(ann: Client, bob: Client) -> None:
    event, other = ann.attach("Event", "e"), bob.attach("Event", "e")
    waiting = [other.parked("wait") for _ in range(3)]
    assert waiting[2].withdraw() is False
    event.set()
    event.clear()
    assert [one.outcome() for one in waiting[:2]] == [True, True]
    assert other.is_set() is False
    assert other.parked("wait").waits
    event.set()
    assert other.wait() is True
    assert other.is_set() is True


@pytest.mark.parametrize(
    ("lifetime", "is_temporary", "is_recorded"),
    [(Lifetime.AUTOMATIC, False, True), (Lifetime.AUTOMATIC, True, False), (Lifetime.NAMED, False, False)],
)
def test_only_an_unnamed_event_records_the_session_that_has_set_it_first(
    ann: Client, bob: Client, lifetime: Lifetime, is_temporary: bool, is_recorded: bool
) -> None:
    handles = [client.attach("Event", "e", lifetime=lifetime) for client in (ann, bob)]
    event = ann.bench.object("e")
    event.is_temporary = is_temporary
    for handle in handles:
        handle.set()
    assert event.setter == (ann.nonce if is_recorded else b"")
