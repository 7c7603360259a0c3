# SPDX-License-Identifier: Apache-2.0
"""When a session acknowledges an item: at once, and again if the call slot stays idle."""

from dthreading._client.session.calls import GET, READ
from dthreading.wire.messages import Acknowledge, Alive, Close, Keepalive, Reply, Status
from tests.dthreading._client.session.test_core import TTL_S, completed_call, opened, target


def test_item_on_idle_call_slot_is_acknowledged_with_keepalive() -> None:
    script = opened()
    jobs = target("jobs")
    script.session.finish(completed_call(script, jobs, 0, 1, GET))
    script.sent()
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.sent() == [Acknowledge(7, ((0, 1),)), Keepalive(7, 2)]
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.sent() == [Keepalive(7, 3)], "once is enough"


def test_received_item_is_acknowledged_at_once() -> None:
    """It is acknowledged again with the next keepalive, since the connection may have ended meanwhile."""
    script = opened()
    call = completed_call(script, target("jobs"), 0, 1, GET)
    script.session.finish(call)
    script.sent()
    script.session.received(call)
    assert script.sent() == [Acknowledge(7, ((0, 1),))]
    script.session.disconnected()
    script.session.received(call)
    assert script.sent() == []
    assert Acknowledge(7, ((0, 1),)) in script.reconnect()


def test_reused_call_slot_needs_no_acknowledgement() -> None:
    script = opened()
    jobs = target("jobs")
    script.session.finish(completed_call(script, jobs, 0, 1, GET))
    script.session.finish(completed_call(script, jobs, 0, 2, READ))
    script.sent()
    script.now += TTL_S / 3
    script.session.tick(script.now)
    script.session.close()
    assert script.sent() == [Keepalive(7, 2), Close(7)]


def test_item_of_abandoned_get_is_not_acknowledged() -> None:
    script = opened()
    call = completed_call(script, target("jobs"), 0, 1, GET)
    script.session.finish(call)
    script.session.reclaim(call)
    script.session.abandon(call)
    script.sent()
    script.session.received(call)
    script.now += TTL_S / 3
    script.session.tick(script.now)
    assert script.sent() == [Keepalive(7, 2)]


def test_received_reports_possible_duplicate_reply_after_resend() -> None:
    """If no reply is expected, the acknowledgement may be delayed. The kernel discards delayed data if the process
    exits with a reply unread.
    """
    script = opened()
    script.receive(Alive(7, 1))
    assert not script.session.received(completed_call(script, target("jobs"), 0, 1, GET))
    call = script.call(target("jobs"), "get", policy=GET)
    script.reconnect()
    script.receive(Alive(7, 2))
    script.receive(Reply(1, 1, Status.OK, 1))
    assert call.completed
    assert script.session.received(call)
    script.reconnect()
    script.receive(Alive(7, 3))
    assert not script.session.received(call)


def test_received_reports_the_reply_that_another_call_awaits() -> None:
    script = opened()
    script.receive(Alive(7, 1))
    get = completed_call(script, target("jobs"), 0, 1, GET)
    script.call(target())
    assert script.session.received(get)
    script.receive(Reply(1, 1, Status.OK, 1))
    assert not script.session.received(get)
