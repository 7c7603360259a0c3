# SPDX-License-Identifier: Apache-2.0
"""Imitates `select.poll` where there is none. Get a poll object from `os_calls.poll`, which prefers the system's."""

from dthreading._system.platforms import POLLIN, POLLNVAL, POLLOUT

TYPE_CHECKING = False  # `typing` is slow to import, and `import dthreading` may load this module
if TYPE_CHECKING:
    from collections.abc import Callable

    from _typeshed import FileDescriptorLike


class Poller:
    """`select.poll` on top of the given `select.select`: Windows has no poll, and eventlet removes it."""

    def __init__(self, select: Callable[..., tuple[list[int], list[int], list[int]]]) -> None:
        self._select = select
        self._events_by_file: dict[int, int] = {}

    def register(self, file: FileDescriptorLike, events: int) -> None:
        if not isinstance(file, int):
            file = file.fileno()
        self._events_by_file[file] = events

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        reading = [file for file, events in self._events_by_file.items() if events & POLLIN]
        writing = [file for file, events in self._events_by_file.items() if events & POLLOUT]
        timeout_s = None if timeout_ms is None else timeout_ms / 1000
        try:
            # Windows reports a failed connect in the third list.
            readable, writable, failed = self._select(reading, writing, writing, timeout_s)
        except OSError, ValueError:  # a descriptor was closed, which its user will find out
            return [(file, POLLNVAL) for file in self._events_by_file]
        ready = dict.fromkeys(readable, POLLIN)
        for file in (*writable, *failed):
            ready[file] = ready.get(file, 0) | POLLOUT
        return list(ready.items())
