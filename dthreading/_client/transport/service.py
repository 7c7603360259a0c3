# SPDX-License-Identifier: Apache-2.0
"""`Service`, through which callers make requests of the client's background thread, and wait for their results.

Only the thread that runs the loop (see `service_loop`) may change most of the session. So a caller queues a *request*:
a method that the loop runs after all earlier requests. A caller that has to know the result polls for it, with a time
limit. It does so only if another thread runs the loop, since it would otherwise wait for itself. Callers wait in three
situations.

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
import os
import sys
from collections.abc import Callable
from functools import cache, partial
from typing import Final
lazy from asyncio import Task

from dthreading._client.process import deadlines
from dthreading._client.session.attachments import is_named_lock
from dthreading._client.session.calls import TAKES, CallSession, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.session.frames import acknowledge_frame
from dthreading._client.session.lease import is_behind_calls
from dthreading._client.transport import long_waits, reader
from dthreading._client.transport.deadlock_reports import timed_futures_of
from dthreading._client.transport.link import MAY_DELAY, NO_SIGNAL, Link
from dthreading._client.transport.long_waits import running_loop
from dthreading._client.transport.service_loop import PeriodicTask, ServiceLoop
from dthreading._client.transport.session_events import holds_anything
from dthreading._system.os_calls import NEVER, BlockedByPatch, sleep
from dthreading.errors import GroupUnreachable, WrongGroup
from dthreading.wire.codec import encode, frame
lazy from dthreading._client.process.task_waits import may_time_out  # `event_loops` loads it before any use
lazy from dthreading._client.settings.config import Settings
lazy from dthreading._client.transport.dialer import Dialer

# --- Calls that a test's mock keeps from connecting

BLOCKED_S: Final = 4.0
"""How long the main thread waits for a patch to end."""

TASK_BLOCKED_S: Final = 10.0
"""How long a task in the main thread waits for a patch to end. Other tasks run meanwhile, and may well end it."""


def awaiting_task(call: PendingCall) -> Task[object] | None:
    """Returns the task that will await the call, if any. Call this in the thread that makes the call."""
    if not call.is_from_coroutine or call.caller_goes_on or long_waits.running_loop() is None:
        return None
    task: Task[object] | None = sys.modules["asyncio"].current_task()
    return task


class _WatchedCall:
    def __init__(self, call: PendingCall, task: Task[object] | None, now: float) -> None:
        self.call = call
        self.task = task
        self.restart(now)

    def restart(self, now: float) -> None:
        self.fail_at = now + (TASK_BLOCKED_S if self.call.is_from_coroutine else BLOCKED_S)


class BlockedCallWatch:
    """Fails the main thread's endless waits while a test's mock or ban on sockets prevents the first connection.

    A *patch* is such a mock or ban; the dialer reports it as `BlockedByPatch`. A wait is *endless* if no timeout ends
    it.

    Only the main thread's endless waits would hang. The main thread is the one that ends a patch, so other threads can
    wait for that. A call with a timeout ends as it does in any outage, which may be just what the test is about. The
    exception is a patch that can never end (`_has_stale_fake_os`), for which no call need wait.

    All methods belong to the service thread.
    """

    def __init__(self, dialer: Dialer, fail: Callable[[PendingCall, Exception], None]) -> None:
        self._dialer = dialer
        self._fail = fail
        self._watched: list[_WatchedCall] = []

    def add(self, call: PendingCall, task: Task[object] | None, now: float) -> None:
        self._watched.append(_WatchedCall(call, task, now))

    def check(self, now: float) -> float | None:
        """Fails the endless calls that a patch has blocked for too long without a break.

        This is a periodic task of the service, and ends at the first connection. The dialer's attempts wake it.
        """
        if self._dialer.cluster:  # the group's id, which is empty until a replica has answered
            self._watched.clear()
            return None
        self._watched = [each for each in self._watched if not each.call.completed and not each.call.abandoned]
        cause = self._dialer.last_error
        timed_futures = cache(partial(timed_futures_of, lambda: None))  # a loop may have very many timers
        for watched in self._watched:
            if not isinstance(cause, BlockedByPatch):
                watched.restart(now)
            elif now >= watched.fail_at and self._dialer.current is None:  # an attempt under way may still succeed
                if _has_stale_fake_os() or _is_endless(watched, timed_futures):
                    self._fail(watched.call, GroupUnreachable(f"a mock or a network ban blocks this process: {cause}"))
                else:
                    watched.restart(now)
        return NEVER


def _has_stale_fake_os() -> bool:
    """Whether the client was imported while a test had replaced `os`, as pyfakefs does, and has outlived that."""
    return os is not sys.modules["os"]


def _is_endless(watched: _WatchedCall, timed_futures: Callable[[object], set[int]]) -> bool:
    """Returns whether no timeout will end the wait for the call. Deadlock detection asks the same question.

    A coroutine's timeout is not part of its call, as with `asyncio.timeout`. So `timed_futures` takes an event loop,
    and returns the ids of the futures that its timers may cancel.
    """
    if not watched.call.is_from_coroutine:
        return any(wait.call is watched.call for wait in long_waits.endless_waits.copy().values())
    if watched.task is None:  # a callback gets the outcome
        return True
    return not may_time_out(watched.task, timed_futures(watched.task.get_loop()))


# --- The service

STOP_S: Final = 2.0
"""How long to wait for the service thread to exit. It never blocks, so this is for an overloaded machine."""

DOUBT_POLL_S: Final = 0.005
"""How often a caller checks whether a lease is still in doubt."""

AFTER_PAUSE_S: Final = 1.0
"""How long an event loop or an overdue caller waits for the group after a pause. It needs one round trip."""

CONFIRM_POLL_S: Final = 0.001
"""How often a caller checks whether its last releases and acknowledgements have arrived."""

GOODBYE_CHECKS: Final = 100
"""How many times within its time limit `say_goodbye` checks whether all output is written."""


class OverdueReleases:
    """The releases whose callers have gone on at a deadline. Any thread may add one."""

    def __init__(self) -> None:
        self.calls: set[PendingCall] = set()
        self._prune_at = 0

    def add(self, call: PendingCall) -> None:
        """Adds the call, and drops the completed ones whenever the set has doubled."""
        if len(self.calls) >= self._prune_at:
            self.calls.difference_update([each for each in self.calls.copy() if each.completed])
            self._prune_at = 2 * len(self.calls)
        self.calls.add(call)


class Service(ServiceLoop):
    """One client's connection to its group, with the methods for its callers. `ServiceLoop` documents the arguments."""

    def __init__(self, settings: Settings, label: str, clock: Callable[[], float], *, threaded: bool = True) -> None:
        super().__init__(settings, label, clock, threaded=threaded)
        self._sleep: Callable[[float], object] = sleep
        self._awaited_deadline = 0.0
        """The latest `lease_deadline` after which a caller has waited in vain: see `_wait_after_pause`."""
        self._blocked_calls = BlockedCallWatch(self.dialer, self._fail)
        self._overdue = OverdueReleases()

    # --- any thread ---

    def submit(self, call: PendingCall) -> None:
        """Has the service thread begin a call, and open a session for it if necessary."""
        if not self.dialer.cluster and call.policy.parks and self._is_main_thread():  # see `BlockedCallWatch`
            self._request(self._submit_and_watch, call, awaiting_task(call))
        else:
            self._request(self._submit, call)

    def try_attach(self, session: ClientSession, call: PendingCall) -> bool:
        """Attaches the named lock of a first call in the calling thread, and detaches the unused ones along with it.

        All these frames leave in the call's own write. Returns False if the call has to go through `submit`.
        """
        target = call.target
        if not is_named_lock(target) or call.others or call.within or target.group != self._settings.key:
            return False
        # The copy comes first. A request that concerns one of these objects was made before its proxy was dropped, so
        # it is done by now if the service thread is not behind. Nor can this call then overtake an earlier undo.
        unused = self._unused.copy()
        if self.is_behind() or any(pin is not None or not is_named_lock(other) for other, pin in unused):
            return False
        if not session.try_attach(target):
            return False
        for other, pin in unused:
            session.detach(other)
            self._unused.discard(other, pin)  # only now, so that an interrupt leaves it for the next call
        return True

    def defer_after_pause(self, session: ClientSession, call: PendingCall) -> bool:
        """Has the session defer the call if a pause may have ended the session. Returns whether the call is deferred.

        An event loop goes on, perhaps into a long C call or `os._exit`, and the service thread could not send its call
        then. So a holder's call that nobody awaits is urgent: it is sent at once, since its session may well have
        outlasted the pause. Before any other call of a coroutine is deferred, it waits briefly to learn that.
        """
        if not session.deferred_calls and self._clock() < session.lease_deadline:
            return False
        if self._foreign_target(call) is not None:
            return False  # `_submit` refuses it
        is_urgent = call.caller_goes_on and holds_anything(session)
        is_safe_to_retry = call.policy.on_lost is TAKES
        if (is_urgent or is_safe_to_retry) and not session.deferred_calls:
            return False
        if call.is_from_coroutine:
            self._wait_after_pause(session)
        now = self._clock()
        if not session.defer_call(call, now, is_urgent=is_urgent or session.runs(now)):  # `lease_deadline` may lag
            return False
        self.wake()
        return True

    def wait_if_deferred(self, call: PendingCall) -> None:
        """Gives an overdue call that is deferred a chance to be sent: a second pause may have used up its time."""
        session = self.session
        if session is not None and call in session.deferred_calls.copy():
            self._wait_after_pause(session)

    def _wait_after_pause(self, session: ClientSession) -> None:
        """Waits while the lease is in doubt or calls are deferred. After a timeout, later callers do not wait."""
        deadline = session.lease_deadline
        if deadline == self._awaited_deadline or not self._is_served_elsewhere():
            return
        self.wake()
        until = self._clock() + AFTER_PAUSE_S
        while (session.in_doubt(self._clock()) or session.deferred_calls) and not deadlines.has_passed():
            if self._clock() >= until:
                self._awaited_deadline = deadline
                return
            self._sleep(DOUBT_POLL_S)

    def interrupted(self, call: PendingCall) -> None:
        """Cleans up after a caller that got an exception, at any step."""
        if reader.give_up(call):
            self.wake()

    def withdraw(self, call: PendingCall) -> None:
        """Withdraws a call that has timed out. Its caller waits for the final answer."""
        self._request(self._withdraw, call)

    def abandon(self, call: PendingCall) -> None:
        """Undoes a call whose caller has stopped waiting."""
        call.mark_abandoned()
        if call.session is not None:
            # In this thread, before the caller's next call can borrow the same call slot.
            call.session.reclaim(call)
        self._request(self._abandon, call)
        if self.read_cache is not None:
            self.read_cache.note_unwaited()

    def stop_waiting(self, call: PendingCall) -> None:
        """Lets a call go on without its caller."""
        self._request(self._stop_waiting, call)
        if self.read_cache is not None:
            self.read_cache.note_unwaited()

    def confirm_at_exit(self, call: PendingCall) -> None:
        """Makes `confirm` wait for a release whose caller has gone on at its deadline."""
        self._overdue.add(call)

    def fail(self, call: PendingCall, error: Exception) -> None:
        """Undoes a call, begun or not, and wakes its caller with `error`."""
        self._request(self._fail, call, error)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Queues an unused target for a later iteration. Finalizers call this, so it does not wake the thread."""
        session = self.session
        if session is not None and target in session.attachment_ids:
            self._unused.append((target, pin))

    def detach_soon(self) -> None:
        """Has the unused targets detached without waiting for the next call or keepalive."""
        if self._unused:
            self._request(lambda: None)  # they go along with any request

    def when_open(self, lock: _thread.LockType) -> None:
        """Releases `lock` once a session is open."""
        self._request(self._open, lock)

    def add_periodic_task(self, periodic_task: PeriodicTask) -> None:
        """Has the service thread call `periodic_task` in each iteration, until that returns None."""
        self._request(self.periodic_tasks.append, periodic_task)

    def holds(self, session: CallSession) -> bool:
        """Returns whether the session's grants are still valid. If its lease is in doubt, this waits for the group's
        answer.
        """
        if session.runs(self._clock()):
            return True
        if session.in_doubt(self._clock()):
            self.start()  # it may have paused for a fork
            self.wake()
        if self._is_served_elsewhere():
            self._wait_while_in_doubt(session)
        return session.settle_lease(self._clock())

    def _is_served_elsewhere(self) -> bool:
        """Returns whether another thread runs the service loop, so that the calling thread may wait for it."""
        return self.threaded and not self.is_served_here()

    def _wait_while_in_doubt(self, session: CallSession) -> None:
        for _ in range(int(self._doubt_s / DOUBT_POLL_S)):
            if not session.in_doubt(self._clock()):
                return
            self._sleep(DOUBT_POLL_S)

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
        link = self.dialer.link
        if link is not None:  # else it is acknowledged on the next connection
            expects_answers = session.received(call)
            if expects_answers:
                link.flush_last(NO_SIGNAL)
            else:
                link.flush_last(MAY_DELAY)  # the kernel may hold it back until the next call
            if link.broken is not None or link.unsent:
                self.wake()
                if may_wait and self._is_served_elsewhere() and running_loop() is None:
                    self._wait_for_acknowledgement(link, call)
        return True

    def _wait_for_acknowledgement(self, link: Link, call: PendingCall) -> None:
        """Waits, for `patience` at most, until the replica has read an acknowledgement that an exit could lose."""
        session = self.session
        if session is None or session is not call.session or call.call_slot is None:
            return
        acknowledgement = acknowledge_frame(session.id, call.call_slot.index, call.number)
        until = self._clock() + deadlines.at_most(self._settings.patience)
        # The keepalive has to follow it directly: a kill during an upload between the two would lose the item.
        if self._wait_while(link, lambda: is_behind_calls(acknowledgement, link.outbox), until):
            self._wait_until_read(link, session, until)

    def send_keepalive(self) -> None:
        """Has the service thread send a keepalive before it is due."""
        if self.session is not None and self._is_served_elsewhere():
            self._request(self.session.renew_now, self._clock())

    def wait_for_outbox(self) -> bool:
        """Waits until the frames that are in the outbox now have left it, or the connection ends.

        Returns False if it has given up, because nothing was transferred for a lease.
        """
        link = self.dialer.link
        if link is None or not self._is_served_elsewhere() or not (backlog := link.outbox.copy()):
            return True
        self.wake()
        until = self._clock() + self._settings.lease
        while not self._wait_while(link, lambda: backlog[-1] in link.outbox.copy(), until):
            until = self.dialer.transferred_at + self._settings.lease
            if self._clock() >= until:
                return False
        return True

    def _wait_until_read(self, link: Link, session: ClientSession, until: float) -> None:
        """Waits until a keepalive shows that the replica has read the frames that lead or have left the outbox."""
        beat = session.next_beat
        now = self._clock()
        self._request(self._reader.note_contention, now)  # makes the service thread read now
        self._request(session.renew_now, now)
        self._wait_while(link, lambda: not session.has_read(beat), until)

    def _wait_while(self, link: Link, condition: Callable[[], bool], until: float) -> bool:
        """Waits while `condition` holds and the connection lasts. Returns False if the time `until` comes first."""
        while link.broken is None and condition():
            if self._clock() >= until:
                return False
            self._sleep(CONFIRM_POLL_S)
        return True

    # --- the requests, which run in the service thread ---

    def _submit(self, call: PendingCall) -> None:
        if (target := self._foreign_target(call)) is not None:
            self._fail(call, WrongGroup(f"{call.target} cannot be used with {target}: make both in one group"))
            return
        session = self._ensure_session()
        if not self.defer_after_pause(session, call):
            session.submit(call)

    def _submit_and_watch(self, call: PendingCall, task: Task[object] | None) -> None:
        self._submit(call)
        self._blocked_calls.add(call, task, self._clock())
        if self._blocked_calls.check not in self.periodic_tasks:
            self.periodic_tasks.append(self._blocked_calls.check)

    def _foreign_target(self, call: PendingCall) -> Target | None:
        """Returns the call's first object that is in another group, if any. This is checked before any object is
        attached.
        """
        for target in (call.target, *call.others):
            if target.group != self._settings.key:
                return target
        return None

    def _open(self, lock: _thread.LockType) -> None:
        self._ensure_session()
        self._open_waiters.append(lock)

    def _withdraw(self, call: PendingCall) -> None:
        # A call that has begun belongs to its own session, which need not be the current one.
        session = call.session or self.session
        if session is not None:
            session.withdraw(call, call.policy.expired)
        elif not call.completed:
            # Interrupted before it was submitted.
            call.mark_abandoned()
            call.complete()
            self._news.append(call)

    def _stop_waiting(self, call: PendingCall) -> None:
        session = call.session or self.session
        if session is not None:
            session.stop_waiting(call)

    def _abandon(self, call: PendingCall) -> None:
        session = call.session or self.session
        if session is not None:
            session.abandon(call)

    def _fail(self, call: PendingCall, error: Exception) -> None:
        session = call.session or self._ensure_session()
        session.fail(call, error)

    # --- shutdown ---

    def confirm(self) -> None:
        """Waits before an exit for acknowledgements behind uploads, and for releases that were answered early or are
        overdue.

        Nobody could resend those after the exit. The wait ends after a lease without progress.
        """
        session = self.session
        if session is None or self.closing:
            return
        session.is_leaving = True
        if not self._is_served_elsewhere():
            return
        link = self.dialer.link if session.may_be_behind_uploads() else None
        if link is not None and not self.wait_for_outbox():
            return
        until = self._clock() + self._settings.lease
        if link is not None:
            self._wait_until_read(link, session, until)
        if calls := [*session.unconfirmed, *self._overdue.calls.copy()]:
            self._request(self._reader.note_contention, self._clock())  # makes the service thread read now
            while not all(call.completed for call in calls) and self._clock() < until:
                self._sleep(CONFIRM_POLL_S)

    def ask_for_exit_warning(self, most_s: float) -> None:
        """Asks the replica to warn of the data that ends with this process, and waits up to `most_s` for its notices.

        The replica sends nothing if there is no such data. But it reads frames in order, so its notices arrive before
        the answer to the next keepalive.
        """
        session, link = self.session, self.dialer.link
        if self.closing or session is None or not session.ready or link is None or not self._is_served_elsewhere():
            return
        self._request(link.outbox.append, frame(encode(session.notes.about_exit(session.id))))
        self._wait_until_read(link, session, self._clock() + most_s)

    def stop(self) -> None:
        """Closes the session and stops the thread. Waits for the thread, but not for the group."""
        if self.closing:
            return
        self.closing = True
        if not self.threaded:
            self._request(self._close)
            self.run_once(most_s=0.0)
            self._close_descriptors()
            return
        if not self._has_paused and self._thread_claim.acquire(blocking=False):
            return  # no thread has served, so nothing is connected; keeping the claim prevents one from serving later
        self._request(self._close)
        has_ended = self.ended.acquire(True, STOP_S)
        if has_ended:  # otherwise the thread may still use the descriptors
            self._close_descriptors()

    def say_goodbye(self, most_s: float) -> None:
        """Tells the group to end the session with the connection, and waits until that is sent."""
        session = self.session
        if self.closing or session is None or not session.ready:
            return
        sent = _thread.allocate_lock()
        sent.acquire()
        self._request(self._say_goodbye, sent)
        if not self.threaded:
            self.run_once(most_s=0.0)
            return
        sent.acquire(True, most_s)
        until = self._clock() + most_s
        while self._has_output() and self._clock() < until:
            self.wake()
            sent.acquire(True, most_s / GOODBYE_CHECKS)  # serves as a short sleep

    def _has_output(self) -> bool:
        link = self.dialer.link
        return link is not None and bool(link.outbox or link.unsent)

    def after_fork(self, error: Exception) -> None:
        """In a forked child, which has no service thread: closes the parent's descriptors, and fails pending calls."""
        self.closing = True
        self.stopped = True
        self._close_descriptors(forked=True)
        if self.session is None:
            return
        for call in (*self.session.pending, *self.session.deferred_calls):
            call.fail(error)
            if not call.unwaited and call.wake.locked():
                call.wake.release()

    def _close(self) -> None:
        self.stopped = True
        session = self.session
        if session is None:
            return
        if not session.over:
            session.close()
        session.submit_deferred()

    def _say_goodbye(self, sent: _thread.LockType) -> None:
        session = self.session
        if session is not None and not session.over:
            session.close_at_end()
            link = self.dialer.link
            if link is not None:
                link.flush_last()
        sent.release()
