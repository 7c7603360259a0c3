# SPDX-License-Identifier: Apache-2.0
"""The replicas that this one links with and lets in: members and learners from the log, and those that are ahead.

A replica that was away knows only old members, of which none may be left. So it accepts a peer whose id has not been
assigned as far as it knows: that peer comes from a part of the log that this replica is about to learn.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dthreading.wire.group_ids import descends
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus

__all__ = ["GIVEN_UP", "LATER", "MET_MAX", "REMOVED", "KnownPeers", "PeerRefusal", "given_up", "removed"]

REMOVED: Final = "removed"
"""The code of a refusal after which a replica need not come again."""

GIVEN_UP: Final = "given_up"
"""The code of the refusal of a replica whose group was given up for another one, made of a survivor's directory."""

LATER: Final = "later"
"""The code of a transient refusal, which is not worth a log line."""

MET_MAX: Final = 64
"""The most replicas known only from their introductions; each is a link to dial. All members and learners of a group
are less than half as many.
"""


class PeerRefusal(NamedTuple):
    """Why a peer is refused. `code` is `REMOVED`, `GIVEN_UP`, `LATER` or "wrong_group"."""

    code: str
    reason: str


class KnownPeers:
    """The other replicas, their addresses, and whether one that introduces itself is let in.

    Args:
        paxos: knows the configuration, perhaps a moment before the machine does.
        seeds: (id, address) of members that a learner was told of.

    """

    def __init__(self, paxos: Consensus, machine: Machine, seeds: tuple[tuple[int, str], ...]) -> None:
        self._paxos = paxos
        self._met = dict(seeds)
        self._seen = -1  # the roster's count of changes at the last `refresh`
        self.ruling_since = machine.applied
        """The slot of the present configuration, or a later one: an entry beyond it shows that the change is over, for
        it was chosen by a majority of the new members, and each of these had learned all before it."""
        self._find_guides(machine)

    def met(self, replica: int, address: str, machine: Machine) -> None:
        """A replica that `refusal_reason` has let in has given its address."""
        roster = machine.roster
        if replica not in roster.members and replica not in roster.learners and self._met.get(replica) != address:
            self._met[replica] = address
            if len(self._met) > MET_MAX:
                del self._met[next(iter(self._met))]
            self._seen = -1

    def state_replaced(self, machine: Machine) -> None:
        """The state was replaced by a peer's snapshot."""
        self.ruling_since = machine.applied
        self._seen = -1

    def is_outdated(self, machine: Machine) -> bool:
        """Whether the links may have changed since the last `refresh`."""
        return self._seen != machine.roster.changes

    def refresh(self, machine: Machine) -> dict[int, str]:
        """Returns the new `links`."""
        self._seen = machine.roster.changes
        self._find_guides(machine)
        return self.links(machine)

    def _find_guides(self, machine: Machine) -> None:
        for replica in [replica for replica in self._met if self._is_past(replica, machine)]:
            del self._met[replica]
        own, roster = self._paxos.replica, machine.roster
        # Learners last: one that was as new as this replica when it went away may be all that is left of the group.
        known = (*self._met, *roster.members, *roster.learners)
        self._paxos.guides = tuple(replica for replica in known if replica != own)

    def links(self, machine: Machine) -> dict[int, str]:
        """The addresses of all others that this replica is to be linked with."""
        if not self._paxos.has_peers:
            return {}
        roster = machine.roster
        links = {learner.id: learner.address for learner in roster.learners.values()}
        links |= self._paxos.configuration.addresses
        links |= self._met
        links.pop(self._paxos.replica, None)
        return links

    def _is_past(self, replica: int, machine: Machine) -> bool:
        """Whether the roster knows better than that replica's introduction or seed."""
        roster = machine.roster
        if roster.has_left(replica):
            return True
        # What a learner was told of a member is newer than what it has read so far.
        learns = self._paxos.replica not in roster.members
        return not learns and (replica in roster.members or replica in roster.learners)

    def refusal_reason(self, replica: int, incarnation: bytes, machine: Machine) -> PeerRefusal | None:
        """Why that replica is refused, if it is."""
        roster, configuration = machine.roster, self._paxos.configuration
        group = configuration.cluster
        known = roster.learners.get(replica) or roster.members.get(replica)
        for member in configuration.members:
            if member.id == replica:
                known = member
        if known is not None:
            if known.incarnation == incarnation:
                return None
            return PeerRefusal("wrong_group", f"replica {replica} is not who it was: its data directory was made anew")
        if roster.has_left(replica):
            if self._paxos.chosen > self.ruling_since:
                return PeerRefusal(REMOVED, removed(replica, group))
            return PeerRefusal(LATER, f"replica {replica} is no member of the group {group} any more")
        return None


def given_up(replica: int, former: str, group: str) -> str:
    """The message for a replica of the group that this one was recovered from; "" for any other group."""
    if not descends(group, former):
        return ""
    return (
        f"the group {former} was given up, and the group {group} goes on with what a replica or a backup of it held:"
        f" replica {replica} is no part of it; to bring this machine in again, start it on an empty data directory with"
        " --join"
    )


def removed(replica: int, group: str) -> str:
    """The message for a replica that was removed."""
    return (
        f"replica {replica} was removed from the group {group} and never comes back: to bring this machine in again,"
        " start it on an empty data directory with --join, and it gets a new id"
    )
