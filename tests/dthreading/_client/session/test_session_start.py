# SPDX-License-Identifier: Apache-2.0
"""How a client's new session replaces its predecessor, and what must not carry over."""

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
from tests.dthreading._client.session.harness import TTL_S, Script, completed_call, opened, target


def follows(script: Script) -> Script:
    """The client's next session, on a new connection."""
    script.now += TTL_S
    script.session.tick(script.now)
    following = Script()
    following.now = script.now
    following.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, former=script.session)
    following.connect(b"x" * 16)
    return following


def test_new_session_closes_predecessor_before_opening() -> None:
    """After an outage the group may still consider the old session alive, and its calls would then count twice."""
    script = follows(opened())
    assert script.sent() == [Resume(7, b"n" * 16)], "a replica accepts a Close only from the session itself"
    script.receive(Resumed(7))
    assert script.sent() == [Close(7)]
    script.receive(Ended(7))
    script.receive(Ended(7))
    assert script.sent() == [Open(b"x" * 16, 10_000, "test", "a test")]
    script.receive(Opened(b"x" * 16, 8, 10_000))
    assert script.sent() == [Keepalive(8, 1)]


def test_predecessors_items_are_acknowledged_before_close() -> None:
    """The caller has the item, but neither its acknowledgement nor the next call on its call slot may have arrived."""
    script = opened()
    jobs = target("jobs")
    script.session.finish(completed_call(script, jobs, 0, 1, GET))
    done = PendingCall(jobs, "task_done", (1, 7), CHANGE)
    done.unwaited = True
    assert script.session.begin(done)
    following = follows(script)
    following.sent()
    following.receive(Resumed(7))
    assert following.sent() == [Acknowledge(7, ((0, 1),)), Close(7)]


def test_ended_predecessor_is_not_closed() -> None:
    script = follows(opened())
    script.sent()
    script.receive(Ended(7))
    assert script.sent() == [Open(b"x" * 16, 10_000, "test", "a test")]


def test_predecessor_close_is_retried_after_reconnect() -> None:
    """The Close was lost with a connection. The old session may be alive until the group reports its end."""
    script = follows(opened())
    script.receive(Resumed(7))
    script.session.disconnected()
    script.connect(b"y" * 16)
    assert script.sent() == [Resume(7, b"n" * 16)]
    script.receive(Ended(7))
    assert script.sent() == [Open(b"y" * 16, 10_000, "test", "a test")]
    script.session.disconnected()
    script.connect(b"z" * 16)
    assert script.sent() == [Open(b"y" * 16, 10_000, "test", "a test")]


def test_predecessor_whose_id_was_reused_is_not_closed() -> None:
    """A group without storage was restarted and has assigned that id again, so it refuses the Resume."""
    script = follows(opened())
    assert script.session.opening.forget_former()
    script.session.disconnected()
    script.connect(b"y" * 16)
    assert script.sent() == [Open(b"y" * 16, 10_000, "test", "a test")]
    assert not script.session.opening.forget_former(), "this refusal concerns the new session"


def test_session_bound_call_is_not_sent_in_another_session() -> None:
    """Otherwise a nested acquire would retake a lost RLock, and the outer block would continue unprotected."""
    script = opened()
    name = target()
    completed_call(script, name, 0, 1)
    script.sent()
    for within, lost in ((7, False), (6, True)):
        call = PendingCall(name, "acquire", (True, 1), ACQUIRE)
        call.within = within
        assert script.session.begin(call) is not lost
        if lost:
            script.session.submit(call)
        assert call.lost is lost
    assert len(script.sent()) == 1


def test_predecessor_that_was_never_opened_is_not_resumed() -> None:
    assert [type(message) for message in follows(Script()).sent()] == [Open]


def test_news_of_another_session_does_not_count_for_the_predecessor() -> None:
    script = follows(opened())
    script.sent()
    for message in Resumed(6), Ended(6):
        script.receive(message)
    assert script.sent() == []


def test_news_of_the_predecessor_is_ignored_after_a_disconnect() -> None:
    script = follows(opened())
    script.sent()
    script.session.disconnected()
    script.receive(Ended(7))
    assert script.sent() == []
    script.connect()
    assert script.sent() == [Resume(7, b"n" * 16)]


def test_session_is_given_up_if_it_gets_the_id_of_an_earlier_one() -> None:
    """A group that was set back repeats ids, and the holds of the earlier session would count as valid again."""
    script = follows(opened())
    script.receive(Ended(7))
    script.receive(Opened(b"x" * 16, 7, 10_000))
    assert (script.session.over, script.session.id) == (True, 0)
