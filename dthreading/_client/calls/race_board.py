# SPDX-License-Identifier: Apache-2.0
"""The *board*: a mapped file that the programs on a test's machines share with each other, and with the nemesis.

The programs count their changes there, and read whether the fault "races" is on. They report the calls that were
overtaken in a text file beside it. A test and its programs always run on one host, even if that is reached by ssh.

Nothing locks the numbers, since any process may be stopped or killed. A lost update only moves the end of a wait.
"""

# ruff: noqa: PTH123 - a client does not import `pathlib`, which is slow

import contextlib
import mmap
import zlib
from typing import Final

__all__ = ["BOARD_BYTES", "CELLS", "Board", "cell_of"]

CELLS: Final = 4096
"""The length of a row. Objects or lines seldom share a cell, and that too only moves the end of a wait."""

ROWS: Final = 11
BOARD_BYTES: Final = ROWS * CELLS * 8


def cell_of(name: str) -> int:
    """The index of an object, or of a line of a program, in the rows of the board."""
    return zlib.crc32(name.encode(errors="replace")) % CELLS


class Board:
    """Maps the file at `path`. Times are in milliseconds of the monotonic clock.

    Raises:
        OSError: the file is missing, or not accessible to this user.
        ValueError: it is too short.

    """

    def __init__(self, path: str) -> None:
        self.reports_path = f"{path}.reports"
        with open(path, "r+b") as file:
            self._map = mmap.mmap(file.fileno(), BOARD_BYTES)
        with memoryview(self._map) as whole, whole.cast("q") as numbers:
            self._rows = [numbers[start : start + CELLS] for start in range(0, len(numbers), CELLS)]
        rows = iter(self._rows)

        # By the number of a program. The nemesis writes these.
        self.wait_ms = next(rows)
        """The longest time for which it holds a call back; 0 while no strike includes it."""
        self.seed = next(rows)
        self.place_count = next(rows)
        """How many calls may wait at once in all programs. Each takes a *place*, which depends on its object."""

        # By object.
        self.changes = next(rows)
        """How many changes, grants and releases the programs have been told of."""
        self.grants = next(rows)
        """How many of those may have made their caller a holder."""

        # By line of a program.
        self.waited_ms = next(rows)
        self.misses = next(rows)
        """How many of its waits in a row were in vain."""
        self.rests_until = next(rows)

        # By place.
        self.taken_until = next(rows)
        self.taker = next(rows)
        """A random number that identifies the wait."""
        self.takers_line = next(rows)

    def report(self, program: int, at: float, line: str, what: str) -> None:
        """Tells the nemesis that a call was overtaken."""
        text = "\t".join(" ".join(str(field).split()) for field in (program, at, line, what))
        # The test may have ended, and a program's fake file system or audit hook may raise anything.
        with contextlib.suppress(Exception), open(self.reports_path, "ab") as file:
            file.write(f"{text}\n".encode(errors="backslashreplace"))

    def close(self) -> None:
        """Unmaps the file. A program never does, since other threads may use it until the exit."""
        for row in self._rows:
            row.release()
        self._map.close()
