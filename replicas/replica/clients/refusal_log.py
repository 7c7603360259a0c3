# SPDX-License-Identifier: Apache-2.0
"""Counts the calls that quotas refuse, and limits how often that is logged."""

from __future__ import annotations

from collections import Counter
from typing import Final

from replicas.replica.output import ReplicaOutput

__all__ = ["RefusalLog"]

LOG_INTERVAL_MS: Final = 60_000
"""The same refusal is logged once in this time."""

LOGGED_MAX: Final = 20
"""The most different refusals logged in that time."""


class RefusalLog:
    """Records each refusal in `counts`, under the name of its limit."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self._interval_began_ms = 0
        self._logged: set[str] = set()

    def record(self, reason: str, now_ms: int, output: ReplicaOutput) -> None:
        """Counts a refusal, and logs it if it is new. `reason` comes from `Quotas`, and begins with "<limit> = "."""
        limit, _, _ = reason.partition(" = ")
        self._counts[limit] += 1
        if now_ms - self._interval_began_ms >= LOG_INTERVAL_MS:
            self._interval_began_ms = now_ms
            self._logged.clear()
        if reason not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(reason)
            output.notices.append(f"a client's call was refused by a quota: {reason}")
