# SPDX-License-Identifier: Apache-2.0
"""Counts the calls that quotas refuse, and limits how often that is logged."""

from collections import Counter
from typing import Final

from replicas.replica.clients.quota_refusal import QuotaRefusal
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

    def record(self, refusal: QuotaRefusal, now_ms: int, output: ReplicaOutput) -> None:
        """Counts a refusal, and logs it if it is new."""
        if refusal.is_routine:
            return
        self._counts[refusal.quota.value] += 1
        if now_ms - self._interval_began_ms >= LOG_INTERVAL_MS:
            self._interval_began_ms = now_ms
            self._logged.clear()
        if refusal.message not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(refusal.message)
            output.notices.append(f"a client's call was refused by a quota: {refusal.message}")
