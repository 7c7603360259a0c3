# SPDX-License-Identifier: Apache-2.0
"""The answer to the query "trace": the holds and waits of one object, each a numbered span of time."""

from typing import TypedDict, TypeGuard

from dthreading.wire.admin.answers import ShownParty

__all__ = ["SpanChange", "SpanEnd", "SpanStart", "TracePart", "is_start"]


class SpanStart(ShownParty):
    """The beginning of a hold or a wait."""

    span: int
    """The span's number, which its `SpanEnd` repeats."""
    at_us: int
    waits: bool
    """True for a wait, and False for a hold."""


class SpanEnd(TypedDict):
    """The end of a hold or a wait."""

    span: int
    at_us: int


type SpanChange = SpanStart | SpanEnd


class TracePart(TypedDict, total=False):
    """What was recorded since the connection's last query. Times are those of the replica's monotonic clock."""

    changes: list[SpanChange]
    has_gap: bool
    """Whether changes after these may be missing."""
    now_us: int
    refused: str
    """Why nothing is recorded. If present, it is the only field."""


def is_start(change: SpanChange) -> TypeGuard[SpanStart]:
    """Whether the change begins its span. Changes have no tag, but only a start names a session."""
    return "session" in change
