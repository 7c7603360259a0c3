# SPDX-License-Identifier: Apache-2.0
"""A leader's answers to requests that list, add, replace or remove members, or transfer leadership.

Each request is idempotent and is repeated until it is done; the answer reports its progress. So either side may be
interrupted at any time. An answer is a dict: `say` is one sentence for people; `done` or `refused` ends the retries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.limits import NAME_BYTES_MAX, OP_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import Configuration
from replicas.replica.members.admission import Admission
from replicas.replica.members.known_peers import removed
from replicas.replica.members.reconfiguration import MEMBERS_MAX, Reconfiguration

__all__ = ["PREFIX", "Answer", "MemberRequests", "done", "refuse", "unknown_query", "wait"]

PREFIX: Final = "members."
"""What the queries begin with that only a leader can answer."""

DIGITS_MAX: Final = 20
"""No id has more digits, and `int` raises ValueError for some thousands."""

Answer = dict[str, Any]


def done(say: str) -> Answer:
    """The request is fulfilled."""
    return {"done": True, "say": say}


def wait(say: str) -> Answer:
    """It is under way: ask again."""
    return {"done": False, "say": say}


BEGUN: Final[Answer] = {**wait("this replica is being admitted"), "begun": True}
"""The answer to a learner whose admission needs no operator."""


def refuse(say: str) -> Answer:
    """It will not be done, and nothing was changed."""
    return {"done": False, "refused": True, "say": say}


def unknown_query(query_name: str, arguments: tuple[Any, ...]) -> ProtocolError:
    return ProtocolError(f"no question {query_name[:OP_BYTES_MAX]!r} with {len(arguments)} arguments is known")


def _longest(words: tuple[Any, ...]) -> int:
    """These arguments go into the log, and stay in the roster of every replica."""
    return max((len(word) for word in words if isinstance(word, str | bytes)), default=0)


class MemberRequests:
    """Answers requests during one leadership.

    Args:
        genesis: the configuration that the group was formed with.
        submit: puts a command into the log.

    """

    def __init__(
        self,
        paxos: Consensus,
        machine: Machine,
        changing: Reconfiguration,
        genesis: Configuration,
        submit: Callable[[log_commands.Logged], None],
    ) -> None:
        self._paxos = paxos
        self._roster = machine.roster
        self._reconfiguration = changing
        self._genesis = genesis
        self._submit = submit

    def answer(self, query_name: str, arguments: tuple[Any, ...], now_ms: int) -> Answer:
        """The answer to `members.<something>`.

        Raises:
            ProtocolError: the query or its arguments are unknown.

        """
        match query_name.removeprefix(PREFIX), arguments:
            case "add" | "replace" | "join" | "remove", _ if not self._paxos.has_peers:
                answer = refuse(
                    "a database keeps this group's log, and its members are the servers that run: start one with the"
                    " same --database, or stop one"
                )
            case "add" | "replace" | "join", words if (longest := _longest(words)) > NAME_BYTES_MAX:
                answer = refuse(f"a word of {longest} characters: NAME_BYTES_MAX = {NAME_BYTES_MAX} are the most")
            case "list", ():
                answer = self._list(now_ms)
            case "add", (str(address), bytes(incarnation)) if incarnation:
                answer = self._add(address, incarnation, now_ms)
            case "replace", (str(old), str(address), bytes(incarnation)) if incarnation:
                answer = self._replace(old, address, incarnation, now_ms)
            case "remove", (str(target),):
                answer = self._remove(target, now_ms)
            case "transfer", (str(target), int(former)):
                answer = self._transfer(target, former, now_ms)
            case "join", (str(address), bytes(incarnation), str(replaces), int(replica)) if incarnation:
                answer = self._join(address, incarnation, replaces, replica)
            case _:
                raise unknown_query(query_name, arguments)
        return {**answer, "servers": list(self._paxos.configuration.addresses.values()), "leader": self._paxos.replica}

    # --- listing and finding

    def _list(self, now_ms: int) -> Answer:
        chosen, present = self._paxos.chosen, self._paxos.present()
        leader = self._paxos.replica
        rows: list[Answer] = []
        for member in self._paxos.configuration.members:
            role = "leader" if member.id == leader else "member"
            state = "up" if member.id in present else "not reached, or far behind"
            rows.append({"replica": member.id, "address": member.address, "role": role, "state": state})
        for learner in self._roster.learners.values():
            state = self._state_of(learner.id, now_ms)
            replaces = {"replaces": learner.replaces} if learner.replaces else {}
            row = {"replica": learner.id, "address": learner.address, "role": "newcomer", "state": state, **replaces}
            rows.append(row)
        return {
            **done(f"{len(present)} of {len(self._paxos.configuration.members)} members are up"),
            "cluster": self._paxos.configuration.cluster,
            "epoch": self._paxos.configuration.epoch,
            "chosen": chosen,
            "members": rows,
        }

    def _state_of(self, learner: int, now_ms: int) -> str:
        if not self._reconfiguration.is_here(learner, now_ms):
            return "not reached"
        return self._reconfiguration.learners[learner].describe(self._paxos.chosen)

    def _members(self) -> str:
        return ", ".join(f"{member.id} at {member.address}" for member in self._paxos.configuration.members)

    def _find(self, target: str) -> int | None:
        """The id of the replica that an operator means, by number or by address; former ones, too."""
        if target.isascii() and target.isdecimal():
            number = int(target[:DIGITS_MAX])
            return number if 0 < number <= self._roster.top else None
        known = {replica: address for replica, address in self._roster.gone.items() if address == target}
        known |= {learner.id: learner.address for learner in self._roster.learners.values()}
        known |= self._paxos.configuration.addresses
        return next((replica for replica, address in reversed(known.items()) if address == target), None)

    def _address_of(self, replica: int) -> str:
        learners = {learner.id: learner.address for learner in self._roster.learners.values()}
        return (learners | self._paxos.configuration.addresses).get(replica, "")

    def _unknown(self, target: str) -> Answer:
        return refuse(f"there is no replica {target} in this group: its members are {self._members()}")

    # --- adding

    def _add(self, address: str, incarnation: bytes, now_ms: int, replaces: int = 0) -> Answer:
        """Makes the replica with this incarnation a member."""
        known = self._roster.find(incarnation)
        if known in self._roster.members:
            if known in self._roster.unasked:
                self._submit(log_commands.Admit(address, incarnation, 0, True))
            return done(f"{address} is a member: replica {known}")
        learner = self._roster.learners.get(known)
        refusal = self._refusal_of_address(address, replaces) if learner is None else None
        refusal = refusal or self._refusal_of_replacement(replaces, known)
        if refusal is not None:
            return refusal
        if learner is None or not learner.asked or (replaces and learner.replaces != replaces):
            self._submit(log_commands.Admit(address, incarnation, replaces, True))
            return wait(f"{address} is being admitted")
        return self._progress(learner.id, address, now_ms)

    def _progress(self, replica: int, address: str, now_ms: int) -> Answer:
        if self._reconfiguration.is_near(replica, now_ms) and self._reconfiguration.hindrance:
            return wait(f"replica {replica} at {address} waits: {self._reconfiguration.hindrance}")
        state = self._state_of(replica, now_ms)
        if state == "not reached":
            return wait(f"replica {replica} at {address} is not reached: is its process running?")
        return wait(f"replica {replica} at {address} {state}")

    def _refusal_of_address(self, address: str, replaces: int) -> Answer | None:
        members = self._paxos.configuration.addresses
        for member, other in members.items():
            if other == address and member != replaces:
                return refuse(
                    f"{address} is the address of replica {member}, which is a member, but not the one that answers"
                    f" there: if its data is gone, run `dthreading members replace {member} {address}`"
                )
        coming = [learner for learner in self._roster.learners.values() if learner.replaces not in members]
        if replaces not in members and len(members) + len(coming) >= MEMBERS_MAX:
            return refuse(
                f"the group has {len(members)} members and {len(coming)} learners, and {MEMBERS_MAX} are the most:"
                " remove one first, or replace one"
            )
        return None

    def _refusal_of_replacement(self, place: int, known: int) -> Answer | None:
        """Two operators may replace the same member at once. `known` is the id of this replacement, or 0."""
        for other in self._roster.learners.values():
            if place and other.replaces == place and other.id != known and (not known or other.id < known):
                return refuse(
                    f"replica {other.id} at {other.address} is about to take the place of replica {place}: wait for it,"
                    f" or run `dthreading members remove {other.id}` first"
                )
        return None

    def _join(self, address: str, incarnation: bytes, replaces: str, replica: int) -> Answer:
        """A learner asks to join; or a replica that already has an id asks for the members' addresses."""
        if self._roster.has_left(replica):
            return {**refuse(removed(replica, self._paxos.configuration.cluster)), "removed": True}
        known = self._roster.find(incarnation)
        place_known = self._address_of(known)
        if place_known not in {"", address}:
            return refuse(
                f"this is replica {known}, which the others look for at {place_known}, and it was started at {address}:"
                " to move it, let a learner on an empty data directory take its place"
            )
        if not known:
            place = self._find(replaces) if replaces else 0
            if place is None:
                return wait(self._unknown(replaces)["say"] + " (--replace)")
            refusal = self._refusal_of_address(address, place)
            if refusal is not None:
                return wait(refusal["say"])
            self._submit(log_commands.Admit(address, incarnation, place, bool(place)))
            return {**BEGUN}
        seeds = tuple(self._paxos.configuration.addresses.items())
        admission = Admission(known, self._genesis, seeds).encode()
        return {**done(f"this is replica {known}"), "admission": admission, "epoch": self._paxos.configuration.epoch}

    # --- removing and replacing

    def _remove(self, target: str, now_ms: int) -> Answer:
        replica = self._find(target)
        if replica is None:
            return self._unknown(target)
        if replica in self._roster.learners:
            self._submit(log_commands.Dismiss(replica))
            return wait(f"replica {replica}, which is not a member yet, is being dismissed")
        return self._take_out(replica, now_ms)

    def _take_out(self, replica: int, now_ms: int) -> Answer:
        if replica not in self._paxos.configuration.ids:
            return done(f"replica {replica} is no member any more: the members are {self._members()}")
        if self._paxos.changing:
            return wait("another change of the members is being decided")
        new = self._reconfiguration.without(replica)
        refusal = self._reconfiguration.refusal_reason(new, now_ms)
        if refusal:
            if self._reconfiguration.is_new_leader(now_ms) and new:
                return wait("a new leader looks who is there")
            return refuse(f"replica {replica} is not removed: {refusal}")
        if replica == self._paxos.replica:
            self._paxos.hand_over(next(iter(self._reconfiguration.successors(new)), None))
            return wait(f"replica {replica} leads, and hands over first")
        self._reconfiguration.propose(new)
        return wait(f"the group is deciding to go on without replica {replica}")

    def _replace(self, old: str, address: str, incarnation: bytes, now_ms: int) -> Answer:
        place = self._find(old)
        if place is None:
            return self._unknown(old)
        known = self._roster.find(incarnation)
        if place in self._roster.learners:
            return refuse(f"replica {place} is not a member yet: run `dthreading members remove {place}`")
        if place not in self._paxos.configuration.ids:
            if known in self._roster.members or known in self._roster.learners:
                return self._add(address, incarnation, now_ms)
            return refuse(
                f"replica {place} is no member any more, so nobody can take its place:"
                f" run `dthreading members add {address}`"
            )
        if known == place:
            return refuse(f"replica {place} cannot replace itself: {address} is where it listens")
        if known in self._roster.members and known not in self._roster.unasked:
            return refuse(
                f"{address} is a member already, replica {known}: to take replica {place} out, run"
                f" `dthreading members remove {place}`"
            )
        if known in self._roster.members:
            # It has just joined on its own, and became a member beside the one that it was meant to replace.
            return self._take_out(place, now_ms)
        return self._add(address, incarnation, now_ms, place)

    # --- transferring leadership

    def _transfer(self, target: str, former: int, now_ms: int) -> Answer:
        """Hands over to `target`, or with "" to anybody but `former` (0 in the first request)."""
        leader = self._paxos.replica
        wanted = self._find(target) if target else 0
        if wanted is None or (wanted and wanted not in self._paxos.configuration.ids):
            return self._unknown(target)
        if leader == wanted or (not wanted and former not in {0, leader}):
            return done(f"replica {leader} leads")
        if len(self._paxos.configuration.members) == 1:
            return refuse(f"replica {leader} is the only member, so nobody else can lead")
        successors = self._reconfiguration.successors(self._paxos.configuration.ids)
        if not successors or (wanted and wanted not in successors):
            if self._reconfiguration.is_new_leader(now_ms):
                return wait("a new leader looks who is there")
            who = f"replica {wanted}" if wanted else "any other member"
            return refuse(f"replica {leader} goes on leading: {who} cannot be reached or lags behind")
        self._paxos.hand_over(wanted or None)
        return wait(f"replica {leader} hands over")
