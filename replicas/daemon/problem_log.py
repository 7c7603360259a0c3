# SPDX-License-Identifier: Apache-2.0
"""Logs each of a replica's worries once when it begins, and once when it is over.

So an outage of a day is a few lines, and a moment's delay is none.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from dthreading.wire.admin.problems import Kind, Worry

__all__ = ["WorryLog"]

GRACE_MS: Final = 3000
"""A transient worry is logged only if it lasts this long: several elections, or a restart on an idle machine."""

TRANSIENT: Final = (Kind.NO_GROUP, Kind.NO_LEADER, Kind.MEMBER_SILENT, Kind.DATABASE_AWAY)
"""The kinds that get that grace, since every start has them."""


@dataclass(slots=True)
class _LoggedWorry:
    worry: Worry
    since_ms: int
    logged: set[str] = field(default_factory=set)

    def is_due(self, now_ms: int) -> bool:
        kind = self.worry.kind
        if kind in TRANSIENT and now_ms - self.since_ms < GRACE_MS:
            return False
        # A new reason for being kept out of the group needs another remedy, so it is logged too.
        return self.worry.text not in self.logged if kind is Kind.NO_GROUP else not self.logged


class WorryLog:
    """The worries that last. `update` is called once a second."""

    def __init__(self) -> None:
        self._lasting: dict[tuple[Kind, tuple[int, str]], _LoggedWorry] = {}

    def has_logged(self, kind: Kind, about: tuple[int, str]) -> bool:
        """Whether that worry lasts and has been logged."""
        lasting = self._lasting.get((kind, about))
        return lasting is not None and bool(lasting.logged)

    def update(self, now_ms: int, worries: list[Worry], members: Collection[int]) -> tuple[list[str], list[str]]:
        """The lines to log now: of worries that have begun, and of those that are over. `members`: the members' ids."""
        begun: list[str] = []
        former, self._lasting = self._lasting, {}
        for worry in worries:
            key = worry.kind, worry.about
            lasting = self._lasting[key] = former.pop(key, _LoggedWorry(worry, now_ms))
            lasting.worry = worry
            if lasting.is_due(now_ms):
                lasting.logged.add(worry.text)
                begun.append(worry.text)
        untrue = {worry.over for worry in worries}  # a worry that has only turned into a worse one is not over
        ended = [lasting for lasting in former.values() if lasting.logged and lasting.worry.over not in untrue]
        return begun, [_over(lasting, now_ms, members) for lasting in ended]


def _over(lasting: _LoggedWorry, now_ms: int, members: Collection[int]) -> str:
    replica, address = lasting.worry.about
    has_left = replica and replica not in members
    what = f"replica {replica} at {address} is no member any more" if has_left else lasting.worry.over
    seconds = (now_ms - lasting.since_ms) // 1000
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{what}, after {seconds // size} {unit}"
    return f"{what}, after {seconds} s"
