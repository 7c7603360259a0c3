# SPDX-License-Identifier: Apache-2.0
"""What applying one entry of the log has brought about, for the replica to act on."""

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
    """What one entry brought about. In order; the replica that holds a client's connection says it to the client.

    Nearly every entry brings replies and nothing else, so all else has its defaults here, and costs nothing to make.
    """

    news: Sequence[tuple[Replicated, int, Any]] = _NOTHING
    """What hosts of users' objects are to hear: (object, tag, about)."""
    ran: tuple[Ran, bool] | None = None
    """What a host has run, and whether that has counted."""

    is_plain = True
    """Whether there is nothing but those and replies. Whoever sets one of the following clears this."""
    opened: Sequence[tuple[int, bytes]] = _NOTHING
    """(session, nonce): opened, now or before."""
    resumed: Sequence[int] = _NOTHING
    ended: Sequence[int] = _NOTHING
    """Sessions that this entry has ended."""
    expired: tuple[Session, Sequence[Replicated]] | None = None
    """The one whose lease has run out, and what it had."""
    idle: Sequence[str] = _NOTHING
    """Namespaces whose last session has ended and that have automatic objects to reset one lease later."""
    refused: Sequence[tuple[int, bytes]] = _NOTHING
    """(session, nonce): a Resume of a live session with a nonce that is not its own. Nobody else may be told."""
    rejected: Sequence[tuple[bytes, Rejected]] = _NOTHING
    """(nonce, why): an Open that a limit refuses."""
    deleted: Sequence[tuple[str, str, bool]] = _NOTHING
    """(namespace, name, whether it was there)."""
    faults: Sequence[Exception] = _NOTHING
    """Objects of ours broke: for the replica's log."""
    audit: Audit | None = None
    """What of the state, as it is now, is to be compared with that of other replicas."""
    heard: Sequence[int] | None = None
    """Sessions whose keepalives the leader in force acknowledges from now on."""

    forced: Forced | None = None
    """What an operator has taken from whom."""
    is_adopted = False
    """The whole state is another one."""

    def __init__(self) -> None:
        self.replies: list[tuple[int, ToClient]] = []
        """(session, message). An `Ended` answers whoever sent the command, or tells the session that it has ended."""
