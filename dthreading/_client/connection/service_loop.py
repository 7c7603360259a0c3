# SPDX-License-Identifier: Apache-2.0
"""The client's service loop: it reconnects, keeps the lease alive, detects its loss, and reads when no caller does.

Other threads reach it through containers with atomic operations, and a wake-up. It writes to a `Link`, and wakes a
caller by releasing that caller's lock. It sleeps until the next deadline: an idle client wakes only for keepalives, and
once a second to check on a replica on another machine. The decisions are in `session`, `dialer` and `reader`.
`service_thread` says which thread runs the loop, and `service` has what callers ask of it.

A lease is *in doubt* if it has run out during a pause of this process, and the group has yet to say whether the session
has survived. The thread is *starved* while other threads keep the GIL from it for long (see `stalls`).

An iteration has two parts. `do_due_work` runs the callers' requests, then the timers of the session and the dialer, and
then writes the frames that those have made. `_poll` sleeps until the next deadline, and handles input. So new work with
a deadline must also be listed in `_next_deadline`, or it waits for the next keepalive. Nothing here may block.

The *read role* is the right to read from the socket, which this thread leaves to a lone caller (see `reader`). An
*inner client* serves a call that begins inside another on this thread. It has no thread of its own, so this loop runs
its iterations too.
"""

import _thread
from collections import deque
from collections.abc import Callable
from typing import Final

from dthreading._client.connection import reader
from dthreading._client.connection.dialer import Dialer
from dthreading._client.connection.link import Link
from dthreading._client.connection.on_lost import LossHandler
from dthreading._client.connection.read_cache import ReadCache, map_counts
from dthreading._client.connection.service_errors import ServiceErrors
from dthreading._client.connection.service_thread import ServiceThread
from dthreading._client.connection.session_events import Reporter, SilenceLog
from dthreading._client.connection.stalls import STALL_S, Stalls
from dthreading._client.connection.unused_objects import UnusedObjects, sweeps
from dthreading._client.discovery.discovery import Finder
from dthreading._client.discovery.presence_file import map_marks, present_nonce
from dthreading._client.process import lineage
from dthreading._client.process.waker import Waker
from dthreading._client.session.calls import PendingCall
from dthreading._client.session.core import ClientSession
from dthreading._client.session.marking import Marker
from dthreading._system.os_calls import NEVER, urandom
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.session_processes import fresh_nonce
lazy from dthreading._client.settings.config import Settings
lazy from dthreading._system.descriptors import Descriptor
lazy from dthreading._system.poller import Poller
lazy from dthreading.wire.notes import Note

__all__ = ["PeriodicTask", "ServiceLoop"]


type _Request = tuple[Callable[..., object], tuple[object, ...]]
"""A function for the service thread to call, and its arguments."""

type PeriodicTask = Callable[[float], float | None]
"""Is called with the time in each iteration. Returns when it is next due, or None when it is done."""

INNER_ITERATIONS_PER_LEASE: Final = 8
"""How often per lease to run an iteration of an idle inner client, which then notices a closed connection."""

INNER_POLL_S: Final = 0.005
"""How often to run an iteration of an inner client that expects input, since its socket does not wake the thread."""

WATCHED_DOUBT_S: Final = 0.2
"""How long a lease may be in doubt if `on_lost` is set: its user wants work to stop when the lock is gone."""

AT_ONCE: Final = 0.0
"""A due time that is always in the past."""


def _jitter() -> float:
    """A random number in [0, 1). Importing `random` for this would add a millisecond to every program."""
    return int.from_bytes(urandom(4), "big") / 2**32


def _events(link: Link, *, reads: bool) -> int:
    """The events to poll a connection for."""
    events = 0
    if reads:
        events |= POLLIN
    if link.wants_to_write:
        events |= POLLOUT
    return events


class ServiceLoop(ServiceThread):
    """One client's connection to its group, and the thread that serves it once `start` was called.

    Only the serving thread replaces `session`, and only after it has ended. `Service.stop` sets `closing` at once.
    `stopped` follows when the serving thread has run the earlier requests, and ends the loop. Neither flag is ever
    cleared.

    Args:
        settings: the servers, and the lease to request.
        label: identifies this client to operators.
        clock: returns seconds; see `client._clock_for`.
        threaded: whether to use a thread. Without one, callers run the iterations themselves.

    """

    def __init__(self, settings: Settings, label: str, clock: Callable[[], float], *, threaded: bool = True) -> None:
        self.session: ClientSession | None = None
        """The current session. Any thread may read it, and call its any-thread methods."""
        self.closing = False
        """No new session is opened."""
        self._settings = settings
        self._label = label
        self.note: Callable[[], Note] | None = lineage.note
        """Describes this process to the group (`wire.notes`). The simulator sets it to None."""
        self._doubt_s = settings.patience
        """How long a lease may be in doubt before the session counts as lost."""
        if settings.on_lost is not None:
            self._doubt_s = min(self._doubt_s, WATCHED_DOUBT_S)
        super().__init__(clock, Stalls(self._doubt_s), settings.lease, threaded=threaded)
        self._waker = Waker()
        self.wake = self._waker.wake
        """Wakes the service thread, from any thread."""
        self._finder = Finder(settings, _jitter, self.wake)
        new_nonce = present_nonce if settings.embedded else fresh_nonce
        self.dialer = Dialer(self._finder, settings.lease, new_nonce=new_nonce)
        self.read_cache: ReadCache | None = None
        """The cache for the latest connection on which the embedded group has offered its change counts."""
        self._marks_descriptor: Descriptor | None = None
        """The descriptor through which the embedded replica reads the session's marks, if they are in memory."""
        if settings.embedded:
            self.dialer.open_marks = self._open_marks
        if settings.embedded and threaded:
            self.dialer.on_counts = self._start_read_cache
        self._requests: deque[_Request] = deque()
        """What other threads want done in the service thread, in order."""
        self._in_request = False
        """Whether a request has been taken from `_requests`, and is still running."""
        self._may_sleep = True
        """False while the next poll must return at once, because the thread is to pause."""
        self._unused = UnusedObjects()
        self._on_lost = LossHandler(settings)
        self._reporter = Reporter(settings, self._on_lost)
        self._silence_log = SilenceLog(settings)
        self._reader = reader.Reader()
        self._errors = ServiceErrors(self.dialer, clock)
        self._news: list[PendingCall] = []
        """The calls whose callers are to be woken. The session appends to this list, and `wake_callers` empties it."""
        self.periodic_tasks: list[PeriodicTask] = []
        self.periodic_tasks_at = NEVER
        """When the earliest of the periodic tasks is due."""
        self.closers: set[Callable[[], None]] = set()
        """For each kept lock, the function that gives it back. `KeepProtocol` adds and removes them."""
        self._open_waiters: deque[_thread.LockType] = deque()
        """The locks of threads that wait for a session to open."""
        self.inner: ServiceLoop | None = None
        """The service of an inner client that shares this thread: see `Client._inner_client`."""
        self.hand_over: Callable[[], ClientSession | None] | None = None
        """Blocks the first iteration until a former client is done, and returns `_predecessor`: see `provisional`."""
        self._predecessor: ClientSession | None = None
        """That client's lost session, which the group has to end before it opens this client's first."""

    # --- any thread ---

    def has_requests(self) -> bool:
        """Whether the service thread has unfinished requests."""
        return bool(self._requests) or self._in_request

    def is_behind(self) -> bool:
        """Whether the service thread has unfinished requests, or calls that were kept back."""
        return self.has_requests() or (self.session is not None and bool(self.session.kept_back))

    def _request[*Ts](self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Has the service thread call `action(*arguments)`, after all earlier requests."""
        self._requests.append((action, arguments))
        self.start()
        self.wake()

    def _end_iteration(self) -> None:
        self._may_sleep = False
        self.wake()

    # --- one iteration ---

    def _lose_session(self, why: str) -> None:
        if self.session is not None and not self.session.over:
            self.session.lose(why)
            self.do_due_work(self._clock())

    def _run_once_safely(self) -> None:
        """Runs one iteration, also of the inner clients. No error may escape: all callers depend on this thread."""
        try:
            self.run_once()
            inner = self.inner
            while inner is not None:
                if not inner.in_iteration:
                    inner.run_once(most_s=0.0)
                inner = inner.inner
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a finalizer, too
            self._errors.recover(error, self.session)
            self.stalls.expected_at = NEVER  # the pause in `recover` must not count as a stall
            self.wake_callers()

    def _now(self) -> float:
        """Reads the clock in an iteration, and notices if the thread has stalled since the last reading."""
        now = self._clock()
        stalls = self.stalls
        if now - stalls.expected_at >= STALL_S and self.threaded:
            self.dialer.postpone(stalls.record_stall(now))
            self._allow_for_stalls()
        stalls.expected_at = now
        return now

    def _allow_for_stalls(self) -> None:
        """Passes the length of the recent stalls to the session and the link, which extend their timeouts."""
        if self.session is not None:
            self.session.allow_for_stalls(self.stalls.longest_s)
        if (link := self.dialer.current) is not None:
            link.slack_s = self.stalls.io_s

    def _run_once(self, most_s: float) -> None:
        if self.hand_over is not None:
            self._predecessor = self.hand_over()
            self.hand_over = None
            self.stalls.expected_at = NEVER  # that wait must not count as a stall
        now = self._now()
        self._waker.begin()
        session = self.do_due_work(now)
        if session is not None and not session.over:
            most_s = min(most_s, self._finder.refresh_names(now) - now)
        if self.stopped:
            return
        poll = self._prepare_poll(session, now)
        if self._may_sleep:
            self._poll(poll, session, self._next_deadline(session, now, most_s))
        else:
            self._may_sleep = True
            self._poll(poll, session, AT_ONCE)

    def _prepare_poll(self, session: ClientSession | None, now: float) -> Poller:
        """Returns a poll object for the wake-up and the connections. Takes the read role back first if that is due."""
        poll = new_poll()
        self._waker.listen(poll)
        link = self.dialer.current
        if link is not None:
            has_role = self._reader.take_role_if_due(link, session, now)
            events = _events(link, reads=has_role)
            if events:
                poll.register(link, events)
        move = self.dialer.move
        if move is not None and move.link is not None:
            poll.register(move.link, _events(move.link, reads=True))
        return poll

    def do_due_work(self, now: float) -> ClientSession | None:
        """Does all work of an iteration except polling. Returns the session that it worked on."""
        self._run_requests(now)
        session = self.session
        news_before = len(self._news)
        self.dialer.catch_up(session, self._clock)
        if len(self._news) > news_before:  # a caller has read the answers of others
            self._reader.note_contention(now)
        if session is not None:
            session.connection_error = self.dialer.last_error
            session.tick(now)
            if self.periodic_tasks:
                self._run_periodic_tasks(now)
            self._report(session, now)
            if session.over and self._needs_successor(session):
                self._requests.append((self._ensure_session, ()))
        self.dialer.tick(session, now)
        self._flush(session)
        return session

    def _report(self, session: ClientSession, now: float) -> None:
        """Tells the user of the session's state, unless that may be due only to a pause or a stall of this process."""
        if not session.in_doubt(now) and (session.over or not self.stalls.is_excused):
            self._reporter.report(session)
        self._on_lost.tick(now)
        self._silence_log.update(session, now, self.dialer.last_error)

    def _needs_successor(self, session: ClientSession) -> bool:
        """Whether a lost session must be replaced at once: for the calls that were kept back, to release its signals,
        or to keep automatic objects alive.

        Servers finish the runs of a process that has no session. The embedded group sees that the process is alive.
        """
        if self.closing:
            return False
        if session.kept_back:
            return True
        if session.is_leaving:
            return False
        if session.unreceived_signals():
            return True
        return bool(session.notes.runs_joined) and not self._settings.embedded

    def _run_periodic_tasks(self, now: float) -> None:
        self.periodic_tasks_at = NEVER
        for periodic_task in self.periodic_tasks.copy():
            at = periodic_task(now)
            if at is None:
                self.periodic_tasks.remove(periodic_task)
            else:
                self.periodic_tasks_at = min(self.periodic_tasks_at, at)
        self.dialer.recalled.clear()  # the task of each kept lock has now seen its recall

    def _poll(self, poll: Poller, session: ClientSession | None, due: float) -> None:
        """Sleeps until input comes or until the time `due`, and handles the input.

        As long as only replies come, whether this thread or their callers read them, it polls again at once: replies
        change nothing that the rest of an iteration depends on. Any other event clears `only_replies`, and so starts a
        full iteration. The loop runs for every reply, which is why it is a single function.
        """
        link = self.dialer.current
        move = self.dialer.move
        stalls = self.stalls
        self._now()  # updates `stalls.expected_at`
        only_replies = True
        while only_replies:
            now = stalls.expected_at  # the latest reading of the clock
            until = due
            if link is not None and not link.role.with_service:
                until = min(due, self._reader.next_check_at(now))
            stalls.expected_at = max(now, until)
            if until == NEVER:
                ready = poll.poll(None)
            else:  # rounded up: waking too early would cost a second sleep
                ready = poll.poll(max(0, int((until - now) * 1000) + 1))
            now = self._now()

            if ready:
                # If several descriptors are ready, one is not the link. A single one is examined below.
                only_replies = len(ready) == 1
            else:
                only_replies = link is not None and self._reader.check_callers(link, now)
            if stalls.longest_s:  # the thread is starved
                only_replies = False
                self._after_starved_poll(session, ready, now)
            for descriptor, events in ready:
                if self._waker.drain_if_own(descriptor):
                    only_replies = False
                    continue
                if move is not None and move.link is not None and descriptor == move.link.fileno():
                    only_replies = False
                    move.serve(events)
                    continue
                if not self.dialer.serve(session, events, self._now):
                    only_replies = False
                if self._news and link is not None and session is not None and self.threaded:
                    # This thread has read answers for callers, who may now read their own again.
                    self._reader.leave_role_if_due(link, session, now)
                    if not link.role.with_service:  # callers read from now on, so `poll` is outdated
                        only_replies = False

            self.wake_callers()
            # Without a thread this runs in a caller, which has to check its own call after each poll.
            if now >= due or not self.threaded or self._requests:
                break
            if link is not None and link.outbox and link.flush():  # a signal's grant leaves its confirmation there
                break
        self._flush(session)

    def _after_starved_poll(self, session: ClientSession | None, ready: list[tuple[int, int]], now: float) -> None:
        """Decides after a poll whether a silence is the group's fault, or that of this starved thread.

        The poll may have ended long before the thread ran again, so the elapsed time proves nothing. The group is
        excused if it has sent something or owes no answer, and its timeouts then start again.
        """
        stalls = self.stalls
        link = self.dialer.current
        has_input = link is not None and (link.fileno(), POLLIN) in ready
        stalls.is_excused = has_input or session is None or session.is_answered
        if stalls.is_excused or ready:
            self.dialer.restart_timeout(now)
        if stalls.is_excused and session is not None and not session.runs(now):
            stalls.restart_listening(now)
        elif not has_input:
            stalls.record_silence(now)
        self._allow_for_stalls()
        if session is not None and session.ready:
            session.tick(now)  # a keepalive that is due goes out first, since reading takes further stalls
            self.dialer.flush(self._now)

    def _next_deadline(self, session: ClientSession | None, now: float, most_s: float) -> float:
        """When to stop polling: at the earliest deadline, or at once if work is waiting."""
        link = self.dialer.current
        if self._requests:
            return AT_ONCE
        if link is not None and (link.broken is not None or link.inbox):
            return AT_ONCE
        due = min(
            now + most_s,
            self.dialer.next_at(session),
            self._on_lost.retry_at,
            self.periodic_tasks_at,
            self.stalls.listen_until,
        )
        if link is not self.dialer.link:  # still connecting: wake often, since only a late wake-up reveals a stall
            due = min(due, now + STALL_S / 2)
        if session is not None:
            due = min(due, session.next_at(now))
        if self.inner is not None:
            due = min(due, self.inner.next_iteration_at(now))
        return due

    def next_iteration_at(self, now: float) -> float:
        """When the service of an inner client needs the thread again."""
        session = self.session
        expects_input = session is not None and session.runs(now) and not session.is_answered
        if expects_input or self.dialer.move is not None:
            most_s = 0.0
        else:
            most_s = self._settings.lease / INNER_ITERATIONS_PER_LEASE
        return max(now + INNER_POLL_S, self._next_deadline(session, now, most_s))

    def _flush(self, session: ClientSession | None) -> None:
        """Writes the session's frames to the socket, and wakes the callers that have news."""
        self.dialer.flush(self._clock)
        self.wake_callers()
        if self._open_waiters and session is not None and session.id:
            while self._open_waiters:
                self._open_waiters.popleft().release()

    def wake_callers(self) -> None:
        """Wakes the callers that the session has news for, and reports the errors of unwaited calls."""
        calls = self._news.copy()
        self._news.clear()
        for call in calls:
            if call.unwaited:
                self._reporter.report_refusal(call)
            elif call.wake.locked():
                call.wake.release()

    def _run_requests(self, now: float) -> None:
        """Runs the requests of other threads, and detaches unused objects."""
        had_requests = bool(self._requests)
        while self._requests:
            self._in_request = True  # before the removal, so that `has_requests` stays true in between
            action, arguments = self._requests.popleft()
            action(*arguments)
        self._in_request = False
        for sweep in sweeps:
            sweep()
        if self._unused:
            self._detach_unused(now, had_requests=had_requests)

    def _detach_unused(self, now: float, *, had_requests: bool) -> None:
        """Detaches unused objects, but only along with other messages or a keepalive.

        A newly forked child needs that delay to attach the objects that its parent drops.
        """
        session = self.session
        if had_requests or session is None or now >= session.next_at(now):
            for target in self._unused.take():
                if session is not None and not session.over:
                    session.detach(target)

    def _ensure_session(self) -> ClientSession:
        """Returns the current session, after creating a new one if there is none or it has ended."""
        session = self.session
        if session is not None:
            if not session.over or self.closing:  # once the client is closing, an ended session is not replaced
                return session
            self._reporter.report(session)  # the last chance to report its end
        self.session = ClientSession(
            namespace=self._settings.namespace,
            label=self._label,
            ttl_ms=int(self._settings.lease * 1000),
            news=self._news,
            former=session or self._predecessor,
            doubt_s=self._doubt_s,
            note=self.note,
            group=self._settings.key,
        )
        return self.session

    def _open_marks(self, nonce: bytes) -> Marker | None:
        self._close_marks()  # the previous session has ended by now
        file, self._marks_descriptor = map_marks(nonce)
        return None if file is None else Marker(file, self._clock)

    def _close_marks(self) -> None:
        if self._marks_descriptor is not None:
            self._marks_descriptor.close()

    def _close_descriptors(self, *, forked: bool = False) -> None:
        """Closes the connections and the session's marks. `forked` says that the parent still uses them."""
        self.dialer.close(forked=forked)
        self._close_marks()

    def _start_read_cache(self, link: Link, session: ClientSession, path: bytes, token: int) -> None:
        if (counts := map_counts(path, token)) is not None:
            self.read_cache = ReadCache(counts, link, session, self._clock, self.is_behind)
