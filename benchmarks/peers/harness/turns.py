# SPDX-License-Identifier: Apache-2.0
"""Measures systems in alternating turns, so that a drift in the machine's speed affects all alike."""

from collections.abc import Callable, Mapping
from statistics import median
from typing import Any

Figures = dict[str, Any]

UNITS = {
    "_per_s": (1, "/s"),
    "_us": (0.001, " ms"),
    "_s_per_1000": (1, " ms"),
    "_s": (1, " s"),
}
"""By the first ending that matches a figure's key: the factor that converts the figure, and the unit to print."""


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


def measurement(middle: float, turns: list[float], key: str) -> str:
    """The median with the unit of `key`, and the range of the turns if there are several."""
    factor, unit = next((found for ending, found in UNITS.items() if key.endswith(ending)), (1, ""))
    text = two_digits(middle * factor) + unit
    if len(turns) > 1:
        text += f" ({two_digits(min(turns) * factor)} to {two_digits(max(turns) * factor)})"
    return text


def two_digits(number: float) -> str:
    """The number, rounded to two significant digits."""
    rounded = float(f"{number:.2g}")
    return f"{rounded:,.0f}" if rounded >= 10 or not rounded else f"{rounded:#.2g}"
