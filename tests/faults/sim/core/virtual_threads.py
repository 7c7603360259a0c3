# SPDX-License-Identifier: Apache-2.0
"""Real threads in virtual time: each runs only while the kernel waits for it, so a seed reproduces everything."""

from __future__ import annotations

import _thread
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall

__all__ = ["Gone", "Strand"]


class Gone(BaseException):
    """The process of this thread has ended. No program catches that, as none outlives `kill -9`."""


class Strand:
    """One such thread.

    Args:
        run: what it does. What that raises is raised where the thread was let run.

    """

    def __init__(self, run: Callable[[], object]) -> None:
        self.over = False
        self.turn = 0
        """How often it has run, so that whoever wants to wake it from an earlier sleep comes too late."""
        self.awaits: _thread.LockType | None = None
        """It goes on once somebody has released this."""
        self.asked: list[PendingCall] = []
        """The call that it is in, each time that it was asked."""
        self._run = run
        self._ends = False
        self._failure: BaseException | None = None
        self._its_turn, self._ours = threading.Lock(), threading.Lock()
        self._its_turn.acquire()
        self._ours.acquire()
        self._thread: threading.Thread | None = None

    def go_on(self) -> None:
        """For the kernel: returns when the thread waits for something, or is over."""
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
        """For the thread itself: the kernel goes on until it says `go_on` again.

        Raises:
            Gone: it never will.

        """
        if not self._ends:
            self._ours.release()
            self._its_turn.acquire()
        if self._ends:
            raise Gone

    def end(self) -> None:
        """For the kernel: the thread ends where it stands, whatever it does about that."""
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
        except BaseException as error:  # it fails the simulation, in the thread that runs that
            self._failure = error
        finally:
            self.over = True
            self._ours.release()
