# SPDX-License-Identifier: Apache-2.0
"""Who has taken a ready-made `Claim`. Its state is opaque to the replicas, so they record that for operators."""

from typing import Final, NamedTuple

from replicas.migration.versions import TAKERS_SINCE
from replicas.objects.base import Services

__all__ = ["NO_TAKER", "ClaimTaker", "is_taken"]

_TAKER_SHOWN: Final = 200
"""The most characters of the label of a claim's taker in a summary."""

_PACKED_NONE: Final = b"\xc0"
"""None in msgpack, which `Claim.take` answers when it fails."""


class ClaimTaker(NamedTuple):
    """The session that has taken a claim."""

    label: str
    is_saved: bool
    """Whether snapshots include it: only if it took the claim at a machine version whose replicas all record that."""

    @classmethod
    def of(cls, machine: Services, session: int) -> ClaimTaker:
        """The record of a session that takes a claim now."""
        return cls(machine.label_of(session), is_saved=machine.limits.machine_version >= TAKERS_SINCE)

    def summary(self, until_ms: int) -> dict[str, object]:
        """The fields that a taken claim adds to `Replicated.summary`. `taken_until` is in seconds since 1970."""
        return {"taken_by": self.label[:_TAKER_SHOWN], "taken_until": until_ms // 1000}


NO_TAKER: Final = ClaimTaker("", is_saved=False)
"""Stands for the taker of a claim that was never taken, or whose taker a snapshot has omitted."""


def is_taken(answer: object) -> bool:
    """Whether this answer of `Claim.take` reports success. Only a returned value is bytes; an exception is not."""
    return type(answer) is bytes and answer != _PACKED_NONE
