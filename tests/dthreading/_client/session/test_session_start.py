# SPDX-License-Identifier: Apache-2.0
"""How one session of a client follows another, and what may not pass from the former to the next."""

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


def test_a_session_ends_its_predecessor_before_it_is_opened() -> None:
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


def test_what_was_taken_out_of_a_queue_does_not_come_back_with_the_end_of_its_session() -> None:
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


def test_a_predecessor_that_is_no_more_need_not_be_ended() -> None:
    script = follows(opened())
    script.said()
    script.hear(Ended(7))
    assert script.said() == [Open(b"x" * 16, 10_000, "test", "a test")]


def test_the_end_of_a_predecessor_that_may_be_lost_is_said_again() -> None:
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


def test_a_predecessor_that_is_somebody_elses_by_now_is_left_alone() -> None:
    """A group that keeps nothing was made anew, and has given that id again: it refuses who speaks for it."""
    script = follows(opened())
    assert script.session.opening.refused()
    script.session.disconnected()
    script.connect(b"y" * 16)
    assert script.said() == [Open(b"y" * 16, 10_000, "test", "a test")]
    assert not script.session.opening.refused(), "this one is about the session itself"


def test_what_builds_on_a_session_is_asked_in_no_other() -> None:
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
