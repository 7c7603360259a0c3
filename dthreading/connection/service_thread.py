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
"""How long a caller sleeps that another one serves, before it looks whether that one has gone."""

LAST_CALLS_S: Final = 10.0
"""What all calls together may take when only one thread is left: a group that is away, or a lock that one of the others
holds, must not keep the process for ever."""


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
        """The thread that serves; 0: none yet, or no more. (The system gives numbers of ended threads out again.)"""
        self.starting: list[threading.Thread] = []
        """Threads on their way to their first line: the collector may run finalizers there before it."""
        self.turning = False
        """Whether that thread is inside `turn`, so that nothing that runs there now may enter it."""
        self.aside: Callable[[], None] | None = None
        """Called once a turn, where another service shares this thread (see `Client`)."""
        self._lease = lease
        self.ended = _thread.allocate_lock()
        self.ended.acquire()
        self.started = False
        """Whether there is, or was, a thread that serves."""
        self._serving = _thread.allocate_lock()
        """Whose `serve` it is, where there are several callers."""
        self._served_until = NEVER
        self.claim = _thread.allocate_lock()
        """Whoever takes it serves."""

    def turn(self, most_s: float = NEVER) -> None:
        """Does all that is to be done now, then sleeps until something comes or is due, and takes in what came.

        Args:
            most_s: how long to sleep at most.

        """
        raise NotImplementedError

    def stumbled(self, error: BaseException) -> None:
        """A turn has ended with `error`, which nobody foresaw. Returns when it is time for the next."""
        raise NotImplementedError

    def start(self) -> None:
        """Starts the thread unless it runs already. Interrupted, or by two callers at once, it may start two: the first
        to come serves, and the other ends.
        """
        if self.started or not self.threaded:
            return
        check_threads()
        thread = Thread(target=self._run, name="dthreading-client", daemon=True)
        self.starting.append(thread)
        try:
            thread.start()
            self.started = thread.ident is not None  # else a test has replaced what starts threads, for now
        except RuntimeError:
            if threading.main_thread().is_alive():
                raise
            self.threaded = False  # The interpreter ends, and starts no more threads.
        finally:
            if thread.ident is None:
                self._started(thread)

    def take_over(self) -> None:
        """The interpreter ends, and the calling thread is the last: the one that served has stopped somewhere for ever.
        What a program writes last may have a lock of ours around it.
        """
        if self.threaded:
            self.threaded = self.turning = False
            self.ident = 0
            self.starting.clear()
            self._served_until = monotonic() + min(self._lease, LAST_CALLS_S)

    def serve(self, call: PendingCall, most_s: float) -> None:
        """For a caller whom no thread serves: until there is news, perhaps of `call`, or for `most_s` seconds.

        Raises:
            GroupUnreachable: the interpreter ends, and does not wait any longer.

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
        """Whether the calling thread is the one that serves, or about to be."""
        me = _thread.get_ident()
        return me == self.ident or (bool(self.starting) and me in [thread.ident for thread in self.starting])

    def _started(self, thread: threading.Thread) -> None:
        """Or it never will. Both sides say so where Ctrl-C strikes the one that has just started the other."""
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
        """Whatever goes wrong in a turn, there will be a next one: nobody else would serve."""
        try:
            self.turn()
            if self.aside is not None:
                self.aside()
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a finalizer, too
            self.stumbled(error)
