# SPDX-License-Identifier: Apache-2.0
"""Detects the end of a process of this machine at once.

A pidfd becomes readable when its process ends. If the pid was reused before the pidfd was opened, the process that we
mean is dead already, so a readable pidfd is always right. Without pidfds the session's lease decides.

A process that calls `exec` does not end, but its connection does; then its stack address is checked.
"""

from __future__ import annotations

import os
import select
from collections.abc import Callable, Mapping
from typing import Final

from dthreading._system.processes import stack_of
from replicas.daemon.process.loop import Loop

__all__ = ["ProcessWatch"]

PIDFD_OPEN: Final = 434
"""The number of the system call, on all architectures alike."""

EXEC_S: Final = 0.05
"""How long after the end of its connection a process is checked: as a rule its next program is loaded by then."""


class ProcessWatch:
    """The sessions whose processes are watched.

    Args:
        loop: tells when a descriptor is readable.
        most: how many descriptors there are for this.
        died: called with the session whose process has ended; never from within `watch`.

    """

    def __init__(self, loop: Loop, most: int, died: Callable[[int], None]) -> None:
        self._loop = loop
        self._most = most
        self._died = died
        self._watched: dict[int, int] = {}
        """By session, the descriptor of its process."""
        self._programs: dict[int, tuple[int, int]] = {}
        """By session, the pid and stack address of its process."""

    def watch(self, processes: Mapping[int, int]) -> None:
        """Takes the pid to watch for each session; 0 ends the watch."""
        for session, process in processes.items():
            if not process:
                self._forget(session)
            elif session not in self._watched and len(self._watched) < self._most:
                self._watch(session, process)

    def disconnected(self, session: int | None) -> None:
        """The connection of that session has ended."""
        if session is not None and session in self._programs:
            self._loop.call_later(EXEC_S, self._check_exec, session)

    def _check_exec(self, session: int, waited_s: float = EXEC_S) -> None:
        process, stack = self._programs.get(session, (0, 0))
        now = stack_of(process) if stack else 0
        if stack and not now:
            self._loop.call_later(2 * waited_s, self._check_exec, session, 2 * waited_s)  # it is being loaded
        elif now != stack:
            self._forget(session)
            self._died(session)

    def close(self) -> None:
        for session in list(self._watched):
            self._forget(session)

    def _watch(self, session: int, process: int) -> None:
        try:
            descriptor = _open_pidfd(process)
        except ProcessLookupError:
            self._loop.soon(lambda: self._died(session))
        except OSError:
            pass  # an old kernel, a sandbox that forbids it, no descriptor left
        else:
            self._watched[session] = descriptor
            self._programs[session] = process, stack_of(process)
            self._loop.sockets.watch(descriptor, select.EPOLLIN, lambda _: self._ready(session))

    def _ready(self, session: int) -> None:
        # The event may be for another file that had the same descriptor a moment ago.
        probe = select.poll()
        probe.register(self._watched[session], select.POLLIN)
        if probe.poll(0):
            self._forget(session)
            self._died(session)

    def _forget(self, session: int) -> None:
        self._programs.pop(session, None)
        descriptor = self._watched.pop(session, None)
        if descriptor is not None:
            self._loop.sockets.forget(descriptor)
            os.close(descriptor)


def _open_pidfd(process: int) -> int:
    """A pidfd, which becomes readable when that process ends.

    Raises:
        ProcessLookupError: it has ended already.
        OSError: the system has none for us.

    """
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(process)
    # Portable builds of Python, such as uv's, lack `os.pidfd_open`.
    import ctypes  # noqa: PLC0415 - for them alone

    system = ctypes.CDLL(None, use_errno=True)
    descriptor = int(system.syscall(PIDFD_OPEN, process, 0))
    if descriptor < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return descriptor
