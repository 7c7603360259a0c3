# SPDX-License-Identifier: Apache-2.0
"""The group's membership as the log records it: members, learners, and the ids that are used up.

Only this module assigns replica ids. Each is one above the highest ever in the log, so none is used twice.
Configuration entries alone decide who votes; a learner has only an id, an address, and a request to become a member.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from replicas.machine.log_commands import Admit
from replicas.paxos.values import Configuration, Member

LEARNERS_MAX: Final = 16
"""The most learners at one time. Replacing a whole group of seven needs seven."""

GONE_MAX: Final = 256
"""The most addresses of former members that are remembered, for operators only: `has_left` needs none."""


class Learner(NamedTuple):
    """A replica that receives the log without voting, and becomes a member once it has caught up."""

    id: int
    address: str
    incarnation: bytes
    """Identifies the replica's data directory."""
    replaces: int
    """The id of the member whose place the learner takes, or 0."""
    asked: bool
    """Whether an operator has asked for this replica; otherwise it joined by itself."""


class Roster:
    """The members and learners by id. Part of the replicated state."""

    def __init__(self, configuration: Configuration | None = None) -> None:
        self.top = 0
        """The highest id ever assigned."""
        self.members: dict[int, Member] = {}
        self.learners: dict[int, Learner] = {}
        self.unasked: dict[int, None] = {}
        """The members that joined by themselves, and that no operator has asked for since. A dict, for its order."""
        self.gone: dict[int, str] = {}
        """The addresses of the latest replicas that have left."""
        self.changes = 0
        """Counts changes, so that observers notice them. Local to this replica."""
        if configuration is not None:
            self.configure(configuration)

    def configure(self, configuration: Configuration) -> None:
        """Takes the members from a configuration. Learners among them are promoted."""
        members = {member.id: member for member in configuration.members}
        for former in self.members.values():
            if former.id not in members:
                self._record_gone(former.id, former.address)
        for replica in members:
            learner = self.learners.pop(replica, None)
            if learner is not None and not learner.asked:
                self.unasked[replica] = None
        self.unasked = {replica: None for replica in self.unasked if replica in members}
        self.members = members
        self.top = max((self.top, *members))
        self.changes += 1

    def admit(self, request: Admit) -> None:
        """Assigns an id to a new replica; for a known one, updates its request."""
        self.changes += 1
        replica = self.find(request.incarnation)
        if replica in self.members:
            # The replica has joined by itself before the operator's request arrived. That fulfils a request to add it,
            # but not one to replace a member, which still has to be removed.
            if request.asked and not request.replaces:
                self.unasked.pop(replica, None)
        elif replica:
            self._update_learner(self.learners[replica], request)
        else:
            self._add_learner(request)

    def _update_learner(self, learner: Learner, request: Admit) -> None:
        """Adds to what earlier requests have asked for. A later request never takes anything back."""
        if request.replaces:
            learner = learner._replace(replaces=request.replaces)
        if request.asked:
            learner = learner._replace(asked=True)
        self.learners[learner.id] = learner

    def _add_learner(self, request: Admit) -> None:
        """Gives the replica the next id, unless there are LEARNERS_MAX learners."""
        for other in list(self.learners.values()):
            if other.address == request.address:
                # The directory at that address was replaced, so this learner will not come back.
                self.dismiss(other.id)
        if len(self.learners) < LEARNERS_MAX:
            self.top += 1
            self.learners[self.top] = Learner(
                self.top, request.address, request.incarnation, request.replaces, request.asked
            )

    def dismiss(self, replica: int) -> None:
        """Removes a learner. Its id stays used up."""
        learner = self.learners.pop(replica, None)
        if learner is not None:
            self._record_gone(replica, learner.address)
            self.changes += 1

    def find(self, incarnation: bytes) -> int:
        """Returns the id of the member or learner whose data directory has this incarnation, or 0 if there is none."""
        replicas: list[Learner | Member] = [*self.learners.values(), *self.members.values()]
        ids = {replica.incarnation: replica.id for replica in replicas}
        return ids.get(incarnation, 0)

    def has_left(self, replica: int) -> bool:
        """Whether this id was assigned once and is no longer in use. That is final."""
        return 0 < replica <= self.top and replica not in self.members and replica not in self.learners

    def _record_gone(self, replica: int, address: str) -> None:
        self.gone[replica] = address
        while len(self.gone) > GONE_MAX:
            del self.gone[next(iter(self.gone))]

    # --- for snapshots

    def dump(self) -> tuple[object, ...]:
        """Returns the arguments of `load`, as plain tuples."""
        members = tuple(map(tuple, self.members.values()))
        learners = tuple(map(tuple, self.learners.values()))
        return self.top, members, learners, tuple(self.unasked), tuple(self.gone.items())

    def load(
        self,
        top: int,
        members: Iterable[Iterable[object]],
        learners: Iterable[Iterable[object]],
        unasked: Iterable[int],
        gone: Iterable[tuple[int, str]],
    ) -> None:
        """The inverse of `dump`."""
        self.top = top
        self.members = {member.id: member for member in map(Member._make, members)}
        self.learners = {learner.id: learner for learner in map(Learner._make, learners)}
        self.unasked = dict.fromkeys(unasked)
        self.gone = dict(gone)
