# SPDX-License-Identifier: Apache-2.0
"""Replicated Event: waking waiters."""

from __future__ import annotations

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
