# SPDX-License-Identifier: Apache-2.0
"""The client's service thread: it reconnects, keeps the lease alive, detects its loss, and reads when no caller does.

Other threads reach it through containers with atomic operations, and a wake-up. It writes to a `Link`, and wakes a
caller by releasing that caller's lock. It sleeps until the next deadline: an idle client wakes only for keepalives, and
once a second to check on a replica on another machine. The decisions are in `session`, `dialer` and `reader`.

At interpreter shutdown no thread can be started, or all but one are frozen. Callers then run the iterations themselves
(`serve`), as they do for calls that are made inside the service thread (see `Client._inner_client`).
"""

from __future__ import annotations

import _thread
import contextlib
import os
import select
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.connection import reader
from dthreading._client.connection.dialer import Dialer
from dthreading._client.connection.link import NO_HURRY, NO_SIGNAL
from dthreading._client.connection.service_errors import ServiceErrors
from dthreading._client.connection.session_events import Reporter
from dthreading._client.connection.stalls import STALL_S, Stalls
from dthreading._client.connection.unused_objects import UnusedObjects
from dthreading._client.discovery.discovery import Finder
from dthreading._client.discovery.presence_file import present_nonce
from dthreading._client.process import lineage, logger
from dthreading._client.process.waker import Waker
from dthreading._client.session.calls import CallSession, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._system.os_calls import NEVER, Thread, check_threads, monotonic, sleep
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.processes import fresh_nonce
from dthreading.errors import GroupUnreachable

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.settings.config import Settings
    from dthreading.wire.notes import Note

__all__ = ["Service"]

INNER_ITERATIONS_PER_LEASE: Final = 8
"""How often per lease to run an iteration of an idle inner client, which then notices a closed connection."""

INNER_POLL_S: Final = 0.005
"""How often to run one while it reconnects or expects an acknowledgement: its socket does not wake the thread."""

STOP_S: Final = 2.0
"""How long to wait for the service thread to exit. It never blocks, so this is for an overloaded machine."""

DOUBT_S: Final = 0.005
"""How often a caller checks whether a lease is still in doubt."""

CONFIRM_S: Final = 0.001
"""How often an exiting process checks whether its last releases are in the log."""

WATCHED_DOUBT_S: Final = 0.2
"""How long a lease may be in doubt if `on_lost` is set: its user wants work to stop when the lock is gone."""

SERVE_RETRY_S: Final = 0.05
"""How long a caller sleeps while another caller serves, before it checks whether that one has left."""

LAST_CALLS_S: Final = 10.0
"""The total time for calls once only one thread is left at shutdown. An unreachable group, or a lock that a stopped
thread holds, must not keep the process alive for ever.
"""


def _jitter() -> float:
    """A random number in [0, 1). Importing `random` for this would add a millisecond to every program."""
    return int.from_bytes(os.urandom(4), "big") / 2**32


class Service:
    """One client's connection to its group, and the thread that serves it once `start` was called.

    Args:
        settings: the servers, and the lease to request.
        label: identifies this client to operators.
        clock: returns seconds; see `client._clock_for`.
        threaded: False: there is no thread, and callers serve themselves.

    """

    def __init__(self, settings: Settings, label: str, clock: Callable[[], float], *, threaded: bool = True) -> None:
        self.session: ClientSession | None = None
        """The current session. Any thread may read it, and call its any-thread methods."""
        self.closing = False
        """No new session is opened."""
        self._settings = settings
        self._label = label
        self.note: Callable[[], Note] | None = lineage.note
        self._clock = clock
        self._doubt_s = min(settings.patience, NEVER if settings.on_lost is None else WATCHED_DOUBT_S)
        self.stalls = Stalls(self._doubt_s)
        self._sleep: Callable[[float], object] = sleep
        self._waker = Waker()
        self.wake = self._waker.wake
        """Wakes the service thread, from any thread."""
        self._finder = Finder(settings, _jitter, self.wake)
        self.dialer = Dialer(self._finder, settings.lease, fresh=present_nonce if settings.embedded else fresh_nonce)
        self._requests: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._in_request = False
        self._unused = UnusedObjects()
        self._reporter = Reporter(settings)
        self._reader = reader.Reader()
        self._errors = ServiceErrors(self.dialer, clock)
        self._news: list[PendingCall] = []
        self.periodic_tasks: list[Callable[[float], float | None]] = []
        """Called with the time in each iteration. Each returns when it is next due, or None when it is done."""
        self.periodic_tasks_at = NEVER
        self.closers: set[Callable[[], None]] = set()
        """Each gives a kept lock back."""
        self._opened: deque[Any] = deque()
        """The locks of threads that wait for a session to open."""
        # Which thread serves:
        self.stopped = False
        """There are no more iterations."""
        self.threaded = threaded
        self.ident = 0
        """The thread that serves; 0: none yet, or none any more, since the system reuses idents."""
        self.starting: list[threading.Thread] = []
        """Threads that have not reached `_run` yet. The garbage collector may already run finalizers in them."""
        self.turning = False
        """Whether that thread is inside `run_once`, which is not reentrant."""
        self.inner: Service | None = None
        """The service of an inner client that shares this thread: see `Client._inner_client`."""
        self.ended = _thread.allocate_lock()
        """Released when the thread exits."""
        self.ended.acquire()
        self.started = False
        """Whether the thread was started."""
        self._serving = _thread.allocate_lock()
        """Held by the caller that is in `serve`."""
        self._served_until = NEVER
        """When callers stop serving themselves, after `take_over`."""
        self._claim = _thread.allocate_lock()
        """Taken by the one thread that serves, or by `stop` if none does."""

    # --- any thread ---

    def submit(self, call: PendingCall) -> None:
        """Begins a call that its own thread could not."""
        self._request(self._submit, call)

    def is_behind(self) -> bool:
        """Whether the service thread has unfinished requests."""
        return bool(self._requests) or self._in_request

    def interrupted(self, call: PendingCall) -> None:
        """Cleans up after a caller that got an exception, at any step."""
        if reader.give_up(call):
            self.wake()

    def withdraw(self, call: PendingCall) -> None:
        """Withdraws a call that has timed out. Its caller waits for the final answer."""
        self._request(self._withdraw, call)

    def abandon(self, call: PendingCall) -> None:
        """Undoes a call whose caller has stopped waiting."""
        call.abandoned = True
        if call.session is not None:
            # In this thread, before the caller's next call can borrow the same call slot.
            call.session.reclaim(call)
        self._request(self._abandon, call)

    def fail(self, call: PendingCall, error: Exception) -> None:
        """Undoes a call, begun or not, and wakes its caller with `error`."""
        self._request(lambda _: (call.session or self._living_session()).fail(call, error), None)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Notes an unused target for a later iteration. For finalizers, so it wakes nobody."""
        session = self.session
        if session is not None and target in session.handles:
            self._unused.append((target, pin))

    def when_open(self, lock: Any) -> None:
        """Releases `lock` once a session is open."""
        self._request(self._open, lock)

    def add_periodic_task(self, periodic_task: Callable[[float], float | None]) -> None:
        """Adds to `periodic_tasks`."""
        self._request(self.periodic_tasks.append, periodic_task)

    def _request(self, action: Callable[[Any], None], argument: Any) -> None:
        self._requests.append((action, argument))
        self.start()
        self.wake()

    def holds(self, session: CallSession) -> bool:
        """Whether the session's grants are still valid. If its lease is in doubt, waits for the group's answer."""
        if session.runs(self._clock()):
            return True
        if session.in_doubt(self._clock()):
            self.wake()
        for _ in range(0 if self.is_served_here() or not self.threaded else int(self._doubt_s / DOUBT_S)):
            if not session.in_doubt(self._clock()):
                break
            self._sleep(DOUBT_S)
        return session.holds(self._clock())

    def received(self, call: PendingCall) -> bool:
        """Acknowledges an item before its caller returns it. False: the session expired while this process was
        suspended, and the item was put back.
        """
        session = call.session
        if session is None or not self.holds(session):
            call.lost = True
            return False
        link = self.dialer.link
        if link is not None:  # else it is acknowledged on the next connection
            more = session.received(call)
            link.flush_last(NO_SIGNAL if more else NO_HURRY)
            if link.broken is not None or link.unsent:
                self.wake()
        return True

    # --- which thread serves ---

    def start(self) -> None:
        """Starts the thread unless it runs. An interrupt or two callers may start two: the second exits at once."""
        if self.started or not self.threaded:
            return
        check_threads()
        thread = Thread(target=self._run, name="dthreading-client", daemon=True)
        self.starting.append(thread)
        self.stalls.expected_at = self._clock()
        try:
            thread.start()
            self.started = thread.ident is not None  # else a test has patched `Thread.start` for now
        except RuntimeError:
            if threading.main_thread().is_alive():
                raise
            self.threaded = False  # interpreter shutdown: no more threads can be started
        finally:
            if thread.ident is None:
                self.stalls.expected_at = NEVER
                self._not_starting(thread)

    def take_over(self) -> None:
        """Lets callers serve themselves, because the interpreter is finalizing and has frozen the service thread. A
        program's last output may still take one of our locks.
        """
        if self.threaded:
            self.threaded = self.turning = False
            self.ident = 0
            self.starting.clear()
            self._served_until = monotonic() + min(self._settings.lease, LAST_CALLS_S)

    def serve(self, call: PendingCall, most_s: float) -> None:
        """Runs one iteration in the caller's thread, of `most_s` seconds at most (-1: no limit).

        Raises:
            GroupUnreachable: the interpreter is shutting down, and its time for calls is used up.

        """
        left = self._served_until - monotonic()
        if left <= 0:
            raise GroupUnreachable(f"{call}: the interpreter is shutting down")
        if not self._serving.acquire(blocking=False):
            call.wake.acquire(True, SERVE_RETRY_S)
            return
        former, self.ident = self.ident, _thread.get_ident()
        try:
            self.run_once(min(most_s, left) if most_s >= 0 else left)
        finally:
            self.ident = former
            self._serving.release()

    def is_served_here(self) -> bool:
        """Whether the calling thread is the service thread, or about to be."""
        me = _thread.get_ident()
        return me == self.ident or (bool(self.starting) and me in [thread.ident for thread in self.starting])

    def _not_starting(self, thread: threading.Thread) -> None:
        """Removes it from `starting`. Both threads do so if the starter is interrupted just after the start."""
        with contextlib.suppress(ValueError):
            self.starting.remove(thread)

    def _run(self) -> None:
        self._not_starting(threading.current_thread())
        if not self._claim.acquire(blocking=False):
            return
        self.ident = _thread.get_ident()
        try:
            with logger.in_background():
                while not self.stopped:
                    self._run_once_safely()
        finally:
            self.ident = 0
            self.ended.release()

    def _run_once_safely(self) -> None:
        """No error may end the thread: nothing else would serve the callers."""
        try:
            self.run_once()
            inner = self.inner
            while inner is not None:
                if not inner.turning:
                    inner.run_once(0.0)
                inner = inner.inner
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a finalizer, too
            self._errors.recover(error, self.session)
            self.stalls.expected_at = NEVER  # its pause is no stall
            self.wake_callers()

    # --- one iteration ---

    def run_once(self, most_s: float = NEVER) -> None:
        """Does all that is due, then sleeps until input or the next deadline, `most_s` at most, and handles input."""
        self.turning = True
        try:
            self._run_once(most_s)
        finally:
            self.turning = False

    def _now(self) -> float:
        """Reads the clock in an iteration, and notices if the thread has stalled since the last reading."""
        now, stalls = self._clock(), self.stalls
        if now - stalls.expected_at >= STALL_S and self.threaded:
            self.dialer.postpone(stalls.stalled(now))
            self._allow_for_stalls()
        stalls.expected_at = now
        return now

    def _allow_for_stalls(self) -> None:
        if self.session is not None:
            self.session.starved(self.stalls.longest_s)
        if (link := self.dialer.current) is not None:
            link.slack_s = self.stalls.io_s

    def _run_once(self, most_s: float) -> None:
        now = self._now()
        self._waker.begin()
        session = self.do_due_work(now)
        if session is not None and not session.over:
            most_s = min(most_s, self._finder.look_again(now) - now)
        if self.stopped:
            return
        poll = new_poll()
        self._waker.listen(poll)
        link = self.dialer.current
        if link is not None:
            events = (POLLIN if self._reader.reads(link, session, now) else 0) | (POLLOUT if link.wants_to_write else 0)
            if events:
                poll.register(link, events)
        if (move := self.dialer.move) is not None and move.link is not None:
            poll.register(move.link, POLLIN | (POLLOUT if move.link.wants_to_write else 0))
        self._poll(poll, session, self._due(session, now, most_s))

    def do_due_work(self, now: float) -> ClientSession | None:
        """Does all work of an iteration except polling. Returns the session that it worked on."""
        self._run_requests(now)
        session = self.session
        known = len(self._news)
        self.dialer.catch_up(session, self._clock)
        if len(self._news) > known:
            self._reader.note_contention(now)
        if session is not None:
            session.tick(now)
            if self.periodic_tasks:
                self._run_periodic_tasks(now)
            if not session.in_doubt(now) and (session.over or not self.stalls.is_excused):
                self._reporter.report(session)
            self._reporter.report_silence(session, now, self.dialer.last_error)
        self.dialer.tick(session, now)
        self._flush(session)
        return session

    def _run_periodic_tasks(self, now: float) -> None:
        self.periodic_tasks_at = NEVER
        for periodic_task in self.periodic_tasks.copy():
            at = periodic_task(now)
            if at is None:
                self.periodic_tasks.remove(periodic_task)
            else:
                self.periodic_tasks_at = min(self.periodic_tasks_at, at)
        self.dialer.recalled.clear()

    def _poll(self, poll: select.poll, session: ClientSession | None, due: float) -> None:
        """Sleeps until input comes or `due`, and handles the input. Repeats while only replies come, to this thread or
        to callers who read for themselves, since those change nothing that the rest of an iteration depends on.
        """
        link, stalls, move = self.dialer.current, self.stalls, self.dialer.move
        self._now()
        only_replies = True
        while only_replies:
            now = stalls.expected_at
            until = due if link is None or link.role.ours else min(due, self._reader.next_check_at(now))
            stalls.expected_at = max(now, until)
            # Rounded up: waking too early would cost a second sleep.
            ready = poll.poll(None if until == NEVER else max(0, int((until - now) * 1000) + 1))
            now = self._now()
            only_replies = len(ready) == 1 if ready else link is not None and self._reader.callers_read(link, now)
            if stalls.longest_s:
                only_replies = False
                self._polled_starved(session, ready, now)
            for descriptor, events in ready:
                if self._waker.woke(descriptor):
                    only_replies = False
                    continue
                if move is not None and move.link is not None and descriptor == move.link.fileno():
                    only_replies = False
                    move.serve(events)
                    continue
                only_replies = self.dialer.serve(session, events, self._now) and only_replies
                if self._news and link is not None and session is not None and self.threaded:
                    self._reader.answered(link, session, now)
                    only_replies = only_replies and link.role.ours
            self.wake_callers()
            only_replies = only_replies and now < due and self.threaded and not self._requests
        self._flush(session)

    def _polled_starved(self, session: ClientSession | None, ready: list[tuple[int, int]], now: float) -> None:
        """Follows a poll of a starved thread, which cannot tell how long ago the poll has ended."""
        stalls, link = self.stalls, self.dialer.current
        heard = link is not None and (link.fileno(), POLLIN) in ready
        stalls.is_excused = heard or session is None or session.is_answered
        if stalls.is_excused or ready:
            self.dialer.restart_timeout(now)
        if stalls.is_excused and session is not None and not session.runs(now):
            stalls.listen(now)
        elif not heard:
            stalls.heard_nothing(now)
        self._allow_for_stalls()
        if session is not None and session.ready:
            session.tick(now)  # a keepalive that is due goes out first, since reading takes further stalls
            self.dialer.flush(self._now)

    def _due(self, session: ClientSession | None, now: float, most_s: float) -> float:
        """When to stop polling."""
        link = self.dialer.current
        if self._requests or (link is not None and (link.broken is not None or link.inbox)):
            return 0.0
        due = min(now + most_s, self.dialer.next_at(session), self._reporter.again_at, self.periodic_tasks_at)
        due = min(due, self.stalls.listen_until)
        if link is not self.dialer.link:  # still connecting: a stall shows only after a poll that was due before
            due = min(due, now + STALL_S / 2)
        if session is not None:
            due = min(due, session.next_at(now))
        return due if self.inner is None else min(due, self.inner.next_iteration_at(now))

    def next_iteration_at(self, now: float) -> float:
        """When the service of an inner client needs the thread again."""
        session = self.session
        expects_input = session is not None and session.runs(now) and not session.is_answered
        most_s = (
            0.0 if expects_input or self.dialer.move is not None else self._settings.lease / INNER_ITERATIONS_PER_LEASE
        )
        return max(now + INNER_POLL_S, self._due(session, now, most_s))

    def _flush(self, session: ClientSession | None) -> None:
        """Writes the session's frames to the socket, and wakes the callers that have news."""
        self.dialer.flush(self._clock)
        self.wake_callers()
        if self._opened and session is not None and session.id:
            while self._opened:
                self._opened.popleft().release()

    def wake_callers(self) -> None:
        """Wakes the callers that the session has news for, and reports the errors of unwaited calls."""
        calls = self._news.copy()
        self._news.clear()
        for call in calls:
            if call.unwaited:
                self._reporter.refused(call)
            elif call.wake.locked():
                call.wake.release()

    def _run_requests(self, now: float) -> None:
        had_requests = bool(self._requests)
        while self._requests:
            self._in_request = True
            action, argument = self._requests.popleft()
            action(argument)
        self._in_request = False
        session = self.session
        # Detach only along with other messages or a keepalive, not in every iteration: a newly forked child needs time
        # to attach the objects that its parent drops.
        if self._unused and (had_requests or session is None or now >= session.next_at(now)):
            for target in self._unused.take():
                if session is not None and not session.over:
                    session.detach(target)

    def _submit(self, call: PendingCall) -> None:
        self._living_session().submit(call)

    def _open(self, lock: Any) -> None:
        self._living_session()
        self._opened.append(lock)

    def _living_session(self) -> ClientSession:
        """The current session, or a new one if that is lost."""
        session = self.session
        if session is None or (session.over and not self.closing):
            if session is not None:
                self._reporter.report(session)
            settings = self._settings
            ttl_ms = int(settings.lease * 1000)
            session = self.session = ClientSession(
                namespace=settings.namespace,
                label=self._label,
                ttl_ms=ttl_ms,
                news=self._news,
                former=session,
                doubt_s=self._doubt_s,
                note=self.note,
            )
        return session

    def _withdraw(self, call: PendingCall) -> None:
        session = call.session or self.session
        if session is not None:
            session.withdraw(call, call.policy.expired)
        elif not call.completed:
            # Interrupted before it was submitted.
            call.abandoned = call.completed = True
            self._news.append(call)

    def _abandon(self, call: PendingCall) -> None:
        session = call.session or self.session
        if session is not None:
            session.abandon(call)

    # --- shutdown ---

    def confirm(self) -> None:
        """Waits, a lease at most, until calls that were answered early are in the log: nobody else can resend them."""
        session = self.session
        if session is None or self.closing:
            return
        session.is_leaving = True
        calls = session.unconfirmed
        if not calls or not self.threaded or self.is_served_here():
            return
        self._request(self._reader.note_contention, self._clock())  # makes the service thread read now
        until = self._clock() + self._settings.lease
        while not all(call.completed for call in calls) and self._clock() < until:
            self._sleep(CONFIRM_S)

    def stop(self) -> None:
        """Closes the session and stops the thread. Waits for the thread, but not for the group."""
        if self.closing:
            return
        self.closing = True
        if not self.threaded:
            self._request(self._close, None)
            self.run_once(0.0)
            self.dialer.close()
        elif not self._claim.acquire(blocking=False):  # else no thread runs, and none will now
            self._request(self._close, None)
            if self.ended.acquire(True, STOP_S):
                self.dialer.close()

    def say_goodbye(self, most_s: float) -> None:
        """Tells the group to end the session with the connection, and waits until that is sent."""
        session = self.session
        if self.closing or session is None or not session.ready:
            return
        sent = _thread.allocate_lock()
        sent.acquire()
        self._request(self._say_goodbye, sent)
        if not self.threaded:
            self.run_once(0.0)
            return
        sent.acquire(True, most_s)
        until = self._clock() + most_s
        while (link := self.dialer.link) is not None and (link.outbox or link.unsent) and self._clock() < until:
            self.wake()
            sent.acquire(True, most_s / 100)

    def after_fork(self, error: Exception) -> None:
        """In a forked child, which has no service thread: closes the parent's descriptors, and fails pending calls."""
        self.closing = self.stopped = True
        self.dialer.close(forked=True)
        session = self.session
        for call in session.pending if session is not None else ():
            call.error, call.completed = error, True
            if not call.unwaited and call.wake.locked():
                call.wake.release()

    def _close(self, _: None) -> None:
        self.stopped = True
        session = self.session
        if session is not None and not session.over:
            session.close()

    def _say_goodbye(self, sent: Any) -> None:
        session = self.session
        if session is not None and not session.over:
            session.close_at_end()
            link = self.dialer.link
            if link is not None:
                link.flush_last()
        sent.release()
