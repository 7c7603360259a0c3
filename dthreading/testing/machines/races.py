# SPDX-License-Identifier: Apache-2.0
"""Controls the fault "races" from the test's process.

In this fault, a program's client holds a call back, so that another program can overtake it. The test and the clients
communicate through the *board*, a file that they all map into memory. The test writes there which programs are to hold
calls back, and the clients count their grants there. The clients report each overtaken call in a second file.
`_client.transport.race_injection` has their side.
"""

import contextlib
import itertools
import math
import random
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE
from dthreading._client.transport.race_injection import BOARD_BYTES, CELLS, Board, cell_of


class OvertakenCall(NamedTuple):
    """A program's report of a call that it has held back while others changed its object."""

    program: str
    at: float
    line: str
    what: str


class Races:
    """Creates the board of one test as the file `path`."""

    def __init__(self, path: Path) -> None:
        path.write_bytes(bytes(BOARD_BYTES))
        self._path = path
        self._board = Board(str(path))
        self._numbers = itertools.cycle(range(CELLS))

    def admit(self) -> tuple[int, dict[str, str]]:
        """Returns the number for a new program, and the variables that lead its clients to the board."""
        number = next(self._numbers)
        return number, {TEST_BOARD_VARIABLE: f"{number}:{self._path}"}

    def grants_of(self, titles: Iterable[str]) -> int:
        """Returns a count that grows whenever a program gets to hold one of these objects, such as "Lock orders"."""
        return sum(self._board.grants[cell_of(title.partition(" ")[2])] for title in titles)

    @contextlib.contextmanager
    def strike(self, rng: random.Random, wait_s: float) -> Iterator[RaceOrders]:
        """Yields the `RaceOrders` for one strike, and stops all racing after the block."""
        orders = RaceOrders(self._board, rng.getrandbits(62), wait_s)
        try:
            yield orders
        finally:
            orders.include({})

    def close(self) -> None:
        self._board.close()


class RaceOrders:
    """Tells programs to hold calls back for `wait_s` at most, and reads their reports."""

    def __init__(self, board: Board, seed: int, wait_s: float) -> None:
        self._board = board
        self._seed = seed
        self._wait_ms = math.ceil(wait_s * 1000)
        self._included: set[int] = set()
        self._names: dict[int, str] = {}
        """By number, the names of all programs that were included so far."""
        self._reports = Path(board.reports_path)
        self._read_bytes = 0
        self.new_reports()  # skips the reports of earlier strikes

    def include(self, programs: Mapping[int, str]) -> None:
        """Makes these programs race, and no others. `programs` has their names by their numbers."""
        board = self._board
        for number in self._included.difference(programs):
            board.wait_ms[number] = 0
        for number in programs:
            board.seed[number] = self._seed + number
            board.place_count[number] = max(len(programs) - 1, 1)  # one program is left as the rival
            board.wait_ms[number] = self._wait_ms
        self._included = set(programs)
        self._names.update(programs)

    def new_reports(self) -> list[OvertakenCall]:
        """Returns the reports that this strike's programs have made since the last call."""
        try:
            with self._reports.open("rb") as file:
                file.seek(self._read_bytes)
                *whole, _unfinished = file.read().split(b"\n")
        except FileNotFoundError:  # no program has reported yet
            return []
        self._read_bytes += sum(len(line) + 1 for line in whole)
        reports = []
        for text in whole:
            with contextlib.suppress(ValueError, KeyError):  # a write was cut short, or is for another nemesis
                program, at, line, what = text.decode(errors="replace").split("\t")
                reports.append(OvertakenCall(self._names[int(program)], float(at), line, what))
        return reports
