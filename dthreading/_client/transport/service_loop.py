# SPDX-License-Identifier: Apache-2.0
"""The client's background thread and its loop, which reconnects, renews the lease and reads replies.

**The loop.** An iteration has two parts. `do_due_work` runs the callers' requests, then the timers of the session and
the dialer, and then writes the frames that those have made. `_poll` sleeps until the next deadline, and handles input.
So new work with a deadline must also be listed in `_next_deadline`, or it waits for the next keepalive. An idle client
wakes only for keepalives, and once a second to check on a replica on another machine. Nothing in the loop may block, or
the process would lose its lease. The decisions themselves are in `session`, `dialer` and `reader`.

Other threads reach the loop through containers with atomic operations, and a wake-up (`Waker`). `service` has their
requests. The loop wakes a caller by releasing the lock on which that caller sleeps.

**Who runs it.** Normally a daemon thread does, the *service thread*, which the first request starts. At interpreter
shutdown no thread can be started, or all but one are frozen. Callers then run the iterations themselves (`serve`). They
also do so for an *inner client*, which makes the calls that begin inside the service thread (see
`Client._inner_client`). It has no thread of its own, so between those calls this loop runs its iterations too.

**Forks.** Forking a process with several threads is unsafe, so the thread may *pause* for a fork: it ends after its
current iteration, and a new thread continues the same loop (see `process.fork_pause`). Suppose that a finalizer makes
a call between those two moments. It must not wait for the thread that is about to end. So the service counts as not
started as soon as the pause begins, and that call starts the next thread. The invariant is that only one thread is in
the loop: the next one waits at `_in_loop` until the former has left.

**Delays.** A lease is *in doubt* if it has run out while this process did not run, and the group has yet to say whether
the session has survived. The thread is *starved* while other threads keep the GIL from it for long: see `Stalls`.
"""

import _thread
import contextlib
import gc
import socket
import threading
import weakref
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final, cast
lazy from collections.abc import Iterator

from dthreading._client.discovery.embedded import map_marks, present_nonce
from dthreading._client.discovery.endpoints import Finder
from dthreading._client.process import identity
from dthreading._client.process import logger as process_logger
from dthreading._client.process.fork_pause import EndlessThread
from dthreading._client.process.logger import call_and_report, logger
from dthreading._client.session.calls import PendingCall, give_up
from dthreading._client.session.core import ClientSession
from dthreading._client.session.replies import Marker
from dthreading._client.transport import reader
from dthreading._client.transport.dialer import Dialer
from dthreading._client.transport.link import Link
from dthreading._client.transport.read_cache import ReadCache, map_counts
from dthreading._client.transport.session_events import LossHandler, Reporter, SilenceLog
from dthreading._system import unpatched
from dthreading._system.descriptors import Pipe
from dthreading._system.modules.installation import TOO_LATE, is_too_late_to_import
from dthreading._system.os_calls import NEVER, BlockedByPatch, check_threads, monotonic, sleep, urandom
from dthreading._system.os_calls import poll as new_poll
from dthreading._system.platforms import IS_POSIX, POLLIN, POLLOUT
from dthreading._system.session_processes import fresh_nonce
from dthreading._system.signal_masks import block_signals, programs_signals
from dthreading.errors import DThreadingError, GroupUnreachable
lazy from dthreading._client.session.calls import Target
lazy from dthreading._client.settings.config import Settings
lazy from dthreading._system.descriptors import Descriptor
lazy from dthreading._system.poller import Poller
lazy from dthreading.wire.messages import Note

# --- Noticing that the thread is starved

STALL_S: Final = 0.1
"""The shortest delay that counts. Shorter ones fit into all timeouts, even if every step has one."""

IO_STALLS_MAX: Final = 4
"""How many stalls a thread may have within one read or write."""

CONNECT_STALLS_MAX: Final = 60
"""How many stalls it may take to start the thread, connect, open a session and get one answer."""

LISTEN_EXTENSIONS_MAX: Final = 2
"""By how many periods the listening after a stall can be extended. Without a limit, a replica that completes handshakes
but cannot serve would extend it for ever.
"""


class Stalls:
    """Detects that the service thread is starved, so that its own delays are not blamed on the group.

    The thread releases the GIL in each system call. While another thread runs C calls that keep the GIL, every step of
    a handshake or a renewal therefore takes as long as one of those calls. Such a delay is a *stall*. The thread counts
    as starved from a stall until it has *listened*, that is, polled the connection for a while without a stall, and has
    received nothing. Only then is the silence the group's fault.

    Any thread may read the attributes.

    `ServiceLoop` sets `expected_at` and `is_excused` directly, since it updates them in its polling loop.

    Args:
        listen_s: how long the thread has to listen without a stall before silence is the group's fault.

    """

    def __init__(self, listen_s: float) -> None:
        self.longest_s = 0.0
        """The longest stall since the thread became starved; 0 if it is not starved."""
        self.connect_s = 0.0
        """How much longer than usual a first call may take. It is stored, since every call with a deadline reads it."""
        self.expected_at = NEVER
        """When the thread should next run. A reading of the clock that is `STALL_S` later shows a stall."""
        self.listen_until = NEVER
        """When the starvation ends, if the group stays silent until then."""
        self.is_excused = False
        """Whether the thread is starved, and at its last poll the group had answered or owed no answer."""
        self._listen_s = listen_s
        self._stalled_at = 0.0

    @property
    def io_s(self) -> float:
        """How much longer than usual a read or write may take."""
        return IO_STALLS_MAX * self.longest_s

    def is_overdue(self, now: float) -> bool:
        """Returns whether the thread is in a stall right now."""
        return now - self.expected_at >= STALL_S

    def record_stall(self, now: float) -> float:
        """Notes that the thread runs only now, later than expected. Returns the delay."""
        delay = now - self.expected_at
        self.longest_s = max(self.longest_s, delay)
        self.connect_s = CONNECT_STALLS_MAX * self.longest_s
        self._stalled_at = now
        self.restart_listening(now)
        return delay

    def restart_listening(self, now: float) -> None:
        """Restarts the period of listening, within the limit of `LISTEN_EXTENSIONS_MAX`."""
        latest_start = self._stalled_at + LISTEN_EXTENSIONS_MAX * self._listen_s
        self.listen_until = min(now, latest_start) + self._listen_s

    def record_silence(self, now: float) -> None:
        """Notes a poll without input from the group. After the period of listening, this ends the starvation."""
        if now >= self.listen_until:
            self.longest_s = 0.0
            self.connect_s = 0.0
            self.listen_until = NEVER
            self.is_excused = False


# --- Limits for callers that run the loop themselves

SHUTTING_DOWN: Final = "the interpreter is shutting down"
"""Why a call cannot be awaited once no thread can be started, which is so even in an `atexit` function."""

OWN_CALL_POLL_S: Final = 0.005
"""How often the service thread checks a call that a finalizer makes in it. Its iterations do not end at a reply."""

SERVE_RETRY_S: Final = 0.05
"""How long a caller sleeps while another caller serves, before it checks whether that one has left."""

LAST_CALLS_S: Final = 10.0
"""The total time for calls once only one thread is left at shutdown. An unreachable group, or a lock that a stopped
thread holds, must not keep the process alive for ever.
"""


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


# --- Waking the thread from its poll

_DRAIN_BYTES: Final = 4096


class SocketPair:
    """Replaces `Pipe` on Windows, where only sockets can be polled.

    As there, `write` and `drain` return False if the program has closed the descriptors.
    """

    def __init__(self) -> None:
        self._reading, self._writing = socket.socketpair()
        self._reading.setblocking(False)
        self._writing.setblocking(False)
        with contextlib.suppress(OSError):  # it is TCP on Windows, which holds small writes back
            self._writing.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def fileno(self) -> int:
        return self._reading.fileno()

    def write(self) -> bool:
        try:
            self._writing.send(b"!")
        except OSError as error:
            return isinstance(error, BlockingIOError)  # a full buffer wakes the reader anyway
        return True

    def drain(self) -> bool:
        try:
            return bool(self._reading.recv(_DRAIN_BYTES))
        except OSError as error:
            return isinstance(error, BlockingIOError)

    def close(self) -> None:
        self._reading.close()
        self._writing.close()


class Waker:
    """Interrupts the service thread's poll through a pipe. Any thread may call `wake`, and only that thread the rest.

    The program may close the pipe's descriptors, for example when it becomes a daemon. `begin` then makes a new pipe.
    """

    def __init__(self) -> None:
        self._woken = False
        """Whether a wake-up was written in this iteration of the service thread's loop."""
        self._pipe: Pipe | SocketPair | None = None
        """The pipe, or None if it has not been created yet or the program has closed it."""

    def wake(self) -> None:
        """Ends the thread's poll, or its next one. Only the first call in an iteration writes to the pipe."""
        pipe = self._pipe
        if self._woken or pipe is None:
            return
        try:
            self._woken = True
            if pipe.write():
                return
        except BaseException:
            self._woken = False  # or all later wake-ups would be skipped
            raise
        # The pipe is closed. The service thread still wakes: at once if its poll reports that, or else for its next
        # keepalive.
        self._woken = False
        self._forget_closed(pipe)

    def begin(self) -> None:
        """Starts an iteration: any `wake` from here on causes another one.

        Raises:
            GroupUnreachable: the process has no descriptor left for the pipe.

        """
        self._woken = False
        if self._pipe is None:
            try:
                pipe = Pipe() if IS_POSIX else SocketPair()
            except OSError as error:
                raise GroupUnreachable(f"the client's thread cannot begin: {error.strerror}") from None
            # Closed only once the waker is unreachable, so that every `wake` finds the pipe open.
            weakref.finalize(self, pipe.close).atexit = False
            self._pipe = pipe

    def listen(self, poll: Poller) -> None:
        """Registers the pipe with `poll`."""
        if self._pipe is not None:
            poll.register(self._pipe.fileno(), POLLIN)

    def drain_if_own(self, descriptor: int) -> bool:
        """Handles a descriptor that the poll has reported: drains it and returns True if it is the pipe."""
        pipe = self._pipe
        if pipe is None or descriptor != pipe.fileno():
            return False
        if not pipe.drain():
            self._forget_closed(pipe)
        return True

    def _forget_closed(self, pipe: Pipe | SocketPair) -> None:
        """Forgets a pipe that was found closed, unless `begin` has replaced it already."""
        if self._pipe is pipe:
            self._pipe = None


# --- Objects whose last proxy is gone

# The collector calls `callback(phase, info)`. With `move_to_end` as the callback, the latest phase is the last key.
# (`info` is never empty, so it acts as `last=True`.)
# The callback has to be a C function: a KeyboardInterrupt raised in a Python callback would be discarded.
_phases: Final = OrderedDict.fromkeys(("start", "stop"))
_record_phase: Final[Any] = _phases.move_to_end  # `Any`, since `info` is not a bool
gc.callbacks.append(_record_phase)

sweeps: Final[list[Callable[[], None]]] = []
"""Hooks that drop the objects which were cached for a while. The loop calls them at least at each keepalive."""


def is_collecting() -> bool:
    """Returns whether the garbage collector is running, in any thread."""
    return list(_phases)[-1] == "start"


type _Pin = Callable[[], object] | None
"""An optional weak reference. If its referent has survived the collection, the target stays attached."""


class UnusedObjects(deque["tuple[Target, _Pin]"]):
    """The objects whose last proxy is gone and which are still to be detached, as a queue of (target, pin).

    The garbage collector runs the finalizers of a cycle in any order, and one may use a proxy a last time, or resurrect
    it. So nothing is detached until the collection is over.

    Any thread may append and take, also in a finalizer, since a deque needs no lock.
    """

    def take(self) -> Iterator[Target]:
        """Removes and yields the targets that are gone for good."""
        while self and not is_collecting():
            try:
                target, pin = self.popleft()
            except IndexError:  # another thread was faster
                return
            if pin is None or pin() is None:
                yield target

    def discard(self, target: Target, pin: _Pin) -> None:
        """Removes an entry, unless another thread was faster."""
        with contextlib.suppress(ValueError):
            self.remove((target, pin))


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


class ServiceLoop:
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
        """Whether the client is being closed, so that no new session is opened."""
        self._settings = settings
        self._label = label
        self.note: Callable[[], Note] | None = identity.note
        """Describes this process to the group (`wire.messages`). The simulator sets it to None."""
        self._doubt_s = settings.patience
        """How long a lease may be in doubt before the session counts as lost."""
        if settings.on_lost is not None:
            self._doubt_s = min(self._doubt_s, WATCHED_DOUBT_S)
        self._clock = clock
        self._init_thread(threaded=threaded)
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
        self.inner: ServiceLoop | None = None
        """The service of an inner client that shares this thread: see `Client._inner_client`."""
        self.hand_over: Callable[[], ClientSession | None] | None = None
        """Blocks the first iteration until a `runtime.ProvisionalClient` is done, and returns `_predecessor`."""
        self._predecessor: ClientSession | None = None
        """The provisional client's lost session, which the group has to end before it opens this client's first."""

    def _init_thread(self, *, threaded: bool) -> None:
        """Sets the attributes that say which thread runs the loop."""
        self.stalls = Stalls(self._doubt_s)
        self.threaded = threaded
        self.started = False
        """Whether the thread was started, and has not been told to pause since."""
        self.stopped = False
        """Whether the loop is to end."""
        self.ident = 0
        """The ident of the serving thread, or 0. It is reset when the thread exits, since the system reuses idents."""
        self.starting: list[threading.Thread] = []
        """Threads that have not reached `_run` yet. The garbage collector may already run finalizers in them."""
        self.in_iteration = False
        """Whether the serving thread is inside `run_once`, which is not reentrant."""
        self.ended = _thread.allocate_lock()
        """Released when the thread exits, unless it only pauses."""
        self.ended.acquire()
        self._serving = _thread.allocate_lock()
        """Held by the caller that is in `serve`."""
        self._served_until = NEVER
        """When callers stop serving themselves, after `take_over`."""
        self._thread_claim = _thread.allocate_lock()
        """Taken by the one thread that serves, or by `Service.stop` if none does.

        A pause replaces this lock. That tells the current thread to end, and lets another thread claim the new one.
        """
        self._in_loop = _thread.allocate_lock()
        """Held by the thread that runs the loop, so that the thread after a pause does not overlap with it."""
        self._has_paused = False
        """Whether a thread has served before, so that there may be a session even while none is running."""
        self._programs_mask: set[int] | None = None

    # --- starting, pausing and replacing the thread ---

    def start(self) -> None:
        """Starts the thread unless it is running.

        Concurrent or interrupted callers may start two threads. Only one gets `_thread_claim`, and the other exits.
        """
        if self.started or not self.threaded:
            return
        check_threads()
        claim = self._thread_claim
        thread = EndlessThread(target=self._run, args=(claim,), name="dthreading-client", daemon=True)
        thread.pause = self._pause
        thread.resume = self.start
        self.starting.append(thread)
        self.stalls.expected_at = self._clock()
        try:
            with programs_signals():  # another of our threads may make the process's first call
                thread.start()
            self.started = thread.ident is not None  # None if `Thread.start` has been mocked since the import
            if claim is not self._thread_claim:  # a fork has paused the thread already, and will need a new one
                self.started = False
        except KeyError as error:
            # After an interrupt, `Thread.start` takes the thread off its table of starting threads. That fails if the
            # thread has begun already, and the KeyError would hide the interrupt.
            if error.args != (thread,) or error.__context__ is None:
                raise
            raise error.__context__ from None
        except RuntimeError:
            if unpatched.main_thread().is_alive():
                self._after_failed_start()
                raise
            self.threaded = False  # interpreter shutdown: no more threads can be started
        finally:
            if thread.ident is None:  # it has not begun to run
                self.stalls.expected_at = NEVER
                self._remove_starting(thread)
        # Other threads wait until the main thread ends the patch.
        if self.threaded and thread.ident is None and self._is_main_thread():
            raise GroupUnreachable("the client's thread does not start: import dthreading before mocking Thread.start")

    def _pause(self) -> None:
        """Tells the thread to end after its current iteration, without ending the session."""
        self._has_paused = True
        # No call comes between these two assignments, so no signal handler sees only one of them.
        self._thread_claim, self.started = _thread.allocate_lock(), False
        self._end_iteration()

    def _after_failed_start(self) -> None:
        """Gives the session up if no thread could replace a paused one: nobody would renew its lease, or notice its
        loss.
        """
        if not self._has_paused or not self._in_loop.acquire(blocking=False):
            return
        try:
            # This thread serves for the moment, so the calls that it makes here must not try to start another.
            self.ident, self.started, self.in_iteration = _thread.get_ident(), True, True
            self._lose_session("the client's thread could not be restarted after a fork")
        finally:
            self.ident, self.started, self.in_iteration = 0, False, False
            self._in_loop.release()

    def take_over(self) -> None:
        """Lets callers run the loop themselves, because the interpreter is finalizing and has frozen the service
        thread.

        A program's last output may still take one of our locks.

        A service that had no thread before is left as it is, so `LAST_CALLS_S` does not limit its calls.
        """
        if self.threaded:
            self.threaded = False
            self.in_iteration = False
            self.ident = 0
            self.starting.clear()
            self._served_until = monotonic() + min(self._settings.lease, LAST_CALLS_S)

    def time_left_for(self, call: PendingCall) -> float:
        """Returns for how many more seconds a caller may run the loop itself.

        Raises:
            GroupUnreachable: the interpreter is shutting down, and its time for calls is used up.
            OutcomeUnknown: the same, for a change that was already sent.

        """
        left = self._served_until - monotonic()
        if left <= 0:
            give_up(call, str(call), TOO_LATE)
            raise GroupUnreachable(f"{call}: {TOO_LATE}")
        return left

    def serve(self, call: PendingCall, most_s: float) -> None:
        """Runs one iteration in the caller's thread, of `most_s` seconds at most (-1 for no limit).

        Raises as `time_left_for`.
        """
        left = self.time_left_for(call)
        if most_s >= 0:
            left = min(most_s, left)
        if self.threaded:
            left = min(OWN_CALL_POLL_S, left)
        if not self._serving.acquire(blocking=False):  # another caller serves, and may read this call's answer too
            call.wake.acquire(True, SERVE_RETRY_S)
            return
        former_ident, self.ident = self.ident, _thread.get_ident()
        try:
            self.run_once(left)
        except ImportError, TypeError:  # connecting needs modules, which an exiting interpreter may have destroyed
            if is_too_late_to_import():
                self._served_until = monotonic()
                self.time_left_for(call)  # raises an error that says whether the call may have happened
            raise
        finally:
            self.ident = former_ident
            self._serving.release()

    def is_served_here(self) -> bool:
        """Returns whether the calling thread is the service thread, or about to be."""
        ident = _thread.get_ident()
        if ident == self.ident:
            return True
        if not self.starting:  # the usual case, which needs no list
            return False
        return ident in [thread.ident for thread in self.starting]

    def _is_main_thread(self) -> bool:
        return _thread.get_ident() == unpatched.main_thread().ident

    def _remove_starting(self, thread: threading.Thread) -> None:
        with contextlib.suppress(ValueError):  # it is removed twice if `start` is interrupted
            self.starting.remove(thread)

    def _run(self, claim: _thread.LockType) -> None:
        """The body of the service thread. It runs iterations until the client stops, or a pause replaces `claim`."""
        thread = cast("EndlessThread", unpatched.current_thread())
        if not claim.acquire(blocking=False):
            self._remove_starting(thread)
            return
        with self._in_loop:
            self.ident = _thread.get_ident()  # before the removal, so that `is_served_here` stays true in between
            self._remove_starting(thread)
            try:
                self._programs_mask = block_signals(self._programs_mask)
                reconnect = self.dialer.reconnect
                for link in filter(None, (self.dialer.current, reconnect.link if reconnect else None)):
                    link.role.adopt()
                with process_logger.in_background():
                    while not self.stopped:
                        self._run_once_safely()  # at least once, or a program that forks all the time loses its lease
                        if claim is not self._thread_claim:
                            break
            finally:
                self.ident = 0
                thread.is_ending = True
                if self.stopped and self.ended.locked():
                    self.ended.release()

    def run_once(self, most_s: float = NEVER) -> None:
        """Does all that is due, then sleeps until input or the next deadline, `most_s` at most, and handles input."""
        self.in_iteration = True
        try:
            self._run_once(most_s)
        finally:
            self.in_iteration = False

    # --- any thread ---

    def has_requests(self) -> bool:
        """Returns whether the service thread has unfinished requests."""
        return bool(self._requests) or self._in_request

    def is_behind(self) -> bool:
        """Returns whether the service thread has unfinished requests, or calls that were deferred."""
        return self.has_requests() or (self.session is not None and bool(self.session.deferred_calls))

    def _request[*Ts](self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Has the service thread call `action(*arguments)`, after all earlier requests."""
        self._requests.append((action, arguments))
        self.start()
        self.wake()

    def _end_iteration(self) -> None:
        """Makes the current iteration, or else the next one, end without sleeping. Any thread may call this."""
        self._may_sleep = False
        self.wake()

    # --- one iteration ---

    def _lose_session(self, why: str) -> None:
        """Ends the session as lost, and tells the group, the waiting callers and the user."""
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
            self.stalls.expected_at = NEVER  # the sleep in `recover` must not count as a stall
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
        reconnect = self.dialer.reconnect
        if reconnect is not None and reconnect.link is not None:
            poll.register(reconnect.link, _events(reconnect.link, reads=True))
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
            most_s = self._settings.lease / INNER_ITERATIONS_PER_LEASE
        return max(now + INNER_POLL_S, self._next_deadline(session, now, most_s))

    def _flush(self, session: ClientSession | None) -> None:
        """Writes the session's frames to the socket, and wakes the callers whose calls are completed or parked."""
        self.dialer.flush(self._clock)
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
