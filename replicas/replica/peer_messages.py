# SPDX-License-Identifier: Apache-2.0
"""Defines the messages between replicas besides those of Paxos, and the codec for all of them.

The codec also validates each message, independently of either end's state. A peer that knows the secret is trusted: a
message that contradicts our state fails an assert, which stops us before any harm is done. But a message that no state
could have produced is damaged, and closes its connection. The codec itself checks types, and that numbers are not
negative. The `_check` functions here check that the fields are consistent. Each returns a description of what is wrong,
or None.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import Codec
from dthreading.wire.messages import Waits
from replicas.machine.audit import PART_BYTES
from replicas.paxos import messages as paxos
from replicas.paxos.messages import Accept, Chosen, Promise
from replicas.paxos.values import COMMAND, Configuration, EntryKind, decode_ballot, decode_configuration
from replicas.replica.formation import FormationStatus, Phase

# --- Validation

_COMMAND_BYTE: Final = bytes([COMMAND])
_KIND_MAX: Final = max(EntryKind)


def _check_page(message: Accept | Chosen) -> str | None:
    """Checks that the slots exist, that each value has a kind, and that each value is valid for its kind."""
    kinds = message.kinds
    values = message.values
    if len(kinds) != len(values):
        return f"there are {len(kinds)} kinds for {len(values)} values"
    if message.first < 1:
        return f"the first slot is {message.first}, but slots begin at 1"
    # Nearly every page has only commands, which are opaque here. `strip` finds that out without a loop in Python.
    if not kinds.strip(_COMMAND_BYTE):
        return None
    for kind, value in zip(kinds, values, strict=True):
        if problem := _check_entry(kind, value):
            return problem
    return None


def _check_promise(message: Promise) -> str | None:
    """Checks that the entries are valid and contiguous from the right slot, and that the next page follows them."""
    entries = message.entries
    if not entries:
        if message.next_slot:
            return f"an empty page must be the last, but announces another at slot {message.next_slot}"
        return None
    first = max(message.from_slot, message.chosen + 1)
    for expected, (slot, _, kind, value) in enumerate(entries, first):
        if slot != expected:
            return f"expected an entry for slot {expected}, but found slot {slot}"
        if kind == COMMAND:
            continue
        if problem := _check_entry(kind, value):
            return problem
    if message.next_slot not in {0, first + len(entries)}:  # 0 marks the last page
        return f"the next page must begin at slot {first + len(entries)}, not {message.next_slot}"
    return None


def _check_entry(kind: int, value: bytes) -> str | None:
    """Checks that the kind is known, and that a value which consensus will decode can be decoded."""
    try:
        if kind == EntryKind.LEADS:
            decode_ballot(value)
        elif kind == EntryKind.CONFIGURATION:
            return _check_configuration(decode_configuration(value))
        elif kind > _KIND_MAX:
            return f"an entry has the unknown kind {kind}"
    except ValueError as error:
        return f"the value of a {EntryKind(kind).name} entry is malformed: {error}"
    return None


def _check_configuration(configuration: Configuration) -> str | None:
    count = len(configuration.members)
    ids = set(configuration.ids)
    incarnations = {member.incarnation for member in configuration.members}
    if not ids:
        return "the configuration has no members"
    if min(ids) < 1:
        return f"a member has the id {min(ids)}, but ids begin at 1"
    if len(ids) < count or len(incarnations) < count:
        return "two members have the same id or incarnation"
    return None


def _check_status(message: FormationStatus) -> str | None:
    if message.phase == Phase.EMPTY:
        return None  # the sender has no configuration yet
    if message.phase > Phase.FORMED:
        return f"{message.phase} is not a phase of forming a group"
    return _check_configuration(message.configuration)


VALIDATORS: Final[dict[type, Callable[[Any], str | None]]] = {
    Accept: _check_page,
    Chosen: _check_page,
    Promise: _check_promise,
    FormationStatus: _check_status,
}
"""By message class, a function that returns what is wrong with a message, or None."""


# --- Messages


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
    """The whole size of the snapshot of which the learner has fetched `snapshot_bytes`."""


class MemberQuery(NamedTuple):
    """Any replica -> leader: an operator's query about the members. The sender's `number` comes back in the reply."""

    number: int
    name: str
    arguments: tuple[Any, ...]


class MemberReply(NamedTuple):
    """Leader -> the replica that has asked: the answer to `MemberQuery(number)`."""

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
