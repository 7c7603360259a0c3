# SPDX-License-Identifier: Apache-2.0
"""The group's membership as the log records it: members, learners, and the ids that are used up.

Only this module assigns replica ids. Each is one above the highest ever in the log, so none is used twice.
Configuration entries alone decide who votes; a learner has only an id, an address, and a request to become a member.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from replicas.machine.log_commands import Admit
from replicas.paxos.values import Configuration, Member

__all__ = ["LEARNERS_MAX", "Learner", "Roster"]

LEARNERS_MAX: Final = 16
"""The most learners at one time. Replacing a whole group of seven needs seven."""

GONE_MAX: Final = 256
"""The most addresses of former members that are remembered, for operators only: `has_left` needs none."""


class Learner(NamedTuple):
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
        self.learners: dict[int, Learner] = {}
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
        for learner in [self.learners.pop(replica) for replica in members if replica in self.learners]:
            if not learner.asked:
                self.unasked[learner.id] = None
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
            learner = self.learners[known]
            replaces, asked = request.replaces or learner.replaces, request.asked or learner.asked
            self.learners[known] = learner._replace(replaces=replaces, asked=asked)
            return
        for other in [other for other in self.learners.values() if other.address == request.address]:
            # The directory at that address was replaced, so this learner will not come back.
            self.dismiss(other.id)
        if len(self.learners) < LEARNERS_MAX:
            self.top += 1
            self.learners[self.top] = Learner(self.top, *request)

    def dismiss(self, replica: int) -> None:
        """Removes a learner. Its id stays used up."""
        learner = self.learners.pop(replica, None)
        if learner is not None:
            self._record_gone(replica, learner.address)
            self.changes += 1

    def find(self, incarnation: bytes) -> int:
        """The id of the member or learner with this directory; 0 when there is none."""
        members = {member.incarnation: member.id for member in self.members.values()}
        learners = {learner.incarnation: learner.id for learner in self.learners.values()}
        return {**learners, **members}.get(incarnation, 0)

    def has_left(self, replica: int) -> bool:
        """Whether this id was assigned once and is no longer in use. That is final."""
        return 0 < replica <= self.top and replica not in self.members and replica not in self.learners

    def _record_gone(self, replica: int, address: str) -> None:
        self.gone[replica] = address
        while len(self.gone) > GONE_MAX:
            del self.gone[next(iter(self.gone))]

    # --- for snapshots

    def dump(self) -> tuple[Any, ...]:
        members, learners = tuple(map(tuple, self.members.values())), tuple(map(tuple, self.learners.values()))
        return self.top, members, learners, tuple(self.unasked), tuple(self.gone.items())

    def load(self, top: int, members: Any, learners: Any, unasked: Any, gone: Any) -> None:
        """The inverse of `dump`."""
        self.top = top
        self.members = {fields[0]: Member(*fields) for fields in members}
        self.learners = {fields[0]: Learner(*fields) for fields in learners}
        self.unasked = dict.fromkeys(unasked)
        self.gone = dict(gone)
