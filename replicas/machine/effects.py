# SPDX-License-Identifier: Apache-2.0
"""The results of applying one log entry, for the replica to act on."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from dthreading.wire.messages import Rejected, ToClient
from replicas.machine.log_commands import Audit, Forced, Ran
from replicas.machine.sessions import Session
from replicas.objects.base import Replicated

__all__ = ["Effects"]

_NOTHING: Final[tuple[Any, ...]] = ()


class Effects:
    """Nearly every entry has replies and nothing else, so the other fields are class-level defaults that cost nothing
    per entry.
    """

    news: Sequence[tuple[Replicated, int, Any]] = _NOTHING
    """Messages for the workers of users' objects: (object, tag, payload)."""
    ran: tuple[Ran, bool] | None = None
    """A `Ran` entry, and whether it took effect."""

    is_plain = True
    """Whether none of the following fields is set. Code that sets one clears this."""
    opened: Sequence[tuple[int, bytes]] = _NOTHING
    """(session, nonce) of an Open, new or repeated."""
    resumed: Sequence[int] = _NOTHING
    ended: Sequence[int] = _NOTHING
    """Sessions that this entry has ended."""
    expired: tuple[Session, Sequence[Replicated]] | None = None
    """The session whose lease has expired, and what it held."""
    idle: Sequence[str] = _NOTHING
    """The owners whose last session has ended, and that have objects."""
    refused: Sequence[tuple[int, bytes]] = _NOTHING
    """(session, nonce) of a Resume with the wrong nonce. The session's real client must not be told."""
    rejected: Sequence[tuple[bytes, Rejected]] = _NOTHING
    """(nonce, why): an Open that a limit refuses."""
    deleted: Sequence[tuple[str, str, bool]] = _NOTHING
    """(namespace, name, whether it existed)."""
    faults: Sequence[Exception] = _NOTHING
    """Exceptions that objects raised unexpectedly, for the replica to log."""
    audit: Audit | None = None
    """The parts of the current state to compare with other replicas."""
    heard: Sequence[int] | None = None
    """Sessions whose keepalives the leader in force acknowledges from now on."""

    forced: Forced | None = None
    """What an operator has released or deleted by force."""
    is_adopted = False
    """Whether an `Adopt` has replaced the whole state."""

    def __init__(self) -> None:
        self.replies: list[tuple[int, ToClient]] = []
        """(session, message), in order. The replica that has the client's connection sends it. `Ended` answers a
        command of a session that is gone, or announces the session's end.
        """
