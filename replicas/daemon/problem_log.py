# SPDX-License-Identifier: Apache-2.0
"""Decides which lines to log about a replica's problems: one when a problem begins, and one when it ends.

An outage of a day thus takes a few lines, and a brief interruption takes none.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dthreading._system.time_text import format_duration
from dthreading.wire.admin.problems import Problem, ProblemKind, ProblemSubject

__all__ = ["ProblemLines", "ProblemLog"]

GRACE_MS: Final = 3000
"""A transient problem is logged only if it lasts this long: several elections, or a restart on an idle machine."""

TRANSIENT: Final = (
    ProblemKind.NO_GROUP,
    ProblemKind.NO_LEADER,
    ProblemKind.MEMBER_SILENT,
    ProblemKind.DATABASE_AWAY,
    ProblemKind.CANNOT_STORE,
)
"""The kinds of problems to which `GRACE_MS` applies, since every start has them briefly."""


@dataclass(slots=True)
class _ProblemRecord:
    """A current problem, and when it was first seen."""

    problem: Problem
    since_ms: int
    logged: set[str] = field(default_factory=set)
    """The texts that were logged for it."""

    def is_due(self, now_ms: int) -> bool:
        """Whether the problem's text should be logged now."""
        kind = self.problem.kind
        if kind in TRANSIENT and now_ms - self.since_ms < GRACE_MS:
            return False
        if kind is ProblemKind.NO_GROUP:
            # A new reason for being kept out of the group needs another remedy, so it is logged too.
            return self.problem.text not in self.logged
        return not self.logged


class ProblemLines(NamedTuple):
    """The lines to log after one update."""

    begun: list[str]
    ended: list[str]


class ProblemLog:
    """The current problems. `update` is called once a second."""

    def __init__(self) -> None:
        self._records: dict[tuple[ProblemKind, ProblemSubject], _ProblemRecord] = {}
        """The records by `Problem.kind` and `Problem.about`."""

    def has_logged(self, kind: ProblemKind, about: ProblemSubject) -> bool:
        """Whether such a problem exists and has been logged."""
        record = self._records.get((kind, about))
        return record is not None and bool(record.logged)

    def update(self, now_ms: int, problems: list[Problem], members: Collection[int]) -> ProblemLines:
        """Replaces the current problems. Returns the lines to log for those that have begun, and those that ended.

        `members` has the ids of the group's members, so that a removed member is not reported as having recovered.
        """
        begun: list[str] = []
        former, self._records = self._records, {}
        for problem in problems:
            key = problem.kind, problem.about
            record = former.pop(key, _ProblemRecord(problem, now_ms))
            self._records[key] = record
            record.problem = problem
            if record.is_due(now_ms):
                record.logged.add(problem.text)
                begun.append(problem.text)
        # The records left in `former` are of problems that are gone.
        # A problem that has only turned into a worse one has not ended. Both have the same closing message, `over`.
        continuing = {problem.over for problem in problems}
        ended = [record for record in former.values() if record.logged and record.problem.over not in continuing]
        return ProblemLines(begun, [_closing_line(record, now_ms, members) for record in ended])


def _closing_line(record: _ProblemRecord, now_ms: int, members: Collection[int]) -> str:
    replica, address = record.problem.about
    duration = format_duration((now_ms - record.since_ms) // 1000)
    if replica and replica not in members:  # the id is 0 if the problem is not about a member
        return f"replica {replica} at {address} is no member any more, after {duration}"
    return f"{record.problem.over}, after {duration}"
