# SPDX-License-Identifier: Apache-2.0
"""`Client.send_one_way`: calls whose reply is not awaited.

They are sent before the thread's later calls and leak no call slot.
"""

import logging
import sys
from fcntl import ioctl
from types import SimpleNamespace
from typing import Any

import pytest
from client_fake import Fake

from dthreading._client.session.calls import CHANGE, READ
from dthreading._client.transport.client import Client, _one_way_flags
from dthreading._client.transport.link import MAY_DELAY, NO_SIGNAL
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import Call, Keepalive
from tests.call_helpers import Caller, said, target, until

UNSENT = 0x894B
"""SIOCOUTQNSD: how many bytes of a TCP socket have not left."""


def test_tell_returns_before_the_reply(fake: Fake, client: Client) -> None:
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    fake.on_call = lambda call: call.operation == "done"  # the call is never answered
    assert client.send_one_way(jobs, "done", (1,), CHANGE, client.session)
    assert client.call(jobs, "echo", (2,), READ).value == (2,)
    assert [call.arguments for call in said(fake, Call)[1:]] == [(1,), (2,)]


def test_tell_returns_false_when_it_cannot_send_at_once(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = target("jobs")
    assert not client.send_one_way(jobs, "done", (), CHANGE, 1), "there is no session"
    client.call(jobs, "echo", (), READ)
    assert not client.send_one_way(jobs, "done", (), CHANGE, client.session + 1), "the session is not the current one"
    assert not client.send_one_way(target("others"), "done", (), CHANGE, client.session), "the object is not attached"
    monkeypatch.setattr("dthreading._client.transport.client.ONE_WAY_CALLS_MAX", 0)
    assert not client.send_one_way(jobs, "done", (), CHANGE, client.session), "too many calls are in flight"
    client.close()
    assert not client.send_one_way(jobs, "done", (), CHANGE, client.session)
    assert len(said(fake, Call)) == 1


def test_tell_is_resent_before_later_calls_on_reconnect(fake: Fake, client: Client) -> None:
    """Its call slot may have a higher index than that of its thread's next call."""
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    fake.on_call = lambda _: True
    first = Caller(client, jobs, "echo", ("first",), READ)
    until(lambda: len(said(fake, Call)) == 2)
    assert client.send_one_way(jobs, "done", (), CHANGE, client.session)
    until(lambda: len(said(fake, Call)) == 3)
    fake.state.heard.clear()
    fake.on_call = None
    fake.cut()
    assert first.result().value == ("first",)
    assert [call.operation for call in said(fake, Call)] == ["done", "echo"]


def test_refused_tell_is_logged(fake: Fake, client: Client, caplog: pytest.LogCaptureFixture) -> None:
    lock = target()
    client.call(lock, "echo", (), READ)
    with caplog.at_level(logging.ERROR, "dthreading"):
        assert client.send_one_way(lock, "release", (1,), CHANGE, client.session)
        assert client.call(lock, "echo", (), READ).value == ()
        until(lambda: caplog.records)
    assert "release of Lock 'orders' was refused" in caplog.text
    assert "release unlocked lock" in caplog.text


def test_forked_child_does_not_resend_parents_tell(fake: Fake, run: Any) -> None:
    fake.on_call = lambda call: call.operation == "done"
    program = run("""
        jobs = target("jobs")
        session = call(jobs, "echo", (), READ).session
        assert runtime.client().send_one_way(jobs, "done", (), CHANGE, session)
        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # for a fork beside the service thread
        child = os.fork()
        if child == 0:
            os._exit(call(jobs, "echo", (7,), READ).value[0])
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    """)
    program.ends()
    assert [call.operation for call in said(fake, Call)].count("done") == 1


def test_tell_is_delayed_only_when_callers_read_the_socket() -> None:
    """The delay puts it in one batch of the log with the next call. When the service thread reads, no caller would
    flush it.
    """
    link: Any = SimpleNamespace(role=SimpleNamespace(with_service=True))
    assert _one_way_flags(link) == NO_SIGNAL
    link.role.with_service = False
    assert _one_way_flags(link) == MAY_DELAY


def test_tell_is_not_delayed_while_another_answer_is_expected(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process that exits with an answer unread loses what its kernel has held back."""
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    fake.on_call = lambda call: call.operation == "unanswered"
    unanswered = client.begin(jobs, "unanswered", (), READ)
    monkeypatch.setattr(
        "dthreading._client.transport.client._one_way_flags", lambda _: pytest.fail("it may be delayed")
    )
    assert client.send_one_way(jobs, "done", (), CHANGE, client.session)
    client.leave(unanswered)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux can delay a frame")
def test_delayed_frames_are_sent_when_no_call_follows(fake: Fake, client: Client) -> None:
    client.call(target("jobs"), "echo", (), READ)
    link = client._service.dialer.link
    assert link is not None
    link.outbox.append(frame(encode(Keepalive(client.session, 1))))
    link.flush(MAY_DELAY)
    link.send_delayed()
    assert ioctl(link.socket, UNSENT, bytes(4)) == bytes(4)
