# SPDX-License-Identifier: Apache-2.0
"""The messages between replicas besides those of Paxos, and the codec for all of them."""

from __future__ import annotations

from typing import Any, Final, NamedTuple, TypeAlias

from dthreading.wire.codec import Codec
from dthreading.wire.messages import Waits
from replicas.machine.audit import PART_BYTES
from replicas.paxos import messages as paxos
from replicas.replica.formation import FormationStatus
from replicas.replica.peer_checks import VALIDATORS

__all__ = [
    "AuditDigests",
    "Blocked",
    "ConfirmKeepalive",
    "Forward",
    "KeepaliveConfirmed",
    "Learning",
    "MemberQuery",
    "MemberReply",
    "Missed",
    "PeerMessage",
    "SnapshotPart",
    "SnapshotRequest",
    "codec",
]


class Forward(NamedTuple):
    """Follower -> leader: commands of clients that are connected to the follower, in the order they came.

    `number` counts a `stream` from 0, and a leader takes nothing after a gap: a command must not overtake one that its
    session gave before it (a call its attachment, a later call on a call slot the undo of the one before).
    """

    stream: int
    number: int
    bodies: tuple[bytes, ...]


class Missed(NamedTuple):
    """Leader -> follower: this stream has a gap."""

    stream: int


class ConfirmKeepalive(NamedTuple):
    """Follower -> leader: this session's client, connected here, sent keepalive number `beat`."""

    session: int
    beat: int


class KeepaliveConfirmed(NamedTuple):
    """Leader -> follower: a quorum round that began after the `ConfirmKeepalive` came has confirmed the leader."""

    session: int
    beat: int


class SnapshotRequest(NamedTuple):
    """A replica that is too far behind asks for its source's snapshot; `slot` is 0 with the first request."""

    slot: int
    offset: int


class SnapshotPart(NamedTuple):
    """Part of the snapshot of `slot`. `header` is the storage's, opaque here; a slot other than asked for means start
    again.
    """

    slot: int
    header: bytes
    offset: int
    data: bytes
    last: bool
    total: int = 0
    """Bytes of the whole."""


class Learning(NamedTuple):
    """A learner -> everybody, several times a second: its progress in the log, and in fetching a snapshot."""

    applied: int
    snapshot_bytes: int
    snapshot_total: int = 0
    """How many bytes that snapshot has."""


class MemberQuery(NamedTuple):
    """Any replica -> leader: an operator's query about the members. `number` is the asker's."""

    number: int
    name: str
    arguments: tuple[Any, ...]


class MemberReply(NamedTuple):
    """Leader -> the asker: the answer to `MemberQuery(number)`."""

    number: int
    value: Any


class AuditDigests(NamedTuple):
    """Everybody to everybody: the digests of the parts of my state that the audit in `slot` has named."""

    slot: int
    form: int
    """Only accounts of one form can be compared."""
    parts: bytes
    """As `machine.audit.digests` reads them."""


class Blocked(NamedTuple):
    """Everybody to everybody: a client's answer to a `Probe`, and the slot at which each of its waits began."""

    said: Waits
    slots: tuple[int, ...]


PeerMessage: TypeAlias = (
    paxos.PeerMessage
    | FormationStatus
    | Forward
    | Missed
    | ConfirmKeepalive
    | KeepaliveConfirmed
    | SnapshotRequest
    | SnapshotPart
    | Learning
    | MemberQuery
    | MemberReply
    | AuditDigests
    | Blocked
)

_MESSAGES: Final[dict[int, type]] = {
    **paxos.MESSAGES,
    20: FormationStatus,
    160: Forward,
    161: ConfirmKeepalive,
    162: KeepaliveConfirmed,
    163: SnapshotRequest,
    164: SnapshotPart,
    165: Learning,
    166: MemberQuery,
    167: MemberReply,
    168: AuditDigests,
    169: Missed,
    170: Blocked,
}

_REPEATED: Final = frozenset({ConfirmKeepalive, KeepaliveConfirmed, MemberQuery, MemberReply, Blocked})
"""These relay numbers from clients and operators, which may be anything, and must not close a link between replicas."""


def _validate_audit_digests(account: AuditDigests) -> str | None:
    return f"{len(account.parts)} bytes of parts" if len(account.parts) % PART_BYTES else None


codec: Final[Codec[PeerMessage]] = Codec(
    _MESSAGES,
    natural={*_MESSAGES.values()} - _REPEATED,
    validators={**VALIDATORS, AuditDigests: _validate_audit_digests},
)
