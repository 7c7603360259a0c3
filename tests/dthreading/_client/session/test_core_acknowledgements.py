# SPDX-License-Identifier: Apache-2.0
"""When a session says that an item has arrived: at once, and once more where the call slot stays quiet."""

from __future__ import annotations

from dthreading._client.session.calls import GET, READ
from dthreading.wire.messages import Acknowledge, Alive, Keepalive, Reply, Status
from tests.dthreading._client.session.test_core import TTL_S, opened, settled, target


def test_an_item_is_acknowledged_with_the_next_keepalive_when_its_call_slot_is_quiet() -> None:
    script = opened()
    jobs = target("jobs")
    script.session.finish(settled(script, jobs, 0, 1, GET))
    script.said()
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.said() == [Acknowledge(7, ((0, 1),)), Keepalive(7, 2)]
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.said() == [Keepalive(7, 3)], "once is enough"


def test_an_item_that_its_caller_leaves_with_is_acknowledged_at_once() -> None:
    """And once more with the next keepalive, since the connection may have ended meanwhile."""
    script = opened()
    call = settled(script, target("jobs"), 0, 1, GET)
    script.session.finish(call)
    script.said()
    script.session.received(call)
    assert script.said() == [Acknowledge(7, ((0, 1),))]
    script.session.disconnected()
    script.session.received(call)
    assert script.said() == []
    assert Acknowledge(7, ((0, 1),)) in script.reconnect()


def test_a_call_slot_that_was_used_again_has_acknowledged_by_itself() -> None:
    script = opened()
    jobs = target("jobs")
    script.session.finish(settled(script, jobs, 0, 1, GET))
    script.session.finish(settled(script, jobs, 0, 2, READ))
    script.said()
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.said() == [Keepalive(7, 2)]


def test_an_item_whose_getter_has_gone_is_not_acknowledged() -> None:
    script = opened()
    call = settled(script, target("jobs"), 0, 1, GET)
    script.session.finish(call)
    script.session.reclaim(call)
    script.session.abandon(call)
    script.said()
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.said() == [Keepalive(7, 2)]


def test_an_answer_may_come_twice_on_a_connection_that_began_with_a_call_said_again() -> None:
    """Where none is to come, the word that an item has arrived may wait for company: the kernel throws that away if the
    process ends with an answer unread.
    """
    script = opened()
    script.hear(Alive(7, 1))
    assert not script.session.received(settled(script, target("jobs"), 0, 1, GET))
    call = script.call(target("jobs"), "get", policy=GET)
    script.reconnect()
    script.hear(Alive(7, 2))
    script.hear(Reply(1, 1, Status.OK, 1))
    assert call.settled
    assert script.session.received(call)
    script.reconnect()
    script.hear(Alive(7, 3))
    assert not script.session.received(call)
