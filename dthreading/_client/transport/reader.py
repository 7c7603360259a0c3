# SPDX-License-Identifier: Apache-2.0
"""Decides which thread reads from a connection: a lone caller, or the service thread.

If the service thread read every answer, each call would wake two threads, and wake-ups are most of a call's cost. So a
caller may read its own answer. The right to read from the socket is the *read role* (`link.ReadRole`), and the
invariant is that one thread has it at a time.

The service thread has the role at first, and whenever nobody calls. When calls come one at a time, it leaves the role
to the callers. A caller then sends its call, takes the role, sleeps in poll, reads its own answer, and releases the
role. Any other frames that it reads go into the link's inbox, since only the service thread may pass them to the
session.

The service thread takes the role back when a caller leaves while others expect answers (it is woken for that), when a
caller has waited for long, and when no caller has read for `LINGER_S`. It checks every `LINGER_S`, so a missed wake-up
costs only that delay.

Suppose that Ctrl-C comes just after `recv` has returned. The bytes are lost, and they may include another thread's
answer. A signal handler that makes a call at that moment is as bad, since it would read later bytes first. In both
cases the connection is dropped, as it is for an interrupted write, and unanswered calls are resent on the next one.
Three fields of a call track this:

- `reading` is the call's link while its thread may have the role.
- `is_handling_input` is set while a nested call must not release the role, because the thread is handling bytes or is
  releasing the role itself.
- `read_until` is when the caller leaves the reading to the service thread.
"""

from typing import Final
lazy from collections.abc import Callable

from dthreading._client.transport.link import STUCK_S
from dthreading._system.os_calls import NEVER
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import POLLIN
from dthreading.errors import ProtocolError
from dthreading.wire.codec import decode_signal_safe
from dthreading.wire.messages import Message, Reply
lazy from dthreading._client.session.calls import PendingCall
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading._client.transport.link import Link

LINGER_S: Final = 0.05
"""How long the service thread leaves an idle connection to callers. A call within this time of the last is cheap, and
the last costs one extra wake-up. It is also how late a closed connection is noticed after a burst of calls.
"""

READ_S: Final = 0.05
"""How long a caller waits with the role. After that it would mostly be woken for keepalives and others' answers, which
is the service thread's job.
"""

CONTENTION_S: Final = 0.05
"""How long the service thread keeps the role after callers have contended for it, since handing it around costs more.
Doubled whenever contention returns soon.
"""

CONTENTION_S_MAX: Final = 1.0
"""The limit of the doubling, so that callers soon read for themselves again once contention is over."""

_EXPIRED: Final = -1.0
"""The `read_until` of a call whose caller must stop reading, and wait at its lock. It is always in the past."""


# --- a calling thread ---


def read_own(
    link: Link, call: PendingCall, clock: Callable[[], float], wake: Callable[[], None], most_s: float
) -> bool:
    """Reads until `call` is completed or parked, for `READ_S` at most in total.

    Args:
        link: the connection in use.
        call: the caller's own call.
        clock: returns seconds.
        wake: wakes the service thread.
        most_s: a further limit in seconds, or `long_waits.NO_LIMIT`, which is negative.

    Returns:
        False if nothing was read: another thread has the role, or this call has used up its time.

    """
    role = link.role
    session = call.session
    if role.is_mine():
        release_outer_role(link, wake)
    if session is None or not call.sent:  # only the service thread can complete it, and it signals through the lock
        return False
    now = clock()
    if call.read_until is None:
        call.read_until = now + READ_S
    left = call.read_until - now
    if 0 <= most_s < left:
        left = most_s
    if left <= 0:
        return False
    # From here until `_release_role` is done, an interrupt makes `give_up` drop the connection.
    call.reading = link
    if not role.lock.acquire(False):
        call.reading = None
        return False
    try:
        role.reader = call
        role.acquisitions += 1
        _read(link, call, clock, wake, now + left, left)
    finally:
        _release_role(link, call)
    # The service thread takes over if any call still expects an answer. `count_in_use` is a cheap bound of `in_flight`.
    if link.broken is not None or not call.completed or (session.count_in_use() > 1 and session.in_flight()):
        wake()
    return True


def _read(
    link: Link, call: PendingCall, clock: Callable[[], float], wake: Callable[[], None], until: float, left: float
) -> None:
    """Polls and reads until `call` is completed or parked, or until the time `until`.

    `left` is the time that remains until then. It is passed to save a reading of the clock.
    """
    role = link.role
    parked_at = call.parked_at
    try:
        poll = role.spare_polls.pop()
    except IndexError:
        descriptor = link.fileno()
        if descriptor < 0:  # the socket is closed
            return
        poll = new_poll()
        poll.register(descriptor, POLLIN)
    # The previous reader may have received this call's answer. Then it is in the inbox, or the service thread is
    # handling it, and the caller must wait at its lock. (Check in this order: frames leave the inbox before they are
    # handled.)
    if link.inbox or link.catching_up:
        call.read_until = _EXPIRED
    while not call.completed and call.parked_at is parked_at and link.broken is None:
        if left <= 0 or call.read_until == _EXPIRED:
            return
        if poll.poll(left * 1000):
            call.is_handling_input = True
            if role.reader is not call:  # a nested call has released the role
                return
            _receive(link, call, clock)
            call.is_handling_input = False
            if link.inbox or link.is_corrupt:
                wake()
            if call.completed:
                role.spare_polls.append(poll)
                return
        left = until - clock()


def _receive(link: Link, call: PendingCall, clock: Callable[[], float]) -> None:
    """Reads once. Frames that a caller may not handle are left in the inbox."""
    session = call.session
    assert session is not None
    for body in link.receive():
        try:
            message: Message | None = decode_signal_safe(body)
        except ProtocolError:
            message = None  # the service thread gets the same error, and handles it
        if type(message) is Reply:
            if session.try_reply(call, message, clock()):
                continue
            call_slot = call.call_slot
            if call_slot is not None and message.call_slot == call_slot.index and message.number == call.number:
                call.read_until = _EXPIRED  # its own answer, which the service thread has to handle
        link.inbox.append(body)


def _release_role(link: Link, call: PendingCall) -> None:
    """Releases the role. If a read was interrupted, bytes may be lost, so the connection is marked as broken."""
    role = link.role
    cut_short = call.is_handling_input
    call.is_handling_input = True  # first: from here on a nested call does not touch the role
    if role.is_mine():
        if cut_short:
            link.broken = link.broken or "reading was cut short"
        role.reader = None
        role.lock.release()
    call.is_handling_input = False
    call.reading = None


def release_outer_role(link: Link, wake: Callable[[], None]) -> None:
    """Releases the role if the calling thread has it in an outer call, which cannot continue until this one is done.

    That is safe only while the outer call is in or near its poll. Otherwise the connection is marked as broken.
    """
    role = link.role
    if not role.is_mine():
        return
    outer = role.reader
    if outer is None or outer.is_handling_input:
        link.broken = link.broken or "a call was made inside the read of another, on the same thread"
    else:
        role.reader = None
        role.lock.release()
    wake()


def give_up(call: PendingCall) -> bool:
    """Marks the connection as broken if an interrupted caller was reading from it, and returns whether it was."""
    link: Link | None = call.reading
    if link is None:
        return False
    link.broken = link.broken or "reading was cut short"
    call.reading = None
    return True


# --- the service thread ---


class Reader:
    """Decides whether the service thread reads, or leaves that to callers."""

    def __init__(self) -> None:
        self._answered_at = -NEVER
        """When the service thread last read answers."""
        self._contended_until = -NEVER
        """Until when the service thread keeps the role because of contention."""
        self._contention_s = CONTENTION_S
        self._acquisitions = 0
        """The last value seen of `ReadRole.acquisitions`."""
        self._progress_at = -NEVER
        """When callers were last seen to make progress."""

    def take_role_if_due(self, link: Link, session: ClientSession | None, now: float) -> bool:
        """Takes the role back if that is due, and returns whether the service thread has it.

        If a caller is stuck with the role, this marks the connection as broken.
        """
        role = link.role
        if role.with_service:
            return True
        waiting = 0 if session is None else session.in_flight()
        self._note_progress(link, now)
        wants_role = waiting > 0 or now < self._contended_until or now - self._progress_at >= LINGER_S
        if wants_role and role.take():
            link.send_delayed()  # a caller may have left data for a next call that never came
            if waiting > 1:
                self.note_contention(now)
            return True
        if now - self._progress_at >= STUCK_S + link.slack_s:
            link.broken = link.broken or "a thread has not finished reading from the connection"
        return False

    def check_callers(self, link: Link, now: float) -> bool:
        """Returns whether callers have read since the last check, and have left nothing for the service thread."""
        if link.role.with_service or link.inbox or link.broken is not None or now < self._contended_until:
            return False
        return self._note_progress(link, now)

    def _note_progress(self, link: Link, now: float) -> bool:
        """Records and returns whether a caller has taken the role since the last check."""
        if link.role.acquisitions == self._acquisitions:
            return False
        self._acquisitions = link.role.acquisitions
        self._progress_at = now
        return True

    def note_contention(self, now: float) -> None:
        """Notes contention: a caller has read others' answers, or has left while several are waiting."""
        if now < self._contended_until:
            return
        if now - self._contended_until < self._contention_s:  # the last contention ended only a moment ago
            self._contention_s = min(2 * self._contention_s, CONTENTION_S_MAX)
        else:
            self._contention_s = CONTENTION_S
        self._contended_until = now + self._contention_s

    def next_check_at(self, now: float) -> float:
        """Returns when the service thread should check again whether a caller is reading."""
        due = self._progress_at + LINGER_S
        if due > now:
            return due
        return now + LINGER_S

    def leave_role_if_due(self, link: Link, session: ClientSession, answered: PendingCall, now: float) -> None:
        """Leaves the role to the next caller if calls come one at a time.

        The service thread calls this after it has read answers, and before it wakes their callers. `answered` is the
        last of their calls. If a coroutine has made it, the role stays here, since a coroutine never reads.
        """
        role = link.role
        is_busy = now - self._answered_at < LINGER_S
        self._answered_at = now
        if answered.is_from_coroutine or not is_busy or not role.with_service:
            return
        if now < self._contended_until or session.in_flight():
            return
        role.leave()
        if session.in_flight():
            # A caller came in between, and relies on the service thread. If `take` fails, another caller reads.
            role.take()
        else:
            self._acquisitions = role.acquisitions
            self._progress_at = now
