# SPDX-License-Identifier: Apache-2.0
"""`Service`, the background loop of a client, which reconnects, renews the lease and reads replies.

**Requests.** Only the thread that runs the loop may change most of the session. So another thread queues a *request*:
a method that the loop runs after all earlier requests. The loop in turn wakes a caller by releasing the lock on which
that caller sleeps. No mutex is involved, since a signal handler may make a call inside another one.

**The loop.** An iteration has two parts. `do_due_work` runs the callers' requests, then the timers of the session and
the dialer, and then writes the frames that those have made. `_poll` sleeps until the next deadline, and handles input.
So new work with a deadline must also be listed in `_next_deadline`, or it waits for the next keepalive. An idle client
wakes only for keepalives, and once a second to check on a replica on another machine. Nothing in the loop may block, or
the process would lose its lease. The decisions themselves are in `session`, `dialer` and `reader`.

`service_thread` decides which thread runs the loop, and `caller_waits` has the cases in which callers wait for it. An
*inner client* (see `Client._inner_client`) has no thread, so between its calls this loop runs its iterations too.

**Delays.** A *pause* is a time in which this whole process did not run. A lease is *in doubt* if it has run out during
a pause, and the group has yet to say whether the session has survived. The thread is *starved* while other threads keep
the GIL from it for long: see `stalls`.
"""

import _thread
import contextlib
from collections import deque
from collections.abc import Callable
from typing import Final
lazy from asyncio import Task

from dthreading._client.discovery.embedded import map_marks, present_nonce
from dthreading._client.discovery.endpoints import Finder
from dthreading._client.process import identity
from dthreading._client.process.logger import call_and_report, logger
from dthreading._client.session.attachments import is_named_lock
from dthreading._client.session.calls import TAKES, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.session.replies import Marker
from dthreading._client.transport import reader
from dthreading._client.transport.blocked_calls import BlockedCallWatch, awaiting_task
from dthreading._client.transport.dialer import Dialer
from dthreading._client.transport.link import Link
from dthreading._client.transport.read_cache import ReadCache, map_counts
from dthreading._client.transport.service_thread import ServiceThread, is_main_thread
from dthreading._client.transport.session_events import LossHandler, Reporter, SilenceLog, holds_anything
from dthreading._client.transport.stalls import STALL_S, Stalls
from dthreading._client.transport.unused_objects import UnusedObjects, sweeps
from dthreading._client.transport.waker import Waker
from dthreading._system.os_calls import NEVER, BlockedByPatch, sleep, urandom
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.session_processes import fresh_nonce
from dthreading.errors import DThreadingError, GroupUnreachable, WrongGroup
lazy from dthreading._client.settings.config import Settings
lazy from dthreading._system.descriptors import Descriptor
lazy from dthreading._system.poller import Poller
lazy from dthreading.wire.messages import Note

# --- Recovering from errors

BACKOFF_S_MIN: Final = 0.05
"""The sleep after the first failed iteration. It doubles with each further failure."""

BACKOFF_S_MAX: Final = 0.5
"""The longest sleep after a failure, which bounds how late the client recovers."""

RECOVERED_S: Final = 10.0
"""After this long without an error, the backoff is reset and errors are logged again."""


class ServiceErrors:
    """Recovers from unexpected errors in the service thread, as when a test has patched a system call.

    All callers depend on that thread, so it must neither exit nor spin. It logs the error once, drops its connection,
    and retries with backoff.

    Args:
        dialer: its connection is dropped after an error.
        clock: returns seconds.

    """

    def __init__(self, dialer: Dialer, clock: Callable[[], float]) -> None:
        self._dialer = dialer
        self._clock = clock
        self._backoff_s = BACKOFF_S_MIN
        self._last_at = -NEVER
        self._logged: set[type[BaseException]] = set()

    def recover(self, error: BaseException, session: ClientSession | None) -> None:
        """Handles an error that has ended an iteration. Returns when the next iteration is due, and never raises.

        `session` is None if the client has none.
        """
        now = self._clock()
        if now - self._last_at > RECOVERED_S:
            self._backoff_s = BACKOFF_S_MIN
            self._logged.clear()
        self._last_at = now
        if type(error) not in self._logged:
            self._logged.add(type(error))
            call_and_report(self._log, error)  # the user's log record factory may raise
        why = str(error)
        if not isinstance(error, DThreadingError):
            why = f"{type(error).__name__} in the client: {error}"
        with contextlib.suppress(BaseException):  # the same cause may make this fail too
            self._dialer.drop(session, now, why)
        if not isinstance(error, DThreadingError) and not self._dialer.cluster:
            self._dialer.last_error = BlockedByPatch(why)
        elif self._dialer.last_error is None:
            self._dialer.last_error = GroupUnreachable(why)
        sleep(self._backoff_s)
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)

    @staticmethod
    def _log(error: BaseException) -> None:
        if isinstance(error, DThreadingError):
            logger.warning("%s", error)
        else:
            logger.error("an error in the client's service thread, which goes on trying", exc_info=error)


# --- The loop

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

STOP_S: Final = 2.0
"""How long to wait for the service thread to exit. It never blocks, so this is for an overloaded machine."""

AT_ONCE: Final = 0.0
"""A due time that is always in the past."""


def _jitter() -> float:
    """Returns a random number in [0, 1). Importing `random` for this would add a millisecond to every program."""
    return int.from_bytes(urandom(4), "big") / 2**32


def _events(link: Link, *, reads: bool) -> int:
    """Returns the events to poll a connection for."""
    events = 0
    if reads:
        events |= POLLIN
    if link.wants_to_write:
        events |= POLLOUT
    return events


class Service:
    """One client's connection to its group, with the loop that serves it.

    Only the serving thread replaces `session`, and only after it has ended. `stop` sets `closing` at once.
    `thread.stopped` follows when the serving thread has run the earlier requests, and ends the loop. Neither flag is
    ever cleared.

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
        """Whether the client is being closed, so that no new session is opened."""
        self.settings = settings
        self._label = label
        self.note: Callable[[], Note] | None = identity.note
        """Describes this process to the group (`wire.messages`). The simulator sets it to None."""
        self.doubt_s = settings.patience
        """How long a lease may be in doubt before the session counts as lost."""
        if settings.on_lost is not None:
            self.doubt_s = min(self.doubt_s, WATCHED_DOUBT_S)
        self.clock = clock
        self.stalls = Stalls(self.doubt_s)
        self.thread = ServiceThread(self, self.stalls, clock, threaded=threaded)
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
        """The functions that other threads have asked the service thread to call, in order."""
        self._in_request = False
        """Whether a request has been taken from `_requests`, and is still running."""
        self._may_sleep = True
        """False while the next poll must return at once, because the thread is to pause."""
        self._unused = UnusedObjects()
        self._on_lost = LossHandler(settings)
        self._reporter = Reporter(settings, self._on_lost)
        self._silence_log = SilenceLog(settings)
        self._reader = reader.Reader()
        self._blocked_calls = BlockedCallWatch(self.dialer, self._fail)
        self._errors = ServiceErrors(self.dialer, clock)
        self._news: list[PendingCall] = []
        """The calls whose callers are to be woken. The session appends to this list, and `wake_callers` empties it."""
        self.periodic_tasks: list[PeriodicTask] = []
        self.periodic_tasks_at = NEVER
        """When the earliest of the periodic tasks is due."""
        self.closers: set[Callable[[], None]] = set()
        """For each kept lock, the function that gives it back. `locks.kept` adds and removes them."""
        self._open_waiters: deque[_thread.LockType] = deque()
        """The locks of threads that wait for a session to open."""
        self.inner: Service | None = None
        """The service of an inner client that shares this thread: see `Client._inner_client`."""
        self.hand_over: Callable[[], ClientSession | None] | None = None
        """Blocks the first iteration until a `runtime.ProvisionalClient` is done, and returns `_predecessor`."""
        self._predecessor: ClientSession | None = None
        """The provisional client's lost session, which the group has to end before it opens this client's first."""

    # --- for any thread ---

    def request[*Ts](self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Has the service thread call `action(*arguments)`, after all earlier requests."""
        self._requests.append((action, arguments))
        self.thread.start()
        self.wake()

    def has_requests(self) -> bool:
        """Returns whether the service thread has unfinished requests."""
        return bool(self._requests) or self._in_request

    def is_behind(self) -> bool:
        """Returns whether the service thread has unfinished requests, or calls that were deferred."""
        return self.has_requests() or (self.session is not None and bool(self.session.deferred_calls))

    def submit(self, call: PendingCall) -> None:
        """Has the service thread begin a call, and open a session for it if necessary."""
        if not self.dialer.cluster and call.policy.parks and is_main_thread():  # see `BlockedCallWatch`
            self.request(self._submit_and_watch, call, awaiting_task(call))
        else:
            self.request(self._submit, call)

    def try_attach(self, session: ClientSession, call: PendingCall) -> bool:
        """Attaches the named lock of a first call in the calling thread, and detaches the unused ones along with it.

        All these frames leave in the call's own write, and the first unused lock needs no frame or log entry of its
        own. Returns False if the call has to go through `submit`.
        """
        target = call.target
        if not is_named_lock(target) or call.others or call.within or target.group != self.settings.key:
            return False
        # The copy comes first. A request that concerns one of these objects was made before its proxy was dropped, so
        # it is done by now if the service thread is not behind. Nor can this call then overtake an earlier undo.
        unused = self._unused.copy()
        if self.is_behind() or any(pin is not None or not is_named_lock(other) for other, pin in unused):
            return False
        if not session.try_attach(target, unused[0][0] if unused else None):
            return False
        for other, pin in unused:
            session.detach(other)  # this does nothing for a lock that the `Attach` has detached
            self._unused.discard(other, pin)  # only now, so that an interrupt leaves it for the next call
        return True

    def defer_after_pause(
        self, session: ClientSession, call: PendingCall, wait: Callable[[ClientSession], None] | None = None
    ) -> bool:
        """Has the session defer the call if a pause may have ended the session. Returns whether the call is deferred.

        An event loop goes on, perhaps into a long C call or `os._exit`, and the service thread could not send its call
        then. So a holder's call that nobody awaits is urgent: it is sent at once, since its session may well have
        outlasted the pause. Before any other call of a coroutine is deferred, `wait` is called to learn that.
        """
        if not session.deferred_calls and self.clock() < session.lease_deadline:
            return False
        if self._foreign_target(call) is not None:
            return False  # `_submit` refuses it
        is_urgent = call.caller_goes_on and holds_anything(session)
        is_safe_to_retry = call.policy.on_lost is TAKES
        if (is_urgent or is_safe_to_retry) and not session.deferred_calls:
            return False
        if call.is_from_coroutine and wait is not None:
            wait(session)
        now = self.clock()
        if not session.defer_call(call, now, is_urgent=is_urgent or session.runs(now)):  # `lease_deadline` may lag
            return False
        self.wake()
        return True

    def interrupted(self, call: PendingCall) -> None:
        """Cleans up after a caller that got an exception, at any step."""
        if reader.give_up(call):
            self.wake()

    def withdraw(self, call: PendingCall) -> None:
        """Withdraws a call that has timed out. Its caller waits for the final answer."""
        self.request(self._withdraw, call)

    def abandon(self, call: PendingCall) -> None:
        """Undoes a call whose caller has stopped waiting."""
        call.mark_abandoned()
        if call.session is not None:
            # In this thread, before the caller's next call can borrow the same call slot.
            call.session.reclaim(call)
        self.request(self._abandon, call)
        if self.read_cache is not None:
            self.read_cache.note_unwaited()

    def stop_waiting(self, call: PendingCall) -> None:
        """Lets a call go on without its caller."""
        self.request(self._stop_waiting, call)
        if self.read_cache is not None:
            self.read_cache.note_unwaited()

    def fail(self, call: PendingCall, error: Exception) -> None:
        """Undoes a call, begun or not, and wakes its caller with `error`."""
        self.request(self._fail, call, error)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Queues an unused target for a later iteration. Finalizers call this, so it does not wake the thread."""
        session = self.session
        if session is not None and target in session.attachment_ids:
            self._unused.append((target, pin))

    def detach_soon(self) -> None:
        """Has the unused targets detached without waiting for the next call or keepalive."""
        if self._unused:
            self.request(lambda: None)  # they go along with any request

    def when_open(self, lock: _thread.LockType) -> None:
        """Releases `lock` once a session is open."""
        self.request(self._open, lock)

    def add_periodic_task(self, periodic_task: PeriodicTask) -> None:
        """Has the service thread call `periodic_task` in each iteration, until that returns None."""
        self.request(self.periodic_tasks.append, periodic_task)

    def send_keepalive(self) -> None:
        """Has the service thread send a keepalive before it is due."""
        if self.session is not None and self.thread.is_served_elsewhere():
            self.request(self.session.renew_now, self.clock())

    def read_now(self) -> None:
        """Makes the service thread read from the connection, instead of leaving that to the next caller."""
        self.request(self._reader.note_contention, self.clock())

    def end_iteration(self) -> None:
        """Makes the current iteration, or else the next one, end without sleeping. Any thread may call this."""
        self._may_sleep = False
        self.wake()

    def stop(self) -> None:
        """Closes the session and stops the thread. Waits for the thread, but not for the group."""
        if self.closing:
            return
        self.closing = True
        if not self.thread.threaded:
            self.request(self._close)
            self.run_once(most_s=0.0)
            self._close_descriptors()
            return
        if self.thread.cancel():
            return  # no thread has served, so nothing is connected
        self.request(self._close)
        has_ended = self.thread.ended.acquire(True, STOP_S)
        if has_ended:  # otherwise the thread may still use the descriptors
            self._close_descriptors()

    def after_fork(self, error: Exception) -> None:
        """In a forked child, which has no service thread: closes the parent's descriptors, and fails pending calls."""
        self.closing = True
        self.thread.stopped = True
        self._close_descriptors(forked=True)
        if self.session is None:
            return
        for call in (*self.session.pending, *self.session.deferred_calls):
            call.fail(error)
            if not call.unwaited and call.wake.locked():
                call.wake.release()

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
        self._blocked_calls.add(call, task, self.clock())
        if self._blocked_calls.check not in self.periodic_tasks:
            self.periodic_tasks.append(self._blocked_calls.check)

    def _foreign_target(self, call: PendingCall) -> Target | None:
        """Returns the call's first object that is in another group, if any. No object is attached then."""
        for target in (call.target, *call.others):
            if target.group != self.settings.key:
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

    def _close(self) -> None:
        self.thread.stopped = True
        session = self.session
        if session is None:
            return
        if not session.over:
            session.close()
        session.submit_deferred()

    def close_at_end(self, sent: _thread.LockType) -> None:
        """Tells the group to end the session with the connection, and then releases `sent`."""
        session = self.session
        if session is not None and not session.over:
            session.close_at_end()
            link = self.dialer.link
            if link is not None:
                link.flush_last()
        sent.release()

    # --- one iteration of the loop ---

    def adopt_links(self) -> None:
        """Lets a new service thread read from the connections, in place of the one that has paused for a fork."""
        reconnect = self.dialer.reconnect
        for link in filter(None, (self.dialer.current, reconnect.link if reconnect else None)):
            link.role.adopt()

    def run_once(self, most_s: float = NEVER) -> None:
        """Does all that is due, then sleeps until input or the next deadline, `most_s` at most, and handles input."""
        self.thread.in_iteration = True
        try:
            self._run_once(most_s)
        finally:
            self.thread.in_iteration = False

    def lose_session(self, why: str) -> None:
        """Ends the session as lost, and tells the group, the waiting callers and the user."""
        if self.session is not None and not self.session.over:
            self.session.lose(why)
            self.do_due_work(self.clock())

    def run_once_safely(self) -> None:
        """Runs one iteration, also of the inner clients. No error may escape: all callers depend on this thread."""
        try:
            self.run_once()
            inner = self.inner
            while inner is not None:
                if not inner.thread.in_iteration:
                    inner.run_once(most_s=0.0)
                inner = inner.inner
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a finalizer, too
            self._errors.recover(error, self.session)
            self.stalls.expected_at = NEVER  # the sleep in `recover` must not count as a stall
            self.wake_callers()

    def _now(self) -> float:
        """Reads the clock in an iteration, and notices if the thread has stalled since the last reading."""
        now = self.clock()
        stalls = self.stalls
        if now - stalls.expected_at >= STALL_S and self.thread.threaded:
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
        if self.thread.stopped:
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
        reconnect = self.dialer.reconnect
        if reconnect is not None and reconnect.link is not None:
            poll.register(reconnect.link, _events(reconnect.link, reads=True))
        return poll

    def do_due_work(self, now: float) -> ClientSession | None:
        """Does all work of an iteration except polling. Returns the session that it worked on."""
        self._run_requests(now)
        session = self.session
        news_before = len(self._news)
        self.dialer.catch_up(session, self.clock)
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
        """Returns whether a lost session must be replaced at once, without waiting for the next call.

        A new session is needed to send the deferred calls, to release the old one's signals, or to keep unnamed objects
        alive.

        Servers finish the runs of a process that has no session. The embedded group sees that the process is alive.
        """
        if self.closing:
            return False
        if session.deferred_calls:
            return True
        if session.is_leaving:
            return False
        if session.unreceived_signals():
            return True
        return bool(session.notes.runs_joined) and not self.settings.embedded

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
        reconnect = self.dialer.reconnect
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
                if reconnect is not None and reconnect.link is not None and descriptor == reconnect.link.fileno():
                    only_replies = False
                    reconnect.serve(events)
                    continue
                if not self.dialer.serve(session, events, self._now):
                    only_replies = False
                if self._news and link is not None and session is not None and self.thread.threaded:
                    # This thread has read answers for callers, who may now read their own again.
                    self._reader.leave_role_if_due(link, session, self._news[-1], now)
                    if not link.role.with_service:  # callers read from now on, so `poll` is outdated
                        only_replies = False

            self.wake_callers()
            # Without a thread this runs in a caller, which has to check its own call after each poll.
            if now >= due or not self.thread.threaded or self._requests:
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
        """Returns when to stop polling: at the earliest deadline, or at once if work is waiting."""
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
        """Returns when the service of an inner client needs the thread again."""
        session = self.session
        expects_input = session is not None and session.runs(now) and not session.is_answered
        if expects_input or self.dialer.reconnect is not None:
            most_s = 0.0
        else:
            most_s = self.settings.lease / INNER_ITERATIONS_PER_LEASE
        return max(now + INNER_POLL_S, self._next_deadline(session, now, most_s))

    def _flush(self, session: ClientSession | None) -> None:
        """Writes the session's frames to the socket, and wakes the callers whose calls are completed or parked."""
        self.dialer.flush(self.clock)
        self.wake_callers()
        if self._open_waiters and session is not None and session.id:
            while self._open_waiters:
                self._open_waiters.popleft().release()

    def wake_callers(self) -> None:
        """Wakes the callers whose calls are completed or parked, and reports the errors of unwaited calls."""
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
            namespace=self.settings.namespace,
            label=self._label,
            ttl_ms=int(self.settings.lease * 1000),
            news=self._news,
            former=session or self._predecessor,
            doubt_s=self.doubt_s,
            note=self.note,
            group=self.settings.key,
        )
        return self.session

    def _open_marks(self, nonce: bytes) -> Marker | None:
        self._close_marks()  # the previous session has ended by now
        file, self._marks_descriptor = map_marks(nonce)
        return None if file is None else Marker(file, self.clock)

    def _close_marks(self) -> None:
        if self._marks_descriptor is not None:
            self._marks_descriptor.close()

    def _close_descriptors(self, *, forked: bool = False) -> None:
        """Closes the connections and the session's marks. `forked` says that the parent still uses them."""
        self.dialer.close(forked=forked)
        self._close_marks()

    def _start_read_cache(self, link: Link, session: ClientSession, path: bytes, token: int) -> None:
        if (counts := map_counts(path, token)) is not None:
            self.read_cache = ReadCache(counts, link, session, self.clock, self.is_behind)
