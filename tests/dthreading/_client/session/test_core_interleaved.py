# SPDX-License-Identifier: Apache-2.0
"""Two threads in one session: one thread's operation runs between any two lines of the other's.

The threads share no lock, so correctness depends on statement order (`dthreading/_client/session/`). A
call is published before the outbox is looked up, the outbox is opened before the call slots are read, and a
handle becomes visible only once its Attach is queued. No thread is started: a tracer runs the other operation
at each line.
"""

import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from dthreading._client.session.attachments import Attachments
from dthreading._client.session.call_slots import CallSlots
from dthreading._client.session.calls import ACQUIRE, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.session.replies import ForcedReleases
from dthreading.wire import codec
from dthreading.wire.codec import FrameDecoder
from dthreading.wire.messages import Attach, Call, Detach, Lifetime, Opened, Reply, Resumed, Status
from tests.tracing import calling_at

FILES = {sys.modules[one.__module__].__file__ for one in (ClientSession, CallSlots, Attachments, ForcedReleases)}
LINES_MAX = 200
"""More lines than any operation here runs."""


class Party:
    """A session with an attached object, and the outbox of its newest connection."""

    def __init__(self) -> None:
        self.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000)
        self.known, self.new = [Target("test", name, "Lock", (), Lifetime.NAMED) for name in ("known", "new")]
        self.connect()
        self.session.step(Opened(b"n" * 16, 7, 10_000), 1000.0)
        self.proved = {1}
        first = self.ask(self.known)
        self.session.step(Reply(0, 1, Status.OK, 1), 1000.0)
        self.session.finish(first)
        self.outbox.clear()

    def connect(self) -> None:
        self.outbox: deque[bytes] = deque()
        self.session.connected(self.outbox, b"n" * 16, 1000.0)

    def reconnect(self) -> None:
        """Reconnects as the service thread does."""
        self.session.disconnected()
        self.connect()
        self.session.step(Resumed(7), 1000.0)

    def reconnect_and_close(self) -> None:
        self.reconnect()
        self.session.close()

    def ask(self, target: Target) -> PendingCall:
        """Begins a call as any thread does, or else submits it as the service thread does."""
        call = PendingCall(target, "acquire", (True, 1), ACQUIRE)
        if not self.session.begin(call):
            self.session.submit(call)
        return call

    def asks_at_once(self, target: Target) -> PendingCall | None:
        """Begins a call as any thread does. Returns None if it has to be handed to the service thread."""
        call = PendingCall(target, "acquire", (True, 1), ACQUIRE)
        return call if self.session.begin(call) else None

    def attaches_and_asks(self, target: Target | None = None) -> PendingCall | None:
        """Makes a first call as any thread does, by default on a lock of its own."""
        target = target or Target("test", "own", "Lock", (), Lifetime.NAMED)
        return self.asks_at_once(target) if self.session.try_attach(target) else None

    def sent(self) -> list[Any]:
        """Returns the messages of the newest connection."""
        return [codec.decode(body) for body in FrameDecoder().feed(b"".join(self.outbox))]

    def replaces_known(self) -> None:
        """Attaches the new lock, and detaches the known one along with it, as `Service.try_attach` does."""
        self.session.try_attach(self.new, unused=self.known)
        self.session.detach(self.known)

    def check(self, *calls: PendingCall) -> None:
        """Checks that each waiting call was sent, on its own call slot, and after the attachment of its object."""
        attached = set(self.proved)
        asked = set()
        for message in self.sent():
            if isinstance(message, Attach):
                assert message.handle > max(attached), "the group would not bind this id"
                attached.add(message.handle)
            elif isinstance(message, Call):
                assert message.handle in attached, "a call has overtaken the attachment of its object"
                asked.add((message.call_slot, message.number))
        for call in calls:
            if self.session.over:
                assert call.lost, "the call would never complete"
                continue
            assert call.call_slot is not None
            assert call.call_slot.call is call, "another call has its call slot"
            assert (call.call_slot.index, call.number) in asked, "the call was not sent"


def between(line: int, does: Callable[[], Any], other: Callable[[], Any]) -> tuple[Any, bool]:
    """Runs `does`, with `other` called before the line of that number. Returns its result, and whether there was such a
    line.
    """
    reached = False

    def come(_: str) -> None:
        nonlocal reached
        reached = True
        other()

    with calling_at(line, come, FILES):
        result = does()
    return result, reached


def at_every_line(does: Callable[[Party], Any], other: Callable[[Party], Any], *, away: bool = False) -> int:
    """Interleaves and checks both operations at each line. Returns the number of lines."""
    for line in range(1, LINES_MAX):
        party = Party()
        if away:
            party.session.disconnected()
        others: list[Any] = []
        # The defaults bind each round's own objects. The other thread's second call gets a new call slot.
        one, reached = between(line, lambda p=party: does(p), lambda p=party, o=others: o.extend([other(p), other(p)]))
        if not reached:
            return line - 1
        if away and not party.session.ready and not party.session.over:
            party.reconnect()
        party.check(*[call for call in (one, *others) if isinstance(call, PendingCall)])
    raise AssertionError("it never ends")


@pytest.mark.parametrize("away", [False, True])
def test_reconnect_at_any_line_of_call_still_sends_it(away: bool) -> None:
    """It is sent by its own thread, by the thread that resends, or by both."""
    assert at_every_line(lambda party: party.ask(party.known), Party.reconnect, away=away) > 10


def test_close_at_any_line_of_call_loses_it() -> None:
    """It would wait for ever if neither its own thread nor the closing thread completed it."""
    assert at_every_line(lambda party: party.ask(party.known), lambda party: party.session.close()) > 10


def test_interleaved_calls_get_distinct_call_slots() -> None:
    for call_slot_to_spare in (False, True):

        def asks(party: Party, spare: bool = call_slot_to_spare) -> PendingCall:
            if spare:
                party.session.finish(party.ask(party.known))
            return party.ask(party.known)

        assert at_every_line(asks, lambda party: party.asks_at_once(party.known)) > 10


def test_interleaved_call_never_precedes_attach() -> None:
    """The service thread attaches the object, and from then on other threads call it directly."""
    assert at_every_line(lambda party: party.ask(party.new), lambda party: party.asks_at_once(party.new)) > 20


ATTACHING: dict[str, Callable[[Party], Any]] = {
    "a caller, its own lock": Party.attaches_and_asks,
    "a caller, the same lock": lambda party: party.attaches_and_asks(party.new),
    "the service thread": lambda party: party.ask(party.new),
    "a reconnect": Party.reconnect,
}


@pytest.mark.parametrize("first", ATTACHING)
@pytest.mark.parametrize("second", ["a caller, its own lock", "a caller, the same lock"])
def test_caller_attaches_at_any_line_in_rising_order(first: str, second: str) -> None:
    assert at_every_line(ATTACHING[first], ATTACHING[second]) > 20


@pytest.mark.parametrize("second", ["the service thread", "a reconnect"])
def test_service_thread_at_any_line_of_callers_attachment_never_waits_for_it(second: str) -> None:
    """The caller may be stopped at that line by a signal handler, whose own call needs the service thread."""
    assert at_every_line(Party.attaches_and_asks, ATTACHING[second]) > 20


def test_attach_carries_the_detach_of_an_unused_lock() -> None:
    party = Party()
    party.replaces_known()
    (attach,) = party.sent()
    assert (attach.handle, attach.detaches) == (2, 1)
    assert party.known not in party.session.attachment_ids


def test_replica_of_the_previous_release_gets_a_separate_detach() -> None:
    party = Party()
    party.session.connected(party.outbox, b"n" * 16, 1000.0, knows_new_fields=False)
    party.session.step(Resumed(7), 1000.0)
    party.outbox.clear()
    party.replaces_known()
    attach, detach = party.sent()
    assert (attach.handle, attach.detaches, detach) == (2, 0, Detach(7, 1))


@pytest.mark.parametrize("other", ["a reconnect", "a caller, the same lock"])
def test_carried_detach_reaches_the_newest_connection(other: str) -> None:
    """The `Attach` that carries it may be lost with its connection, or another thread may attach the lock first."""
    for line in range(1, LINES_MAX):
        party = Party()
        _, reached = between(line, party.replaces_known, partial(ATTACHING[other], party))
        if not reached:
            assert line > 20
            return
        sent = party.sent()
        assert Detach(7, 1) in sent or any(type(message) is Attach and message.detaches == 1 for message in sent), line
    raise AssertionError("it never ends")


def test_call_at_any_line_of_reconnect_is_sent() -> None:
    """The reverse case: a call begins between two lines of the reconnection."""

    def comes_back(party: Party) -> None:
        party.reconnect()

    assert at_every_line(comes_back, lambda party: party.asks_at_once(party.known)) > 20


def test_call_at_any_line_of_close_is_refused_or_lost() -> None:
    """A call that begins between two lines of `close` is refused at once, or lost with all the others."""
    assert at_every_line(lambda party: party.session.close(), lambda party: party.asks_at_once(party.known)) > 10


def test_call_that_was_resent_before_its_session_closed_is_not_submitted_again() -> None:
    """`begin` refuses only a call that the group cannot have."""
    outcomes = set()
    for line in range(1, LINES_MAX):
        party = Party()
        call = PendingCall(party.known, "acquire", (True, 1), ACQUIRE)
        is_begun, reached = between(line, partial(party.session.begin, call), party.reconnect_and_close)
        if not reached:
            break
        outcomes.add((is_begun, call.sent))
    assert outcomes == {(False, False), (True, True)}


def test_reply_is_not_taken_while_session_is_closing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The session is over before its calls are completed, and its grants are worthless from then on."""
    party, taken = Party(), []
    call = party.ask(party.known)

    def reads() -> None:
        taken.append(party.session.try_reply(call, Reply(0, 2, Status.OK, 1), 1000.0))

    monkeypatch.setattr(party.session, "disconnected", reads)
    party.session.close()
    assert (taken, call.lost) == ([False], True)
