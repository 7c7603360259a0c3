# SPDX-License-Identifier: Apache-2.0
"""The quotas of a session and a namespace, with their reasons. quotas.py judges."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

__all__ = ["CALLS_PER_SECOND_MAX", "QUEUED_MB_MAX", "Shares"]

CALLS_PER_SECOND_MAX: Final = 50_000
QUEUED_MB_MAX: Final = 2048

_MB: Final = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Shares:
    """What one may take. Refusals name these."""

    objects_per_session_max: int = 500_000
    """Objects that one process uses at one time: half of a namespace's, so that another process finds room."""
    objects_per_namespace_max: int = 1_000_000
    """Objects at one time. Each costs about 1 KB on every replica."""
    waiters_per_session_max: int = 50_000
    """Calls of one process that wait. Each is a blocked thread, of which Linux allows 32,768 by default."""
    waiters_per_namespace_max: int = 200_000
    """Calls that wait: those of a thousand processes with two hundred threads each."""
    queued_bytes_per_session_max: int = QUEUED_MB_MAX * _MB // 2
    """Bytes of the items that one process has put and nobody has taken: half of a namespace's."""
    queued_bytes_per_namespace_max: int = QUEUED_MB_MAX * _MB
    """Bytes of all items that wait in queues. They are in the memory of every replica, and in each snapshot."""
    calls_per_second_and_session_max: int = CALLS_PER_SECOND_MAX
    """Calls of one process: more than one Python process can make."""
    calls_per_second_and_namespace_max: int = 2 * CALLS_PER_SECOND_MAX
    """Calls by way of one replica: twice those of one process, so that another one is heard."""

    @classmethod
    def of(cls, calls_per_second: int, queued_mb: int) -> Shares:
        """As an operator chooses them."""
        return cls(
            calls_per_second_and_session_max=calls_per_second,
            calls_per_second_and_namespace_max=2 * calls_per_second,
            queued_bytes_per_session_max=queued_mb * _MB // 2,
            queued_bytes_per_namespace_max=queued_mb * _MB,
        )
