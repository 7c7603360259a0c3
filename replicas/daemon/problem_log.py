# SPDX-License-Identifier: Apache-2.0
"""Logs each of a replica's problems once when it begins, and once when it is over.

So an outage of a day is a few lines, and a moment's delay is none.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from dthreading.wire.admin.problems import Problem, ProblemKind

__all__ = ["ProblemLog"]

GRACE_MS: Final = 3000
"""A transient problem is logged only if it lasts this long: several elections, or a restart on an idle machine."""

TRANSIENT: Final = (ProblemKind.NO_GROUP, ProblemKind.NO_LEADER, ProblemKind.MEMBER_SILENT, ProblemKind.DATABASE_AWAY)
"""The kinds that get that grace, since every start has them."""


@dataclass(slots=True)
class _LoggedProblem:
    problem: Problem
    since_ms: int
    logged: set[str] = field(default_factory=set)

    def is_due(self, now_ms: int) -> bool:
        kind = self.problem.kind
        if kind in TRANSIENT and now_ms - self.since_ms < GRACE_MS:
            return False
        # A new reason for being kept out of the group needs another remedy, so it is logged too.
        return self.problem.text not in self.logged if kind is ProblemKind.NO_GROUP else not self.logged


class ProblemLog:
    """The problems that last. `update` is called once a second."""

    def __init__(self) -> None:
        self._lasting: dict[tuple[ProblemKind, tuple[int, str]], _LoggedProblem] = {}

    def has_logged(self, kind: ProblemKind, about: tuple[int, str]) -> bool:
        """Whether that problem lasts and has been logged."""
        lasting = self._lasting.get((kind, about))
        return lasting is not None and bool(lasting.logged)

    def update(self, now_ms: int, problems: list[Problem], members: Collection[int]) -> tuple[list[str], list[str]]:
        """The lines to log now: of problems that have begun, and of those that ended. `members`: the members' ids."""
        begun: list[str] = []
        former, self._lasting = self._lasting, {}
        for problem in problems:
            key = problem.kind, problem.about
            lasting = self._lasting[key] = former.pop(key, _LoggedProblem(problem, now_ms))
            lasting.problem = problem
            if lasting.is_due(now_ms):
                lasting.logged.add(problem.text)
                begun.append(problem.text)
        untrue = {problem.over for problem in problems}  # a problem that has only turned into a worse one is not over
        ended = [lasting for lasting in former.values() if lasting.logged and lasting.problem.over not in untrue]
        return begun, [_over(lasting, now_ms, members) for lasting in ended]


def _over(lasting: _LoggedProblem, now_ms: int, members: Collection[int]) -> str:
    replica, address = lasting.problem.about
    has_left = replica and replica not in members
    what = f"replica {replica} at {address} is no member any more" if has_left else lasting.problem.over
    seconds = (now_ms - lasting.since_ms) // 1000
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{what}, after {seconds // size} {unit}"
    return f"{what}, after {seconds} s"
