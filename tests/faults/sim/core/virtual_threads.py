# SPDX-License-Identifier: Apache-2.0
"""Real threads in virtual time: each runs only while the kernel waits for it, so a seed reproduces everything."""

import _thread
import threading
from collections.abc import Callable

lazy from dthreading._client.session.calls import PendingCall

__all__ = ["Gone", "VirtualThread"]


class Gone(BaseException):
    """The thread's process has ended. No program may catch this, just as none survives `kill -9`."""


class VirtualThread:
    """A real thread that runs in virtual time.

    Args:
        run: the thread's function. Its exceptions are re-raised in the thread that resumed it.

    """

    def __init__(self, run: Callable[[], object]) -> None:
        self.over = False
        self.turn = 0
        """How often it has run, which is used to ignore wake-ups meant for an earlier sleep."""
        self.awaits: _thread.LockType | None = None
        """A lock whose release resumes the thread."""
        self.asked: list[PendingCall] = []
        """Each attempt at the call that it is in."""
        self._run = run
        self._ends = False
        self._failure: BaseException | None = None
        self._its_turn, self._ours = threading.Lock(), threading.Lock()
        self._its_turn.acquire()
        self._ours.acquire()
        self._thread: threading.Thread | None = None

    def go_on(self) -> None:
        """Run the thread until it blocks or ends. Called by the kernel."""
        self.turn += 1
        self.awaits = None
        if self._thread is None:
            self._thread = threading.Thread(target=self._main, name="simulated", daemon=True)
            self._thread.start()
        else:
            self._its_turn.release()
        self._ours.acquire()
        if self._failure is not None:
            raise self._failure

    def yield_to_threads(self) -> None:
        """Return control to the kernel until the next `go_on`. Called by the thread itself.

        Raises:
            Gone: the thread is being ended instead.

        """
        if not self._ends:
            self._ours.release()
            self._its_turn.acquire()
        if self._ends:
            raise Gone

    def end(self) -> None:
        """End the thread wherever it is blocked, even if it catches exceptions. Called by the kernel."""
        self._ends = True
        if self._thread is None:
            self.over = True
        elif not self.over:
            self.go_on()
        if self._thread is not None:
            self._thread.join()

    def _main(self) -> None:
        try:
            self._run()
        except Gone:
            pass
        except BaseException as error:  # re-raised in the simulation's thread, which then fails
            self._failure = error
        finally:
            self.over = True
            self._ours.release()
