# SPDX-License-Identifier: Apache-2.0
"""Decides which thread runs the service loop: a background thread, its successor after a fork, or a caller.

Normally a daemon thread runs the loop, the *service thread*, which the first request starts. At interpreter shutdown no
thread can be started, or all but one are frozen. Callers then run the iterations themselves (`serve`). They also do so
for an *inner client*, which makes the calls that begin inside the service thread (see `Client._inner_client`).

Forking a process with several threads is unsafe, so the thread may *pause* for a fork: it ends after its current
iteration, and a new thread continues the same loop (see `process.fork_pause`). Suppose that a finalizer makes a call
between those two moments. It must not wait for the thread that is about to end. So the thread counts as not started as
soon as the pause begins, and that call starts the next one. The invariant is that only one thread is in the loop: the
next one waits at `_in_loop` until the former has left.
"""

import _thread
import contextlib
import threading
from collections.abc import Callable
from typing import Final, Protocol, cast

from dthreading._client.process import logger as process_logger
from dthreading._client.process.fork_pause import EndlessThread
from dthreading._client.session.calls import PendingCall, give_up
from dthreading._system import unpatched
from dthreading._system.modules.installation import TOO_LATE, is_too_late_to_import
from dthreading._system.os_calls import NEVER, check_threads, monotonic
from dthreading._system.signal_masks import block_signals, programs_signals
from dthreading.errors import GroupUnreachable
lazy from dthreading._client.transport.stalls import Stalls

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


def is_main_thread() -> bool:
    """Returns whether the calling thread is the main thread."""
    return _thread.get_ident() == unpatched.main_thread().ident


class ServedLoop(Protocol):
    """What a `ServiceThread` needs of its loop. `Service` documents these methods."""

    def adopt_links(self) -> None: ...
    def run_once(self, most_s: float, /) -> None: ...
    def run_once_safely(self) -> None: ...
    def end_iteration(self) -> None: ...
    def lose_session(self, why: str) -> None: ...


class ServiceThread:
    """The thread that runs one client's loop, once `start` was called.

    Args:
        loop: the loop to run.
        stalls: is told when the thread should begin to run, since its start may be delayed too.
        clock: returns seconds.
        threaded: whether to use a thread. Without one, callers run the iterations themselves.

    """

    def __init__(self, loop: ServedLoop, stalls: Stalls, clock: Callable[[], float], *, threaded: bool) -> None:
        self._loop = loop
        self._stalls = stalls
        self._clock = clock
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
        """Whether the serving thread is inside an iteration, which is not reentrant."""
        self.ended = _thread.allocate_lock()
        """Released when the thread exits, unless it only pauses."""
        self.ended.acquire()
        self._serving = _thread.allocate_lock()
        """Held by the caller that is in `serve`."""
        self._served_until = NEVER
        """When callers stop serving themselves, after `take_over`."""
        self._thread_claim = _thread.allocate_lock()
        """Taken by the one thread that serves, or by `cancel` if none does.

        A pause replaces this lock. That tells the current thread to end, and lets another thread claim the new one.
        """
        self._in_loop = _thread.allocate_lock()
        """Held by the thread that runs the loop, so that the thread after a pause does not overlap with it."""
        self._has_paused = False
        """Whether a thread has served before, so that there may be a session even while none is running."""
        self._programs_mask: set[int] | None = None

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
        self._stalls.expected_at = self._clock()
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
                self._stalls.expected_at = NEVER
                self._remove_starting(thread)
        # Other threads wait until the main thread ends the patch.
        if self.threaded and thread.ident is None and is_main_thread():
            raise GroupUnreachable("the client's thread does not start: import dthreading before mocking Thread.start")

    def _pause(self) -> None:
        """Tells the thread to end after its current iteration, without ending the session."""
        self._has_paused = True
        # No call comes between these two assignments, so no signal handler sees only one of them.
        self._thread_claim, self.started = _thread.allocate_lock(), False
        self._loop.end_iteration()

    def _after_failed_start(self) -> None:
        """Gives the session up if no thread could replace a paused one: nobody would renew its lease, or notice its
        loss.
        """
        if not self._has_paused or not self._in_loop.acquire(blocking=False):
            return
        try:
            # This thread serves for the moment, so the calls that it makes here must not try to start another.
            self.ident, self.started, self.in_iteration = _thread.get_ident(), True, True
            self._loop.lose_session("the client's thread could not be restarted after a fork")
        finally:
            self.ident, self.started, self.in_iteration = 0, False, False
            self._in_loop.release()

    def take_over(self, lease_s: float) -> None:
        """Lets callers run the loop themselves, because the finalizing interpreter has frozen the service thread.

        A program's last output may still take one of our locks.

        A service that had no thread before is left as it is, so `LAST_CALLS_S` does not limit its calls.
        """
        if self.threaded:
            self.threaded = False
            self.in_iteration = False
            self.ident = 0
            self.starting.clear()
            self._served_until = monotonic() + min(lease_s, LAST_CALLS_S)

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
            self._loop.run_once(left)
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

    def is_served_elsewhere(self) -> bool:
        """Returns whether another thread runs the service loop, so that the calling thread may wait for it."""
        return self.threaded and not self.is_served_here()

    def cancel(self) -> bool:
        """Makes sure that no thread ever serves. Returns False if it is too late, because one has begun to."""
        return not self._has_paused and self._thread_claim.acquire(blocking=False)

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
                self._loop.adopt_links()
                with process_logger.in_background():
                    while not self.stopped:
                        self._loop.run_once_safely()  # at least once, or a program that often forks loses its lease
                        if claim is not self._thread_claim:
                            break
            finally:
                self.ident = 0
                thread.is_ending = True
                if self.stopped and self.ended.locked():
                    self.ended.release()
