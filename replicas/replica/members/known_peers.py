# SPDX-License-Identifier: Apache-2.0
"""Decides which replicas this one connects to, and which it accepts.

The *roster* is the state's list of members and learners. A peer *introduces* itself when it connects, with its id,
address and incarnation (the random identity of its data directory).

The roster alone is not enough. A replica that was away knows only old members, of which none may be left. If it refused
all others, it could never catch up. So it accepts a peer whose id has not been assigned as far as it knows: that peer
comes from a part of the log that this replica is about to learn.

This module also defines the `Admission`, from which a new replica knows its first peers.
"""

from typing import Final, NamedTuple

from dthreading.wire.codec import pack, unpack
from dthreading.wire.identifiers import descends
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import Configuration, decode_configuration, encode_configuration

REMOVED: Final = "removed"
"""The code that refuses a replica for good, because it was removed from the group."""

GIVEN_UP: Final = "given_up"
"""The code that refuses a replica of an abandoned group, from whose data the present group was recovered."""

LATER: Final = "later"
"""The code of a transient refusal, which is not worth a log line."""

WRONG_GROUP: Final = "wrong_group"
"""The code of a refusal that is due to the replicas' configuration, or to a data directory that was recreated."""

INTRODUCED_MAX: Final = 64
"""The most replicas that are known only from their introductions. Each costs a link, and no group has half as many."""


class PeerRefusal(NamedTuple):
    """The reason for refusing a peer. `code` is one of the constants above."""

    code: str
    reason: str


class KnownPeers:
    """The other replicas, their addresses, and whether one that introduces itself is let in.

    Args:
        paxos: knows the configuration, perhaps a moment before the machine does.
        seeds: (id, address) of members from a learner's admission.

    """

    def __init__(self, paxos: Consensus, machine: Machine, seeds: tuple[tuple[int, str], ...]) -> None:
        self._paxos = paxos
        self._introduced = dict(seeds)  # the addresses that come from seeds and introductions, not from the log
        self._roster_changes: int | None = None  # the roster's count at the last `refresh`; None forces the next
        self.configuration_slot = machine.applied
        """The slot of the present configuration, or a later one. `Membership` advances it.

        Once an entry beyond it is chosen, a majority of the new members has the whole log, and a removed replica may
        be told to exit.
        """
        self._update_guides(machine)

    def record_introduction(self, replica: int, address: str, machine: Machine) -> None:
        """Records the address of a peer that was let in, unless the roster has that peer."""
        roster = machine.roster
        if replica in roster.members or replica in roster.learners or self._introduced.get(replica) == address:
            return
        self._introduced[replica] = address
        if len(self._introduced) > INTRODUCED_MAX:
            oldest = next(iter(self._introduced))
            del self._introduced[oldest]
        self._roster_changes = None

    def state_replaced(self, machine: Machine) -> None:
        """Marks the links as outdated, after a peer's snapshot has replaced the state."""
        self.configuration_slot = machine.applied
        self._roster_changes = None

    def is_outdated(self, machine: Machine) -> bool:
        """Whether the links may have changed since the last `refresh`."""
        return self._roster_changes != machine.roster.changes

    def refresh(self, machine: Machine) -> dict[int, str]:
        """Catches up with the roster, and returns the new `links`."""
        self._roster_changes = machine.roster.changes
        self._update_guides(machine)
        return self.links(machine)

    def _update_guides(self, machine: Machine) -> None:
        """Forgets superseded addresses, and tells consensus which replicas a learner may fetch from (its guides)."""
        for replica in list(self._introduced):
            if self._is_superseded(replica, machine):
                del self._introduced[replica]
        own = self._paxos.replica
        roster = machine.roster
        # Learners are included: while this replica was away, they may have been promoted and replaced all the members.
        guides = (*self._introduced, *roster.members, *roster.learners)
        self._paxos.guides = tuple(replica for replica in guides if replica != own)

    def links(self, machine: Machine) -> dict[int, str]:
        """The addresses of all others that this replica is to be linked with."""
        if not self._paxos.has_peers:
            return {}
        roster = machine.roster
        links = {learner.id: learner.address for learner in roster.learners.values()}
        links |= self._paxos.configuration.addresses
        links |= self._introduced
        links.pop(self._paxos.replica, None)
        return links

    def _is_superseded(self, replica: int, machine: Machine) -> bool:
        """Whether the roster supersedes the address that came from the replica's introduction or seed."""
        roster = machine.roster
        if roster.has_left(replica):
            return True
        # A learner's seeds are newer than the part of the log that it has read so far.
        if self._paxos.replica not in roster.members:
            return False
        return replica in roster.members or replica in roster.learners

    def refusal_reason(self, replica: int, incarnation: bytes, machine: Machine) -> PeerRefusal | None:
        """Returns why a peer that introduces itself is refused, or None if it is let in."""
        roster = machine.roster
        configuration = self._paxos.configuration
        group = configuration.cluster
        members = {member.id: member for member in configuration.members}  # may be newer than the roster
        peer = members.get(replica) or roster.learners.get(replica) or roster.members.get(replica)
        if peer is not None:
            if peer.incarnation == incarnation:
                return None
            return PeerRefusal(
                WRONG_GROUP, f"replica {replica} has lost its identity: its data directory was recreated"
            )
        if roster.has_left(replica):
            if self._paxos.chosen > self.configuration_slot:
                return PeerRefusal(REMOVED, removed_message(replica, group))
            return PeerRefusal(LATER, f"replica {replica} is no longer a member of the group {group}")
        return None


def given_up_message(replica: int, former: str, group: str) -> str:
    """The message for a replica of the group that this one was recovered from; "" for any other group."""
    if not descends(group, former):
        return ""
    return (
        f"the group {former} was given up, and the group {group} was made from one of its replicas or backups: replica"
        f" {replica} is not a member of the new group; to add this host again, start it on an empty data directory"
        " with --join"
    )


def removed_message(replica: int, group: str) -> str:
    """The message for a replica that was removed."""
    return (
        f"replica {replica} was removed from the group {group} and cannot rejoin it: to add this host again, start it"
        " on an empty data directory with --join, and it gets a new id"
    )


_MARK: Final = b"\x80"
"""The first byte of an encoded admission. A founding member stores a `formation.Phase` in that byte instead."""


class Admission(NamedTuple):
    """A replica's place in its group. A learner receives it when it is admitted, and stores it in its directory.

    A learner reads the log from the first slot, or from a snapshot. So it starts with the configuration that the group
    was formed with, and finds every later one in the log. The first members may be long gone, so it also stores the
    addresses of the present ones, as `seeds`.
    """

    replica: int
    genesis: Configuration
    """The group as it was formed."""
    seeds: tuple[tuple[int, str], ...]
    """The (id, address) of each replica that was a member when this one was admitted."""

    def encode(self) -> bytes:
        """Returns the admission as it is sent to the learner, and stored in its identity file."""
        return _MARK + pack((self.replica, encode_configuration(self.genesis), self.seeds))

    @classmethod
    def decode(cls, data: bytes) -> Admission | None:
        """The inverse of `encode`. Returns None if `data` is not marked as an admission."""
        if not data.startswith(_MARK):
            return None
        replica, genesis, seeds = unpack(data.removeprefix(_MARK))
        return cls(replica, decode_configuration(genesis), seeds)

    @classmethod
    def of(cls, formation: bytes, incarnation: bytes) -> Admission:
        """Derives the admission from the fields of an identity file. A founding member gets one without seeds.

        `formation` must not be a `CorruptionMark`.
        """
        admission = cls.decode(formation)
        if admission is not None:
            return admission
        genesis = decode_configuration(formation[1:])  # after the byte of its `Phase`
        replica = next(member.id for member in genesis.members if member.incarnation == incarnation)
        return cls(replica, genesis, seeds=())
