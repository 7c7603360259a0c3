# SPDX-License-Identifier: Apache-2.0
"""Decides which thread reads from a connection: a lone caller, or the service thread.

The service thread has the read role at first, and whenever nobody calls. When calls come one at a time it leaves the
role to the callers: a caller sends its call, takes the role, sleeps in poll, reads its own answer, and releases the
role. So an answer wakes one thread instead of two, and wake-ups are most of a call's cost. Any other frames that a
caller reads are left to the service thread, which alone steps the session.

The service thread takes the role back when a caller leaves while others expect answers (it is woken for that), when a
caller has waited for long, and when no caller has read for `LINGER_S`. It checks that often, so a missed wake-up costs
only that delay.

An exception (Ctrl-C) may be raised in a caller at any step, and a call may be nested in any step of another (a signal
handler, `__del__`). If that happens between receiving bytes and handling them, the connection is dropped, as it is with
writes, and unanswered calls are resent on the next one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading._client.connection.link import STUCK_S
from dthreading._system.os_calls import NEVER
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import POLLIN
from dthreading.errors import ProtocolError
from dthreading.wire.codec import decode_signal_safe
from dthreading.wire.messages import Message, Reply

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.connection.link import Link
    from dthreading._client.session.calls import PendingCall
    from dthreading._client.session.core import ClientSession

__all__ = ["LINGER_S", "Reader", "give_up", "read_own", "release_outer_role"]

LINGER_S: Final = 0.05
"""How long the service thread leaves an idle connection to callers. A call within this time of the last is cheap, and
the last costs one extra wake-up. It is also how late a closed connection is noticed after a burst of calls.
"""

READ_S: Final = 0.05
"""How long a caller waits with the role. After that it would mostly be woken for keepalives and others' answers, which
is the service thread's job.
"""

CROWD_S: Final = 0.05
"""How long the service thread keeps the role after callers have contended for it, since handing it around costs more.
Doubled whenever contention returns soon.
"""

CROWD_S_MAX: Final = 1.0
"""The limit of that: contention may be over for good."""


# --- a calling thread -----------------------------------------------------------------------------------------------


def read_own(
    link: Link, call: PendingCall, clock: Callable[[], float], wake: Callable[[], None], most_s: float
) -> bool:
    """Reads until `call` is completed or parked, for `READ_S` at most in total.

    Args:
        link: the connection in use.
        call: the caller's own call.
        clock: returns seconds.
        wake: wakes the service thread.
        most_s: a further limit in seconds; -1: none.

    Returns:
        False if nothing was read: another thread has the role, or this call has used up its time.

    """
    role, session = link.role, call.session
    if role.is_mine():
        release_outer_role(link, wake)
    if session is None or not call.sent:  # only the service thread can complete it, and it signals through the lock
        return False
    now = clock()
    call.read_until = call.read_until or now + READ_S
    left = call.read_until - now
    if 0 <= most_s < left:
        left = most_s
    if left <= 0:
        return False
    # From here until `_leave` is done, an interrupt makes `give_up` drop the connection.
    call.reading = link
    if not role.lock.acquire(False):
        call.reading = None
        return False
    try:
        role.reader = call
        role.acquisitions += 1
        _read(link, call, clock, wake, now + left, left)
    finally:
        _leave(link, call)
    if link.broken is not None or not call.completed or (session.lent() > 1 and session.in_flight()):
        wake()
    return True


def _read(
    link: Link, call: PendingCall, clock: Callable[[], float], wake: Callable[[], None], until: float, left: float
) -> None:
    role = link.role
    parked_at = call.parked_at
    try:
        poll = role.idle.pop()
    except IndexError:
        descriptor = link.fileno()
        if descriptor < 0:
            return
        poll = new_poll()
        poll.register(descriptor, POLLIN)
    # The previous reader may have received this call's answer. Then it is in the inbox, or the service thread is
    # handling it, and the caller must wait at its lock. (Check in this order: frames leave the inbox before they are
    # handled.)
    if link.inbox or link.catching_up:
        call.read_until = -1.0
    while not call.completed and call.parked_at is parked_at and link.broken is None:
        if left <= 0 or call.read_until <= 0:
            return
        if poll.poll(left * 1000):
            call.taking = True
            if role.reader is not call:
                return
            _take(link, call, clock)
            call.taking = False
            if link.inbox or link.is_corrupt:
                wake()
            if call.completed:
                role.idle.append(poll)
                return
        left = until - clock()


def _take(link: Link, call: PendingCall, clock: Callable[[], float]) -> None:
    session = call.session
    assert session is not None
    for body in link.receive():
        try:
            message: Message | None = decode_signal_safe(body)
        except ProtocolError:
            message = None  # the service thread gets the same error, and handles it
        if type(message) is Reply:
            if session.answered(call, message, clock()):
                continue
            call_slot = call.call_slot
            if call_slot is not None and message.call_slot == call_slot.index and message.number == call.number:
                # Its own answer, which the service thread has to handle: wait at the lock.
                call.read_until = -1.0
        link.inbox.append(body)


def _leave(link: Link, call: PendingCall) -> None:
    """Releases the role; or, if a read was interrupted, marks the connection as broken too."""
    role = link.role
    cut_short = call.taking
    call.taking = True  # first: from here on a nested call does not touch the role
    if role.is_mine():
        if cut_short:
            link.broken = link.broken or "reading was cut short"
        role.reader = None
        role.lock.release()
    call.taking = False
    call.reading = None


def release_outer_role(link: Link, wake: Callable[[], None]) -> None:
    """Releases the role if the calling thread has it in an outer call, which cannot continue until this one is done.
    That is safe only while the outer call is in or near its poll; otherwise the connection is marked as broken.
    """
    role = link.role
    if not role.is_mine():
        return
    outer = role.reader
    if outer is None or outer.taking:
        link.broken = link.broken or "a call was made inside the read of another, on the same thread"
    else:
        role.reader = None
        role.lock.release()
    wake()


def give_up(call: PendingCall) -> bool:
    """Cleans up after an interrupted caller. True: it was reading, so the connection is marked as broken."""
    link: Link | None = call.reading
    if link is None:
        return False
    link.broken = link.broken or "reading was cut short"
    call.reading = None
    return True


# --- the service thread ---------------------------------------------------------------------------------------------


class Reader:
    """Decides whether the service thread reads, or leaves that to callers."""

    def __init__(self) -> None:
        self._answered_at = -NEVER
        self._crowded_until = -NEVER
        self._crowd_s = CROWD_S
        self._acquisitions = 0
        self._since = -NEVER
        """When callers were last seen to make progress."""

    def reads(self, link: Link, session: ClientSession | None, now: float) -> bool:
        """Whether the service thread reads now. If not, it checks again at `next_check_at`."""
        role = link.role
        if role.ours:
            return True
        waiting = 0 if session is None else session.in_flight()
        self._note_progress(link, now)
        if (waiting or now < self._crowded_until or now - self._since >= LINGER_S) and role.take():
            link.send_delayed()  # a caller may have left data for a next call that never came
            if waiting > 1:
                self.note_contention(now)
            return True
        if now - self._since >= STUCK_S + link.slack_s:
            link.broken = link.broken or "a thread did not come back from reading"
        return False

    def callers_read(self, link: Link, now: float) -> bool:
        """Whether callers have read since the last check, and have left nothing for the service thread to do."""
        is_done = not link.role.ours and not link.inbox and link.broken is None and now >= self._crowded_until
        return is_done and self._note_progress(link, now)

    def _note_progress(self, link: Link, now: float) -> bool:
        if link.role.acquisitions == self._acquisitions:
            return False
        self._acquisitions, self._since = link.role.acquisitions, now
        return True

    def note_contention(self, now: float) -> None:
        """Notes contention: a caller has read others' answers, or has left while several are waiting."""
        if now >= self._crowded_until:
            soon = now - self._crowded_until < self._crowd_s
            self._crowd_s = min(2 * self._crowd_s, CROWD_S_MAX) if soon else CROWD_S
            self._crowded_until = now + self._crowd_s

    def next_check_at(self, now: float) -> float:
        """When to check again whether a caller is reading."""
        due = self._since + LINGER_S
        return due if due > now else now + LINGER_S

    def answered(self, link: Link, session: ClientSession, now: float) -> None:
        """Called after the service thread has read answers, before it wakes their callers. If calls come one at a time,
        it leaves the role to the next caller.
        """
        role = link.role
        lively = now - self._answered_at < LINGER_S
        self._answered_at = now
        if role.awaited:
            role.awaited = False
            return
        if not lively or not role.ours or now < self._crowded_until or session.in_flight():
            return
        role.leave()
        if session.in_flight():
            role.take()  # a caller came in between and saw us reading; if this fails, another caller reads
        else:
            self._acquisitions, self._since = role.acquisitions, now
