# SPDX-License-Identifier: Apache-2.0
"""Counts the bytecodes and calls of each function, in all threads, and charges them to a named account.

The benchmarks' own code is not counted. Counting is about thirty times slower. Specialised instructions are run and
counted as the unspecialised instructions they replace.
"""

import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from types import CodeType
from typing import Any

OWN = str(Path(__file__).parents[1])
ROOT = Path(__file__).parents[2]


@dataclass(slots=True)
class Counts:
    """Bytecodes and Python calls, keyed by `file:function`. Resuming a generator counts as a call."""

    steps: Counter[str] = field(default_factory=Counter)
    calls: Counter[str] = field(default_factory=Counter)

    def since(self, before: Counts) -> Counts:
        return Counts(self.steps - before.steps, self.calls - before.calls)


class Cell:
    """The counts of one function.

    Threads can share it without a lock, because the interpreter switches threads only at calls and backward jumps,
    never within `+=`.
    """

    __slots__ = ("calls", "code", "steps")

    def __init__(self, code: CodeType) -> None:
        self.code = code
        self.calls = self.steps = 0


_accounts: dict[str, dict[int, Cell]] = {}
"""Cells are keyed by the id of the code object, which they keep alive, because hashing a code object is slow."""

_cells: dict[int, Cell] | None = None
"""Those of the account that is being charged."""


def charge[T](account: str | None, function: Callable[..., T], *arguments: Any) -> T:
    """Call `function`, and charge what any thread runs meanwhile to `account`, or to nobody."""
    global _cells  # noqa: PLW0603
    former, _cells = _cells, None if account is None else _accounts.setdefault(account, {})
    try:
        return function(*arguments)
    finally:
        _cells = former


def _cell(code: CodeType) -> Cell | None:
    if _cells is None or code.co_filename.startswith(OWN):
        return None
    return _cells.get(id(code)) or _cells.setdefault(id(code), Cell(code))


def watch() -> None:
    """Start counting in all threads."""
    monitoring = sys.monitoring
    events = monitoring.events

    def instruction(code: CodeType, _offset: int) -> None:
        if (cell := _cell(code)) is not None:
            cell.steps += 1

    def start(code: CodeType, _offset: int) -> None:
        if (cell := _cell(code)) is not None:
            cell.calls += 1

    monitoring.use_tool_id(monitoring.PROFILER_ID, __name__)
    monitoring.register_callback(monitoring.PROFILER_ID, events.INSTRUCTION, instruction)
    for event in (events.PY_START, events.PY_RESUME):
        monitoring.register_callback(monitoring.PROFILER_ID, event, start)
    monitoring.set_events(monitoring.PROFILER_ID, events.INSTRUCTION | events.PY_START | events.PY_RESUME)


def counts_so_far(account: str) -> Counts:
    """Return what has been charged to that account."""
    found = Counts()
    for cell in list(_accounts.get(account, {}).values()):
        name = f"{_label(cell.code.co_filename)}:{cell.code.co_qualname}"
        found.steps[name] += cell.steps
        found.calls[name] += cell.calls
    return found


@cache
def _label(file: str) -> str:
    """Return a short name for a file that does not depend on where the tree or the standard library is."""
    path = Path(file)
    if path.is_relative_to(ROOT) and ".venv" not in file:
        return path.relative_to(ROOT).as_posix()
    return "/".join(path.parts[-2:]) if path.is_absolute() else file
