# SPDX-License-Identifier: Apache-2.0
"""The situations in which a caller has to wait for the service thread, apart from the answer to its call.

The caller polls, with a time limit. It does so only if another thread runs the service loop, since it would otherwise
wait for itself. There are three such situations.

**After a pause.** A *pause* is a time in which this whole process did not run, as after SIGSTOP. A lease is *in doubt*
if it has run out during a pause, and the group has yet to say whether the session has survived. Suppose that the
program calls `put` right after such a pause. If the call were sent and the session turned out to have ended, its
outcome would be unknown. So the session *defers* new changes until it knows, since an unsent one can safely go to the
next session.

**Behind uploads.** Frames wait in the link's *outbox* while large items, or *uploads*, fill the socket. Suppose that a
worker gets an item, and exits while the acknowledgement is still behind an upload. The group would deliver that item
again. Even a frame that has left the outbox can be lost at the exit, and only the answer to a later keepalive shows
that the replica has read it.

**At the end of the process**, for releases that nobody else would resend.
"""

import _thread
from collections.abc import Callable
from typing import Final

from dthreading._client.process import deadlines
from dthreading._client.session.calls import CallSession, PendingCall
from dthreading._client.session.core import ClientSession
from dthreading._client.session.frames import acknowledge_frame
from dthreading._client.session.lease import is_behind_calls
from dthreading._client.transport.link import MAY_DELAY, NO_SIGNAL, Link
from dthreading._client.transport.long_waits import running_loop
from dthreading._system.os_calls import sleep
from dthreading.wire.codec import encode, frame
lazy from dthreading._client.transport.service import Service

DOUBT_POLL_S: Final = 0.005
"""How often a caller checks whether a lease is still in doubt."""

AFTER_PAUSE_S: Final = 1.0
"""How long an event loop or an overdue caller waits for the group after a pause. It needs one round trip."""

CONFIRM_POLL_S: Final = 0.001
"""How often a caller checks whether its last releases and acknowledgements have arrived."""

GOODBYE_CHECKS: Final = 100
"""How many times within its time limit `say_goodbye` checks whether all output is written."""


class CallerWaits:
    """The waits of one client's callers. Any thread may call these methods."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._thread = service.thread
        self._settings = service.settings
        self._clock = service.clock
        self._sleep: Callable[[float], object] = sleep
        self._awaited_deadline = 0.0
        """The latest `lease_deadline` after which a caller has waited in vain: see `after_pause`."""
        self._overdue: set[PendingCall] = set()
        """The releases whose callers have gone on at a deadline."""
        self._prune_at = 0

    def holds(self, session: CallSession) -> bool:
        """Returns whether the session's grants are still valid. If its lease is in doubt, this waits to find out."""
        if session.runs(self._clock()):
            return True
        if session.in_doubt(self._clock()):
            self._thread.start()  # it may have paused for a fork
            self._service.wake()
        if self._thread.is_served_elsewhere():
            self._wait_while_in_doubt(session)
        return session.settle_lease(self._clock())

    def _wait_while_in_doubt(self, session: CallSession) -> None:
        for _ in range(int(self._service.doubt_s / DOUBT_POLL_S)):
            if not session.in_doubt(self._clock()):
                return
            self._sleep(DOUBT_POLL_S)

    def after_pause(self, session: ClientSession) -> None:
        """Waits while the lease is in doubt or calls are deferred. After a timeout, later callers do not wait."""
        deadline = session.lease_deadline
        if deadline == self._awaited_deadline or not self._thread.is_served_elsewhere():
            return
        self._service.wake()
        until = self._clock() + AFTER_PAUSE_S
        while (session.in_doubt(self._clock()) or session.deferred_calls) and not deadlines.has_passed():
            if self._clock() >= until:
                self._awaited_deadline = deadline
                return
            self._sleep(DOUBT_POLL_S)

    def wait_if_deferred(self, call: PendingCall) -> None:
        """Gives an overdue call that is deferred a chance to be sent: a second pause may have used up its time."""
        session = self._service.session
        if session is not None and call in session.deferred_calls.copy():
            self.after_pause(session)

    def received(self, call: PendingCall, *, may_wait: bool = True) -> bool:
        """Acknowledges an item before its caller returns it.

        If uploads have filled the socket, a thread that `may_wait` waits until the replica has read the
        acknowledgement.

        Returns False if the session has expired while this process was suspended, so that the item was put back.
        """
        session = call.session
        if session is None or not self.holds(session):
            call.mark_lost()
            return False
        link = self._service.dialer.link
        if link is not None:  # else it is acknowledged on the next connection
            expects_answers = session.received(call)
            if expects_answers:
                link.flush_last(NO_SIGNAL)
            else:
                link.flush_last(MAY_DELAY)  # the kernel may hold it back until the next call
            if link.broken is not None or link.unsent:
                self._service.wake()
                if may_wait and self._thread.is_served_elsewhere() and running_loop() is None:
                    self._wait_for_acknowledgement(link, call)
        return True

    def _wait_for_acknowledgement(self, link: Link, call: PendingCall) -> None:
        """Waits, for `patience` at most, until the replica has read an acknowledgement that an exit could lose."""
        session = self._service.session
        if session is None or session is not call.session or call.call_slot is None:
            return
        acknowledgement = acknowledge_frame(session.id, call.call_slot.index, call.number)
        until = self._clock() + deadlines.at_most(self._settings.patience)
        # The keepalive has to follow it directly: a kill during an upload between the two would lose the item.
        if self._wait_while(link, lambda: is_behind_calls(acknowledgement, link.outbox), until):
            self._wait_until_read(link, session, until)

    def wait_for_outbox(self) -> bool:
        """Waits until the frames that are in the outbox now have left it, or the connection ends.

        Returns False if it has given up, because nothing was transferred for a lease.
        """
        link = self._service.dialer.link
        if link is None or not self._thread.is_served_elsewhere() or not (backlog := link.outbox.copy()):
            return True
        self._service.wake()
        until = self._clock() + self._settings.lease
        while not self._wait_while(link, lambda: backlog[-1] in link.outbox.copy(), until):
            until = self._service.dialer.transferred_at + self._settings.lease
            if self._clock() >= until:
                return False
        return True

    def _wait_until_read(self, link: Link, session: ClientSession, until: float) -> None:
        """Waits until a keepalive shows that the replica has read the frames that lead or have left the outbox."""
        beat = session.next_beat
        self._service.read_now()
        self._service.request(session.renew_now, self._clock())
        self._wait_while(link, lambda: not session.has_read(beat), until)

    def _wait_while(self, link: Link, condition: Callable[[], bool], until: float) -> bool:
        """Waits while `condition` holds and the connection lasts. Returns False if the time `until` comes first."""
        while link.broken is None and condition():
            if self._clock() >= until:
                return False
            self._sleep(CONFIRM_POLL_S)
        return True

    def confirm_at_exit(self, call: PendingCall) -> None:
        """Makes `confirm` wait for a release whose caller has gone on at its deadline."""
        if len(self._overdue) >= self._prune_at:  # the set has doubled
            self._overdue.difference_update([each for each in self._overdue.copy() if each.completed])
            self._prune_at = 2 * len(self._overdue)
        self._overdue.add(call)

    def confirm(self) -> None:
        """Waits before an exit for acknowledgements behind uploads, and for early or overdue releases.

        Nobody could resend those after the exit. The wait ends after a lease without progress.
        """
        session = self._service.session
        if session is None or self._service.closing:
            return
        session.is_leaving = True
        if not self._thread.is_served_elsewhere():
            return
        link = self._service.dialer.link if session.may_be_behind_uploads() else None
        if link is not None and not self.wait_for_outbox():
            return
        until = self._clock() + self._settings.lease
        if link is not None:
            self._wait_until_read(link, session, until)
        if calls := [*session.unconfirmed, *self._overdue.copy()]:
            self._service.read_now()
            while not all(call.completed for call in calls) and self._clock() < until:
                self._sleep(CONFIRM_POLL_S)

    def ask_for_exit_warning(self, most_s: float) -> None:
        """Asks the replica to warn of the data that ends with this process, and waits up to `most_s` for its notices.

        The replica sends nothing if there is no such data. But it reads frames in order, so its notices arrive before
        the answer to the next keepalive.
        """
        session, link = self._service.session, self._service.dialer.link
        if (
            self._service.closing
            or session is None
            or not session.ready
            or link is None
            or not self._thread.is_served_elsewhere()
        ):
            return
        self._service.request(link.outbox.append, frame(encode(session.notes.about_exit(session.id))))
        self._wait_until_read(link, session, self._clock() + most_s)

    def say_goodbye(self, most_s: float) -> None:
        """Tells the group to end the session with the connection, and waits until that is sent."""
        session = self._service.session
        if self._service.closing or session is None or not session.ready:
            return
        sent = _thread.allocate_lock()
        sent.acquire()
        self._service.request(self._service.close_at_end, sent)
        if not self._thread.threaded:
            self._service.run_once(most_s=0.0)
            return
        sent.acquire(True, most_s)
        until = self._clock() + most_s
        while self._has_output() and self._clock() < until:
            self._service.wake()
            sent.acquire(True, most_s / GOODBYE_CHECKS)  # serves as a short sleep

    def _has_output(self) -> bool:
        link = self._service.dialer.link
        return link is not None and bool(link.outbox or link.unsent)
