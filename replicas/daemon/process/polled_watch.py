# SPDX-License-Identifier: Apache-2.0
"""Detects the end of a client's process outside Linux, by looking for it several times after its connection has ended.

A process that cannot be inspected, or whose pid is in use again, counts as alive. Then its session's lease decides.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from dthreading._system.portable_processes import start_time

__all__ = ["PolledWatch"]

PAUSES_S: Final = (0.005, 0.01, 0.02, 0.05, 0.1, *[0.25] * 20)
"""The pauses between the checks. A dying process closes its sockets first, and a large one takes seconds to go."""


class PolledWatch:
    """The portable counterpart of `ProcessWatch`. `died` is called with the session whose process has ended."""

    def __init__(self, loop: asyncio.AbstractEventLoop, died: Callable[[int], None]) -> None:
        self._loop = loop
        self._died = died
        self._pids: dict[int, int] = {}

    def watch(self, processes: Mapping[int, int]) -> None:
        """Takes the pid to watch for each session; 0 ends the watch."""
        for session, pid in processes.items():
            if not pid:
                self._pids.pop(session, None)
            elif session not in self._pids:
                self._pids[session] = pid
                # No `disconnected` follows if the connection has ended already, perhaps before this replica started.
                self._check_later(session, checks_done=0)

    def disconnected(self, session: int | None) -> None:
        """Starts to check the process of a session whose connection has ended. None: the connection had no session."""
        if session is not None:
            self._check_later(session, checks_done=0)

    def close(self) -> None:
        self._pids.clear()

    def _check_later(self, session: int, checks_done: int) -> None:
        if session in self._pids and checks_done < len(PAUSES_S):
            self._loop.call_later(PAUSES_S[checks_done], self._check, session, checks_done + 1)

    def _check(self, session: int, checks_done: int) -> None:
        if session in self._pids and not start_time(self._pids[session]):  # only a dead process has no start time
            del self._pids[session]
            self._died(session)
        self._check_later(session, checks_done)
