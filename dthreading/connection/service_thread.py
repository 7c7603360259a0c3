# SPDX-License-Identifier: Apache-2.0
"""Who serves a client: takes its turns, one after the other, for as long as there may be something to do.

A thread of its own, as a rule. Where the interpreter ends and starts no more threads, or has stopped all but one, the
callers serve themselves; and so does whoever makes a call inside the service thread (see `client`).
"""

from __future__ import annotations

import _thread
import contextlib
import threading
from typing import TYPE_CHECKING, Final

from dthreading.connection import notifier
from dthreading.connection.os_calls import Thread, check_threads, monotonic
from dthreading.errors import GroupUnreachable

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.session import PendingCall

__all__ = ["NEVER", "Served"]

NEVER: Final = float("inf")

OTHERS_TURN_S: Final = 0.05
"""How long a caller sleeps while another caller serves, before it checks whether that one has left."""

LAST_CALLS_S: Final = 10.0
"""The total time for calls once only one thread is left at shutdown. An unreachable group, or a lock that a stopped
thread holds, must not keep the process alive for ever.
"""


class Served:
    """What has turns to be taken.

    Args:
        lease: in seconds; what waits for nothing is given up after it.
        threaded: False: whoever makes calls serves them.

    """

    def __init__(self, lease: float, *, threaded: bool) -> None:
        self.stopped = False
        """There are no more turns."""
        self.threaded = threaded
        self.ident = 0
        """The thread that serves; 0: none yet, or none any more, since the system reuses idents."""
        self.starting: list[threading.Thread] = []
        """Threads that have not reached `_run` yet. The garbage collector may already run finalizers in them."""
        self.turning = False
        """Whether that thread is inside `turn`, which is not reentrant."""
        self.aside: Callable[[], None] | None = None
        """Called once a turn if an inner client shares this thread: see `Client._stand_in`."""
        self._lease = lease
        self.ended = _thread.allocate_lock()
        self.ended.acquire()
        self.started = False
        """Whether the thread was started."""
        self._serving = _thread.allocate_lock()
        """Held by the caller that is in `serve`."""
        self._served_until = NEVER
        self.claim = _thread.allocate_lock()
        """Taken by the one thread that serves, or by `stop` if none does."""

    def turn(self, most_s: float = NEVER) -> None:
        """Does all that is due, then sleeps until input or the next deadline, `most_s` at most, and handles the input.

        Args:
            most_s: how long to sleep at most.

        """
        raise NotImplementedError

    def stumbled(self, error: BaseException) -> None:
        """A turn has ended with `error`, which nobody foresaw. Returns when it is time for the next."""
        raise NotImplementedError

    def start(self) -> None:
        """Starts the thread unless it is running. An interrupt or two callers may start two: the second exits
        at once.
        """
        if self.started or not self.threaded:
            return
        check_threads()
        thread = Thread(target=self._run, name="dthreading-client", daemon=True)
        self.starting.append(thread)
        try:
            thread.start()
            self.started = thread.ident is not None  # else a test has patched `Thread.start` for now
        except RuntimeError:
            if threading.main_thread().is_alive():
                raise
            self.threaded = False  # interpreter shutdown: no more threads can be started
        finally:
            if thread.ident is None:
                self._started(thread)

    def take_over(self) -> None:
        """Lets callers serve themselves, because the interpreter is finalizing and has frozen the service thread. A
        program's last output may still take one of our locks.
        """
        if self.threaded:
            self.threaded = self.turning = False
            self.ident = 0
            self.starting.clear()
            self._served_until = monotonic() + min(self._lease, LAST_CALLS_S)

    def serve(self, call: PendingCall, most_s: float) -> None:
        """Takes one turn in the caller's thread, of `most_s` seconds at most (-1: no limit).

        Raises:
            GroupUnreachable: the interpreter is shutting down, and its time for calls is used up.

        """
        left = self._served_until - monotonic()
        if left <= 0:
            raise GroupUnreachable(f"{call.operation} of {call.target}: the interpreter is shutting down")
        if not self._serving.acquire(blocking=False):
            call.wake.acquire(True, OTHERS_TURN_S)
            return
        former, self.ident = self.ident, _thread.get_ident()
        try:
            self.turn(min(most_s, left) if most_s >= 0 else left)
        finally:
            self.ident = former
            self._serving.release()

    def is_served_here(self) -> bool:
        """Whether the calling thread is the service thread, or about to be."""
        me = _thread.get_ident()
        return me == self.ident or (bool(self.starting) and me in [thread.ident for thread in self.starting])

    def _started(self, thread: threading.Thread) -> None:
        """Removes it from `starting`. Both threads do so if the starter is interrupted just after the start."""
        with contextlib.suppress(ValueError):
            self.starting.remove(thread)

    def _run(self) -> None:
        self._started(threading.current_thread())
        if not self.claim.acquire(blocking=False):
            return
        self.ident = _thread.get_ident()
        try:
            with notifier.by_another():
                while not self.stopped:
                    self._turn_safely()
        finally:
            self.ident = 0
            self.ended.release()

    def _turn_safely(self) -> None:
        """No error may end the thread: nothing else would serve the callers."""
        try:
            self.turn()
            if self.aside is not None:
                self.aside()
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a finalizer, too
            self.stumbled(error)
