# SPDX-License-Identifier: Apache-2.0
"""Defines the values of consensus and their encodings: ballots, entries, configurations, and the records for the disk.

Commands are opaque bytes here. The limits of consensus follow at the end, each with its reason.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import Final, NamedTuple


class HistoriesDiffer(AssertionError):
    """Two replicas have different values where consensus allows only one.

    Unless there is a bug, a member has forgotten what it had stored, as when it is started on a copy of its directory.
    """


class EntryKind(IntEnum):
    """The kinds of entries that consensus tells apart."""

    NOOP = 0
    """Fills a slot in which a new leader found nothing."""
    COMMAND = 1
    """For the state machine; opaque here."""
    CONFIGURATION = 2
    """An encoded Configuration: in force from the next slot on if it has the next epoch, else a no-op."""
    LEADS = 3
    """An encoded Ballot: the leader's first own entry. Applying it makes that the ballot in force."""


COMMAND: Final = int(EntryKind.COMMAND)
"""`EntryKind.COMMAND` as a plain int, since an enum's member takes longer to look up and to compare."""


class Ballot(NamedTuple):
    """Numbers one attempt of a replica to lead. Ballots are ordered by round, and then by replica.

    Replica ids are never reused, so no two proposers ever share a ballot.
    """

    round: int
    replica: int


NO_BALLOT: Final = Ballot(0, 0)
"""Below every ballot that anybody can own."""


class Entry(NamedTuple):
    """One slot of the log. The ballot is the one under which it was accepted; only kind and value are chosen."""

    slot: int
    ballot: Ballot
    kind: int
    value: bytes


make_entry: Final[Callable[[tuple[int, Ballot, int, bytes]], Entry]] = partial(tuple.__new__, Entry)
"""`Entry._make` for the path of each command: it runs no Python code."""


class Member(NamedTuple):
    """One replica of a configuration."""

    id: int
    address: str
    incarnation: bytes
    """Random bytes that were drawn when its directory was formatted. A replica that has lost its disk has new ones."""


class Configuration(NamedTuple):
    """The members that vote in the group named `cluster`. Each change raises `epoch` by one."""

    cluster: str
    epoch: int
    members: tuple[Member, ...]
    settings: bytes
    """The state machine's limits, opaque here. They affect how entries are applied, so all replicas must agree."""

    @property
    def ids(self) -> tuple[int, ...]:
        """The members' ids, in the order of the list."""
        return tuple(member.id for member in self.members)

    @property
    def addresses(self) -> dict[int, str]:
        """The members' addresses by id, in the same order."""
        return {member.id: member.address for member in self.members}

    @property
    def quorum(self) -> int:
        """The size of a majority. Even numbers of members are allowed: the quorum is then 2 of 2, or 3 of 4."""
        return len(self.members) // 2 + 1


# --- what must be durable ---------------------------------------------------------------------------------------------


class Promised(NamedTuple):
    """Records that this replica accepts and promises nothing below `ballot` any more. The ballot never decreases."""

    ballot: Ballot


class ChosenTo(NamedTuple):
    """Every slot up to `slot` is chosen, and the records before this one hold the chosen values.

    Nothing waits for its sync: it only saves a restarted replica from learning those slots again.
    """

    slot: int


type Record = Promised | Entry | ChosenTo
"""The records that an acceptor writes to its disk. An entry replaces whatever its slot held before."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Durable:
    """The state that a replica starts from, as storage has recovered it. The defaults are those of a new replica."""

    promised: Ballot = NO_BALLOT
    entries: tuple[Entry, ...] = ()
    """Contiguous, from snapshot_slot + 1 on, each the last one written for its slot."""
    snapshot_slot: int = 0
    chain: int = 0
    """The hash chain over the chosen entries up to and including snapshot_slot."""
    configuration: Configuration | None = None
    """The configuration in force at `snapshot_slot`. None stands for the one that the group was formed with."""
    chosen: int = 0
    """The highest ChosenTo; at least snapshot_slot."""
    doubtful: frozenset[int] = frozenset()
    """Slots whose last record was written and may have been acknowledged, but cannot be read any more.

    Where such a slot lies within `entries`, an older record of it or `Entry(slot, NO_BALLOT, EntryKind.NOOP, b"")` is
    its placeholder.
    """

    @property
    def last_slot(self) -> int:
        """The slot of the last entry, or of the snapshot."""
        return self.snapshot_slot + len(self.entries)


# --- the values of LEADS and CONFIGURATION entries --------------------------------------------------------------------

_NUMBER_BYTES: Final = 8
_REPLICA_BYTES: Final = 4


def encode_ballot(ballot: Ballot) -> bytes:
    """The value of a LEADS entry."""
    return ballot.round.to_bytes(_NUMBER_BYTES, "big") + ballot.replica.to_bytes(_REPLICA_BYTES, "big")


def decode_ballot(value: bytes) -> Ballot:
    """The inverse of `encode_ballot`. Raises ValueError if `value` is malformed."""
    if len(value) != _NUMBER_BYTES + _REPLICA_BYTES:
        raise ValueError(f"a ballot has {_NUMBER_BYTES + _REPLICA_BYTES} bytes, not {len(value)}")
    return Ballot(int.from_bytes(value[:_NUMBER_BYTES], "big"), int.from_bytes(value[_NUMBER_BYTES:], "big"))


def encode_configuration(configuration: Configuration) -> bytes:
    """The value of a CONFIGURATION entry: integers as eight bytes, everything else with its length before it."""
    parts = [
        _encode_sized(configuration.cluster.encode()),
        _encode_number(configuration.epoch),
        _encode_sized(configuration.settings),
    ]
    for member in configuration.members:
        parts += [_encode_number(member.id), _encode_sized(member.address.encode()), _encode_sized(member.incarnation)]
    return b"".join(parts)


def decode_configuration(value: bytes) -> Configuration:
    """The inverse of `encode_configuration`. Raises ValueError if `value` is malformed."""
    cluster, at = _read_sized(value, 0)
    epoch, at = _read_number(value, at)
    settings, at = _read_sized(value, at)
    members = []
    while at < len(value):
        replica, at = _read_number(value, at)
        address, at = _read_sized(value, at)
        incarnation, at = _read_sized(value, at)
        members.append(Member(replica, address.decode(), incarnation))
    return Configuration(cluster.decode(), epoch, tuple(members), settings)


def _encode_number(number: int) -> bytes:
    return number.to_bytes(_NUMBER_BYTES, "big")


def _encode_sized(data: bytes) -> bytes:
    return _encode_number(len(data)) + data


def _read_number(value: bytes, at: int) -> tuple[int, int]:
    """Returns the integer at offset `at`, and the offset after it."""
    if at + _NUMBER_BYTES > len(value):
        raise ValueError("a configuration entry is cut short")
    return int.from_bytes(value[at : at + _NUMBER_BYTES], "big"), at + _NUMBER_BYTES


def _read_sized(value: bytes, at: int) -> tuple[bytes, int]:
    """Returns the length-prefixed bytes at offset `at`, and the offset after them."""
    size, at = _read_number(value, at)
    if at + size > len(value):
        raise ValueError("a configuration entry is cut short")
    return value[at : at + size], at + size


# --- the limits -----------------------------------------------------------------------------------------------------

WINDOW_ENTRIES: Final = 8192
"""The most proposals of a leader that are not yet both chosen and on its own disk. It is several times what one
iteration of the loop brings, and it bounds the slots that a new leader has to propose again.
"""

WINDOW_BYTES: Final = 16 * 1024 * 1024
"""The most bytes in those proposals. A larger value is proposed alone, so that every value can be proposed."""

PAGE_ENTRIES: Final = 4096
"""Entries in one message, well below what the wire takes in one array."""

PAGE_BYTES: Final = 4 * 1024 * 1024
"""Bytes of values in one message, unless a single value is larger; a quarter of the largest frame."""

PAGES_IN_FLIGHT: Final = 16
"""The most Accepts with entries that a follower has not acknowledged. Further entries wait, and are then sent together.
"""

IN_FLIGHT_PAGE_BYTES: Final = 1024 * 1024
"""A page that follows an unacknowledged one counts once more for each so many bytes. That bounds what a follower with
a slow disk holds in memory, and what a leader holds for one that has stopped reading.
"""

SLOWER_DISK_FACTOR: Final = 3
"""How many times as long as its followers a leader may take to store an entry, in addition to `Timing.disk_ms`. Among
equal disks it may take twice as long, if the entry just misses a sync. The rest allows for jitter.
"""

CANDIDATE_SYNCS: Final = 3
"""How many syncs a voter allows its candidate once its own promise is durable. Another voter may need one more, and the
candidate two for the entries that it has to fetch, since a write can just miss a sync.
"""

TIMED_ENTRIES: Final = 8
"""How many measurements of its followers a leader remembers, so that one quick sync does not make a disk look good."""

ENTRY_OVERHEAD_BYTES: Final = 32
"""The bytes that an entry counts besides its value, so that a flood of empty values is bounded too."""
