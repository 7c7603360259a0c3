# SPDX-License-Identifier: Apache-2.0
"""Where a group within the process runs the methods of users' classes: in the thread that applies, by its clock."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

__all__ = ["Hosting"]


class Hosting:
    """A leader's part and its hosts, without processes.

    Args:
        machine: the group's state.
        clock: as `time.time`.
        apply: makes a command the next entry.

    """

    def __init__(self, machine: Any, clock: Callable[[], float], apply: Callable[[bytes], None]) -> None:
        from replicas.replica.executor import Executor  # noqa: PLC0415 - a client never imports replicas by itself

        self._clock, self._apply = clock, apply
        self._proposed: deque[bytes] = deque()
        self._hosts: dict[int, Any] = {}
        self._running = Executor(self._proposed.append, self._tell, lambda *_: None)
        self._running.reign(machine)

    @property
    def pause_s(self) -> float | None:
        """How long it is until something is due."""
        due_ms = self._running.alarms.next_ms
        return None if due_ms is None else min(max(0.001, due_ms / 1000 - self._clock()), 3600)

    def applied(self, effects: Any) -> None:
        """Takes the effects of an entry that was applied."""
        self._running.applied(effects)

    def go_on(self) -> None:
        """Does all that there is to do."""
        self._running.now_ms = int(self._clock() * 1000)
        self._running.tick()
        while self._proposed or (busy := [number for number, host in self._hosts.items() if host.due]):
            if self._proposed:
                self._apply(self._proposed.popleft())
            else:
                self._running.host_said(busy[0], self._hosts[busy[0]].take())

    def _tell(self, number: int, message: tuple[Any, ...] | None) -> None:
        if message is None:
            del self._hosts[number]
        elif message[0] is None:
            from replicas.classes.host import Host  # noqa: PLC0415 - as above
            from replicas.classes.library import Clock  # noqa: PLC0415

            self._hosts[number] = Host(Clock(self._clock), lambda *_: None)
        else:
            self._hosts[number].step(message)
