# SPDX-License-Identifier: Apache-2.0
"""Preempts a simulated thread inside the client's code, or interrupts it there with Ctrl-C."""

import contextlib
import random
import sys
from collections.abc import Iterator
from types import FrameType, ModuleType
from typing import Any, Final

from dthreading._client.holds import (
    caller_holds,
    fencing,
    forks,
    grants,
    interrupts,
    lock_holds,
    losses,
    records,
    releases,
    thread_grants,
)
from dthreading._client.locks import kept
from dthreading._client.locks import shared as locks_shared
from dthreading._client.queues import calls as queues_calls
from dthreading._client.queues import gets
from dthreading._client.queues import shared as queues_shared
from dthreading._client.semaphores import calls
from dthreading._client.semaphores import shared as semaphores_shared
from dthreading._client.transport import client
from tests.faults.mutants.import_hook import MUTANT_MARK
from tests.faults.sim.clients.processes import Process

__all__ = ["Preempter"]


def _files(*modules: ModuleType) -> frozenset[str | None]:
    return frozenset(module.__file__ for module in modules)


STOPPED_IN: Final = _files(kept, forks, lock_holds, interrupts, locks_shared, semaphores_shared)
"""Here a thread is preempted or interrupted between any two lines."""

INTERRUPTED_IN: Final = _files(
    caller_holds, calls, client, fencing, gets, grants, losses, queues_calls, queues_shared, records, releases,
    semaphores_shared, thread_grants,
)  # fmt: skip
"""Here it is interrupted where CPython runs a signal handler: when a function begins, and after a call of C code.

These modules rely on that, and hold real locks under which no simulated thread may be suspended.
"""

PLACES_MAX: Final = 200
"""An interrupt comes at one of so many first places, which is about as many as a `with` block has."""


def _file_of(frame: FrameType) -> str:
    return frame.f_code.co_filename.partition(MUTANT_MARK)[0]


def _gives_back_permits(frame: FrameType) -> bool:
    """Whether the frame is in the `with` statement of a `ReleaseGuard`, which an exception between lines could skip."""
    name = frame.f_code.co_qualname
    return name == "SemaphoreProxy._release_permits" or (name == "SemaphoreProxy.release" and "parts" in frame.f_locals)


class Preempter:
    """Preempts or interrupts one thread."""

    def __init__(self, process: Process, rng: random.Random) -> None:
        self._process, self._rng = process, rng
        self._places_to_strike = -1
        self.has_struck = False

    @contextlib.contextmanager
    def watching(self, *, strikes: bool) -> Iterator[None]:
        """Trace the body. If `strikes`, raise KeyboardInterrupt in it at most once, and suppress that at its end."""
        self._places_to_strike = self._rng.randint(1, PLACES_MAX) if strikes else -1
        tracer, profiler = sys.gettrace(), sys.getprofile()
        sys.settrace(self._call)
        if strikes:
            sys.setprofile(self._call_or_c_return)
        try:
            yield
        except KeyboardInterrupt:
            self.has_struck = True
            self._process.saw("program: interrupted")
        finally:
            sys.setprofile(profiler)
            sys.settrace(tracer)

    @staticmethod
    def may_strike() -> bool:
        """Return whether a KeyboardInterrupt is still pending for the calling thread."""
        stops = getattr(sys.gettrace(), "__self__", None)
        return isinstance(stops, Preempter) and stops._places_to_strike > 0

    def _pass_place(self) -> None:
        self._places_to_strike -= 1
        if not self._places_to_strike:
            raise KeyboardInterrupt

    def _call_or_c_return(self, frame: FrameType, event: str, _argument: object) -> None:
        if event in {"call", "c_return"} and self._process.alive and _file_of(frame) in INTERRUPTED_IN:
            self._pass_place()

    def _call(self, frame: FrameType, *_: object) -> Any:
        return self._line if _file_of(frame) in STOPPED_IN else None

    def _line(self, frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line" and self._process.alive:
            if not _gives_back_permits(frame):
                self._pass_place()
            if self._rng.random() < 0.04:
                self._process.sleep(self._rng.choice((0.0, 0.0002, 0.002, 0.01)))
        return self._line
