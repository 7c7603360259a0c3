# SPDX-License-Identifier: Apache-2.0
"""Durations as the commands and the replica's log show them."""

from typing import Final

__all__ = ["format_duration"]

_UNITS: Final = ((86400, "days"), (3600, "h"), (60, "min"))
"""The seconds and the name of each unit."""


def format_duration(seconds: float) -> str:
    """The duration in the largest unit of which it has at least two, such as "3 min"."""
    for size, unit in _UNITS:
        if seconds >= 2 * size:
            return f"{int(seconds / size)} {unit}"
    return f"{int(seconds)} s"
