# SPDX-License-Identifier: Apache-2.0
"""The messages between replicas besides those of Paxos, and the codec for all of them."""

from typing import Any, Final, NamedTuple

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
    """Follower -> leader: commands of the follower's clients, in the order of their arrival.

    The messages of one `stream` are numbered from 0, and the leader ignores all that follow a gap. Otherwise a command
    could overtake an earlier one of its session: a call might be applied before its `Attach`, for example.
    """

    stream: int
    number: int
    bodies: tuple[bytes, ...]


class Missed(NamedTuple):
    """Leader -> follower: a `Forward` of this stream was lost, so the pending commands must be sent again."""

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
    """A replica that is too far behind -> a peer: send the snapshot of `slot` from byte `offset` on.

    The first request has slot 0, and gets the peer's newest snapshot.
    """

    slot: int
    offset: int


class SnapshotPart(NamedTuple):
    """The answer to a `SnapshotRequest`. If `slot` is not the one that was requested, the transfer starts over."""

    slot: int
    header: bytes
    """The snapshot's header, which only the storage reads."""
    offset: int
    data: bytes
    last: bool
    total: int = 0
    """The size of the whole snapshot in bytes."""


class Learning(NamedTuple):
    """A learner -> everybody, several times a second: its progress in the log, and in fetching a snapshot."""

    applied: int
    snapshot_bytes: int
    snapshot_total: int = 0
    """How many bytes that snapshot has."""


class MemberQuery(NamedTuple):
    """Any replica -> leader: an operator's query about the members. The sender's `number` comes back in the reply."""

    number: int
    name: str
    arguments: tuple[Any, ...]


class MemberReply(NamedTuple):
    """Leader -> the asker: the answer to `MemberQuery(number)`."""

    number: int
    value: Any


class AuditDigests(NamedTuple):
    """Every replica -> all others: its digests of the parts of the state that the audit in `slot` has named."""

    slot: int
    form: int
    """The sender's `machine.audit.FORM`. Digests of different forms cannot be compared."""
    parts: bytes
    """The key and digest of each part, which `machine.audit.digests` decodes."""


class Blocked(NamedTuple):
    """Every replica -> all others, for deadlock detection: a client's answer to a `Probe`."""

    answer: Waits
    slots: tuple[int, ...]
    """The slot at which each of the waits in `answer` began."""


type PeerMessage = (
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
"""The classes by their tags on the wire. A tag never changes its meaning."""

_RELAYED: Final = frozenset({ConfirmKeepalive, KeepaliveConfirmed, MemberQuery, MemberReply, Blocked})
"""Messages that pass on integers from clients or operators. In all other messages the codec rejects negative integers
(its argument `natural`). Here that would let a client close a link between replicas.
"""


def _validate_audit_digests(message: AuditDigests) -> str | None:
    if len(message.parts) % PART_BYTES:
        return f"{len(message.parts)} bytes of parts are not a multiple of {PART_BYTES}"
    return None


codec: Final[Codec[PeerMessage]] = Codec(
    _MESSAGES,
    natural={*_MESSAGES.values()} - _RELAYED,
    validators={**VALIDATORS, AuditDigests: _validate_audit_digests},
)
