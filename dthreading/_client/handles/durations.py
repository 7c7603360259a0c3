# SPDX-License-Identifier: Apache-2.0
"""Durations, which a program gives as seconds or as a `timedelta`."""

from datetime import timedelta

type Duration = float | timedelta


def in_seconds(duration: Duration) -> float:
    """Returns the seconds of a `timedelta`. Anything else is returned as it is, for the caller to check."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    return duration
