# SPDX-License-Identifier: Apache-2.0
"""Ballots, entries, configurations and the records that must be durable. Values only; commands are opaque bytes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from typing import Final, NamedTuple, TypeAlias


class EntryKind(IntEnum):
    """What an entry is to consensus."""

    NOOP = 0
    """Fills a slot in which a new leader found nothing."""
    COMMAND = 1
    """For the state machine; opaque here."""
    CONFIGURATION = 2
    """An encoded Configuration: in force from the next slot on if it has the next epoch, else a no-op."""
    LEADS = 3
    """An encoded Ballot: the leader's first own entry. Applying it makes that the ballot in force."""


COMMAND: Final = int(EntryKind.COMMAND)
"""As a plain int, for the path of each command: an enum's member takes longer to look up and to compare."""


class Ballot(NamedTuple):
    """Ordered by round, then by replica. Replica ids are never reused, so no two proposers ever share a ballot."""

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
    """One replica of a configuration. `incarnation` was drawn when its directory was formatted: an empty disk is
    another replica.
    """

    id: int
    address: str
    incarnation: bytes


class Configuration(NamedTuple):
    """Who votes. `settings` is opaque here: limits that apply depends on live in it, so all replicas agree on them."""

    cluster: str
    epoch: int
    members: tuple[Member, ...]
    settings: bytes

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
        """A majority. Even sizes are legal: 2 of 2, 3 of 4."""
        return len(self.members) // 2 + 1


# --- what must be durable ---------------------------------------------------------------------------------------------


class Promised(NamedTuple):
    """From now on nothing below `ballot` is accepted or promised here. Never decreases."""

    ballot: Ballot


class ChosenTo(NamedTuple):
    """Every slot up to this one holds its chosen value in what was written before.

    Nothing waits for its sync: it only saves a restarted replica from learning those slots again.
    """

    slot: int


Record: TypeAlias = Promised | Entry | ChosenTo
"""An entry replaces whatever its slot held before."""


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
    """In force at snapshot_slot; None: the one that the group was formed with."""
    chosen: int = 0
    """The highest ChosenTo; at least snapshot_slot."""
    doubtful: frozenset[int] = frozenset()
    """Slots whose last record was written and may have been acknowledged, but cannot be read any more.

    Where such a slot lies within `entries`, an older record of it or `Entry(slot, NO_BALLOT, EntryKind.NOOP, b"")` is
    its placeholder.
    """


# --- the values of LEADS and CONFIGURATION entries --------------------------------------------------------------------


def encode_ballot(ballot: Ballot) -> bytes:
    """The value of a LEADS entry."""
    return ballot.round.to_bytes(8, "big") + ballot.replica.to_bytes(4, "big")


def decode_ballot(value: bytes) -> Ballot:
    """What `encode_ballot` wrote."""
    assert len(value) == 12
    return Ballot(int.from_bytes(value[:8], "big"), int.from_bytes(value[8:], "big"))


def encode_configuration(configuration: Configuration) -> bytes:
    """The value of a CONFIGURATION entry: integers as eight bytes, everything else with its length before it."""
    parts = [_sized(configuration.cluster.encode()), _number(configuration.epoch), _sized(configuration.settings)]
    for member in configuration.members:
        parts += [_number(member.id), _sized(member.address.encode()), _sized(member.incarnation)]
    return b"".join(parts)


def decode_configuration(value: bytes) -> Configuration:
    """What `encode_configuration` wrote."""
    cluster, at = _read_sized(value, 0)
    epoch, at = _read_number(value, at)
    settings, at = _read_sized(value, at)
    members = []
    while at < len(value):
        number, at = _read_number(value, at)
        address, at = _read_sized(value, at)
        incarnation, at = _read_sized(value, at)
        members.append(Member(number, address.decode(), incarnation))
    return Configuration(cluster.decode(), epoch, tuple(members), settings)


def _number(number: int) -> bytes:
    return number.to_bytes(8, "big")


def _sized(data: bytes) -> bytes:
    return _number(len(data)) + data


def _read_number(value: bytes, at: int) -> tuple[int, int]:
    assert at + 8 <= len(value), "a configuration entry is cut short"
    return int.from_bytes(value[at : at + 8], "big"), at + 8


def _read_sized(value: bytes, at: int) -> tuple[bytes, int]:
    size, at = _read_number(value, at)
    assert at + size <= len(value), "a configuration entry is cut short"
    return value[at : at + size], at + size
