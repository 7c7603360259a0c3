# SPDX-License-Identifier: Apache-2.0
"""What a row of the comparison is, and how a workload declares one."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

Run = Callable[[int], object]
"""Does the operation that is measured so many times."""

Workload = Callable[..., Run]
"""Makes the objects for the side that this process is on, and returns the function that uses them."""

TOPICS: Final = ("private", "threads", "coroutines", "jobs", "results", "busy", "processes", "manager", "data",
                 "classes", "executor", "commands")  # fmt: skip
"""The modules that define rows, in the order of the table."""


@dataclass(frozen=True, slots=True)
class Row:
    """One operation, at one size."""

    title: str
    beside: str
    """What the other side uses."""
    workload: Workload
    arguments: tuple[Any, ...]
    at_most: float | None
    """The target for the ratio of the times."""
    line: int
    """Where the row is declared. Decorators run from the bottom, so their order is not the table's."""

    @property
    def topic(self) -> str:
        return self.title.partition(":")[0]


ROWS: Final[dict[str, Row]] = {}
"""The rows of the topics that have been imported, by title."""


def row(title: str, beside: str, *arguments: Any, at_most: float | None = None) -> Callable[[Workload], Workload]:
    """Declare a row that calls the workload with these arguments. The title gets its module's name as a prefix."""
    line = inspect.currentframe().f_back.f_lineno

    def declare(workload: Workload) -> Workload:
        full_title = f"{workload.__module__.rpartition('.')[2]}: {title}"
        assert full_title not in ROWS, full_title
        ROWS[full_title] = Row(full_title, beside, workload, arguments, at_most, line)
        return workload

    return declare
