# SPDX-License-Identifier: Apache-2.0
"""How a client's new session replaces its predecessor, and what must not carry over."""

from __future__ import annotations

from dthreading._client.session.calls import ACQUIRE, CHANGE, GET, PendingCall
from dthreading._client.session.core import ClientSession
from dthreading.wire.messages import (
    Acknowledge,
    Close,
    Ended,
    Keepalive,
    Open,
    Opened,
    Resume,
    Resumed,
)
from tests.dthreading._client.session.harness import TTL_S, Script, opened, settled, target


def follows(script: Script) -> Script:
    """The client's next session, on a connection of its own."""
    script.now += TTL_S
    script.session.tick(script.now)
    following = Script()
    following.now = script.now
    following.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, former=script.session)
    following.connect(b"x" * 16)
    return following


def test_new_session_closes_predecessor_before_opening() -> None:
    """The group may believe in it still, having been away for as long; then what it asked for would count twice."""
    script = follows(opened())
    assert script.said() == [Resume(7, b"n" * 16)], "a replica takes a Close from nobody else"
    script.hear(Resumed(7))
    assert script.said() == [Close(7)]
    script.hear(Ended(7))
    script.hear(Ended(7))
    assert script.said() == [Open(b"x" * 16, 10_000, "test", "a test")]
    script.hear(Opened(b"x" * 16, 8, 10_000))
    assert script.said() == [Keepalive(8, 1)]


def test_predecessors_items_are_acknowledged_before_close() -> None:
    """Its caller has it. Neither the word for that nor what was asked next on its call slot may have arrived."""
    script = opened()
    jobs = target("jobs")
    script.session.finish(settled(script, jobs, 0, 1, GET))
    done = PendingCall(jobs, "task_done", (1, 7), CHANGE)
    done.unwaited = True
    assert script.session.begin(done)
    following = follows(script)
    following.said()
    following.hear(Resumed(7))
    assert following.said() == [Acknowledge(7, ((0, 1),)), Close(7)]


def test_ended_predecessor_is_not_closed() -> None:
    script = follows(opened())
    script.said()
    script.hear(Ended(7))
    assert script.said() == [Open(b"x" * 16, 10_000, "test", "a test")]


def test_predecessor_close_is_retried_after_reconnect() -> None:
    """Its Close went with a connection: until the group has said that it is no more, it may live."""
    script = follows(opened())
    script.hear(Resumed(7))
    script.session.disconnected()
    script.connect(b"y" * 16)
    assert script.said() == [Resume(7, b"n" * 16)]
    script.hear(Ended(7))
    assert script.said() == [Open(b"y" * 16, 10_000, "test", "a test")]
    script.session.disconnected()
    script.connect(b"z" * 16)
    assert script.said() == [Open(b"y" * 16, 10_000, "test", "a test")]


def test_predecessor_whose_id_was_reused_is_not_closed() -> None:
    """A group that keeps nothing was made anew, and has given that id again: it refuses who speaks for it."""
    script = follows(opened())
    assert script.session.opening.refused()
    script.session.disconnected()
    script.connect(b"y" * 16)
    assert script.said() == [Open(b"y" * 16, 10_000, "test", "a test")]
    assert not script.session.opening.refused(), "this one is about the session itself"


def test_session_bound_call_is_not_sent_in_another_session() -> None:
    """An RLock that was lost would be taken anew by a nested acquire, and the outer block run on without it."""
    script = opened()
    name = target()
    settled(script, name, 0, 1)
    script.said()
    for within, lost in ((7, False), (6, True)):
        call = PendingCall(name, "acquire", (True, 1), ACQUIRE)
        call.within = within
        assert script.session.begin(call) is not lost
        if lost:
            script.session.submit(call)
        assert call.lost is lost
    assert len(script.said()) == 1
