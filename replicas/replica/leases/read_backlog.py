# SPDX-License-Identifier: Apache-2.0
"""Reads that are put off, so that a replica makes answers no faster than their clients receive them.

A read is small, but its answer may be a copy of many megabytes. It changes nothing and may see any later state, so it
can wait while other calls go on. Reads wait in one *line* for each connection and handle, and the lines take turns.

A read is put off while its connection is full, and once an iteration has made `ANSWER_BYTES_AT_ONCE` of answers. Other
replies might keep a connection full for ever. So it counts as having room whenever the messages that it held at its
reads' last turn have been sent, even if newer ones are held by then (`daemon/sockets/clients.py`).
"""

from collections import OrderedDict, deque
from collections.abc import Iterator

from replicas.replica.leases.leader_tasks import Reading

__all__ = ["ReadBacklog", "ReadLine"]


class ReadLine:
    """The reads of one connection at one object, in order."""

    def __init__(self) -> None:
        self.waiting: deque[Reading] = deque()
        self.started: deque[Reading] = deque()
        """Those that have left `waiting`, and may still be in a worker or on their way through the log."""


class ReadBacklog:
    """The lines of all connections."""

    def __init__(self) -> None:
        self.lines: OrderedDict[int, OrderedDict[int, ReadLine]] = OrderedDict()
        """By connection and handle, in the order of their turns."""
        self.full: set[int] = set()
        """The connections that have no room for an answer."""

    def add(self, reading: Reading) -> int:
        """Puts a read off. Returns the number of reads that wait in its line."""
        lines = self.lines.setdefault(reading.connection, OrderedDict())
        handle = reading.call.handle
        if handle not in lines:
            lines[handle] = ReadLine()
        lines[handle].waiting.append(reading)
        return len(lines[handle].waiting)

    def turns(self) -> Iterator[ReadLine]:
        """Yields the lines whose connections have room. If the caller stops early, the others come first next time."""
        for connection, lines in list(self.lines.items()):
            if connection in self.full:
                continue
            self.lines.move_to_end(connection)
            for handle, line in list(lines.items()):
                lines.move_to_end(handle)
                yield line
                if not line.waiting and not line.started:
                    del lines[handle]
            if not lines:
                del self.lines[connection]

    def forget(self, connection: int) -> None:
        """Drops the reads of a connection that has ended. Its client repeats them on the next one."""
        self.lines.pop(connection, None)
        self.full.discard(connection)
