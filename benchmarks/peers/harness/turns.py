# SPDX-License-Identifier: Apache-2.0
"""Measures systems in alternating turns, so that a drift in the machine's speed affects all alike."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from statistics import median
from typing import Any

Figures = dict[str, Any]


def alternate(measures: Mapping[str, Callable[[], Figures]], turns: int) -> dict[str, Figures]:
    """Measures each system once in each turn, every second turn in reverse order. Returns each one's summary."""
    names = list(measures)
    measured: dict[str, list[Figures]] = {name: [] for name in names}
    for _ in range(turns):
        for name in names:
            measured[name].append(measures[name]())
        names.reverse()
    return {name: summary(own) for name, own in measured.items()}


def summary(turns: list[Figures]) -> Figures:
    """The median of each number, and the turns themselves. An error or overlap in any turn is kept."""
    result: Figures = {key: value for turn in turns for key, value in turn.items()}
    for key, value in result.items():
        if isinstance(value, int | float):
            combine = sum if key == "overlaps" else median
            result[key] = combine(turn[key] for turn in turns if key in turn)
    return result | {"turns": turns}


def advantage(ours: Figures, theirs: Figures, key: str, *, more_is_better: bool) -> str:
    """The median and range of the turns' ratios, in which above 1 we are better; "" if none can be compared."""
    if ours.get("run") != theirs.get("run"):
        return ""
    pairs = zip(ours.get("turns", ()), theirs.get("turns", ()), strict=False)
    ratios = [one[key] / other[key] for one, other in pairs if one.get(key) and other.get(key)]
    if not ratios:
        return ""
    if not more_is_better:
        ratios = [1 / ratio for ratio in ratios]
    return f"{two_digits(median(ratios))} ({two_digits(min(ratios))} to {two_digits(max(ratios))})"


def two_digits(number: float) -> str:
    """The number, rounded to two significant digits."""
    rounded = float(f"{number:.2g}")
    return f"{rounded:,.0f}" if rounded >= 10 or not rounded else f"{rounded:#.2g}"
