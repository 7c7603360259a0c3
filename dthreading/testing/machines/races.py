# SPDX-License-Identifier: Apache-2.0
"""The test's side of the board, through which the fault "races" acts inside the programs (see `race_board`)."""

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
        """A count that grows whenever a program becomes a holder of one of these objects, such as "Lock orders"."""
        return sum(self._board.grants[cell_of(title.partition(" ")[2])] for title in titles)

    @contextlib.contextmanager
    def strike(self, rng: random.Random, wait_s: float) -> Iterator[RaceOrders]:
        """Gives the orders of one strike, and takes them back after the block."""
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
        """Of all programs that were included so far."""
        self._reports = Path(board.reports_path)
        self._read_bytes = 0
        self.new_reports()  # those of earlier strikes

    def include(self, programs: Mapping[int, str]) -> None:
        """Makes these programs race, and no others. They are given as names by their numbers."""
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
        """The reports of this strike's programs since the last call."""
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
