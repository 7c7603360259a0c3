# SPDX-License-Identifier: Apache-2.0
"""The group's membership as the log records it: members, newcomers, and the ids that are used up.

Only this module assigns replica ids. Each is one above the highest ever in the log, so none is used twice.
Configuration entries alone decide who votes; a newcomer has only an id, an address, and a request to become a member.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from replicas.machine.log_commands import Admit
from replicas.paxos.values import Configuration, Member

__all__ = ["NEWCOMERS_MAX", "Newcomer", "Roster"]

NEWCOMERS_MAX: Final = 16
"""The most newcomers at one time. Replacing a whole group of seven needs seven."""

GONE_MAX: Final = 256
"""The most addresses of former members that are remembered, for operators only: `has_left` needs none."""


class Newcomer(NamedTuple):
    """A learner that becomes a member once it has caught up."""

    id: int
    address: str
    incarnation: bytes
    replaces: int
    """The member whose place it takes, or 0."""
    asked: bool
    """Whether an operator has named it; otherwise it joined by itself."""


class Roster:
    def __init__(self, configuration: Configuration | None = None) -> None:
        self.top = 0
        """The highest id ever assigned."""
        self.members: dict[int, Member] = {}
        self.newcomers: dict[int, Newcomer] = {}
        self.unasked: dict[int, None] = {}
        """Members that joined by themselves and that no operator has named since."""
        self.gone: dict[int, str] = {}
        self.changes = 0
        """Counts changes, so that observers notice them. Local to this replica."""
        if configuration is not None:
            self.configure(configuration)

    def configure(self, configuration: Configuration) -> None:
        """Makes these the members."""
        members = {member.id: member for member in configuration.members}
        for former in self.members.values():
            if former.id not in members:
                self._record_gone(former.id, former.address)
        for newcomer in [self.newcomers.pop(replica) for replica in members if replica in self.newcomers]:
            if not newcomer.asked:
                self.unasked[newcomer.id] = None
        self.unasked = {replica: None for replica in self.unasked if replica in members}
        self.members = members
        self.top = max((self.top, *members))
        self.changes += 1

    def admit(self, request: Admit) -> None:
        """Assigns an id to a new replica; for a known one, updates its request."""
        self.changes += 1
        known = self.find(request.incarnation)
        if known in self.members:
            if request.asked and not request.replaces:
                # Otherwise it joined by itself just before, and the member that it was to replace must still go.
                self.unasked.pop(known, None)
            return
        if known:
            newcomer = self.newcomers[known]
            replaces, asked = request.replaces or newcomer.replaces, request.asked or newcomer.asked
            self.newcomers[known] = newcomer._replace(replaces=replaces, asked=asked)
            return
        for other in [other for other in self.newcomers.values() if other.address == request.address]:
            # The directory at that address was replaced, so this newcomer will not come back.
            self.dismiss(other.id)
        if len(self.newcomers) < NEWCOMERS_MAX:
            self.top += 1
            self.newcomers[self.top] = Newcomer(self.top, *request)

    def dismiss(self, replica: int) -> None:
        """Removes a newcomer. Its id stays used up."""
        newcomer = self.newcomers.pop(replica, None)
        if newcomer is not None:
            self._record_gone(replica, newcomer.address)
            self.changes += 1

    def find(self, incarnation: bytes) -> int:
        """The id of the member or newcomer with this directory; 0 when there is none."""
        members = {member.incarnation: member.id for member in self.members.values()}
        newcomers = {newcomer.incarnation: newcomer.id for newcomer in self.newcomers.values()}
        return {**newcomers, **members}.get(incarnation, 0)

    def has_left(self, replica: int) -> bool:
        """Whether this id was assigned once and is no longer in use. That is final."""
        return 0 < replica <= self.top and replica not in self.members and replica not in self.newcomers

    def _record_gone(self, replica: int, address: str) -> None:
        self.gone[replica] = address
        while len(self.gone) > GONE_MAX:
            del self.gone[next(iter(self.gone))]

    # --- for snapshots

    def dump(self) -> tuple[Any, ...]:
        members, newcomers = tuple(map(tuple, self.members.values())), tuple(map(tuple, self.newcomers.values()))
        return self.top, members, newcomers, tuple(self.unasked), tuple(self.gone.items())

    def load(self, top: int, members: Any, newcomers: Any, unasked: Any, gone: Any) -> None:
        """The inverse of `dump`."""
        self.top = top
        self.members = {fields[0]: Member(*fields) for fields in members}
        self.newcomers = {fields[0]: Newcomer(*fields) for fields in newcomers}
        self.unasked = dict.fromkeys(unasked)
        self.gone = dict(gone)
