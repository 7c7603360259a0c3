# SPDX-License-Identifier: Apache-2.0
"""What a replica's log tells of its worries, and of who leads: each once when it begins, and once when it is over.

So an outage of a day is a few lines, and a moment's delay is none.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from dthreading.wire.worries import Kind, Worry

__all__ = ["WorryLog"]

MOMENT_MS: Final = 3000
"""What is over sooner is not told: several elections' worth, and a restart on an idle machine."""

PASSING: Final = (Kind.NO_GROUP, Kind.NO_LEADER, Kind.MEMBER_SILENT, Kind.DATABASE_AWAY)
"""Those that are given that moment, since every start has them."""


@dataclass(slots=True)
class _LoggedWorry:
    worry: Worry
    since_ms: int
    told: set[str] = field(default_factory=set)

    def is_due(self, now_ms: int) -> bool:
        kind = self.worry.kind
        if kind in PASSING and now_ms - self.since_ms < MOMENT_MS:
            return False
        # Who is kept out for another reason than before needs something else done.
        return self.worry.text not in self.told if kind is Kind.NO_GROUP else not self.told


class WorryLog:
    """See above. It is to be looked at once a second."""

    def __init__(self) -> None:
        self._lasting: dict[tuple[Kind, tuple[int, str]], _LoggedWorry] = {}

    def has_told(self, kind: Kind, about: tuple[int, str]) -> bool:
        """Whether that is so, and has been for more than a moment."""
        lasting = self._lasting.get((kind, about))
        return lasting is not None and bool(lasting.told)

    def look(self, now_ms: int, worries: list[Worry], members: Collection[int]) -> tuple[list[str], list[str]]:
        """What there is to tell now: what has begun, and what is over. `members`: their ids."""
        begun: list[str] = []
        former, self._lasting = self._lasting, {}
        for worry in worries:
            key = worry.kind, worry.about
            lasting = self._lasting[key] = former.pop(key, _LoggedWorry(worry, now_ms))
            lasting.worry = worry
            if lasting.is_due(now_ms):
                lasting.told.add(worry.text)
                begun.append(worry.text)
        untrue = {worry.over for worry in worries}  # where one has only given way to a worse one
        ended = [lasting for lasting in former.values() if lasting.told and lasting.worry.over not in untrue]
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
