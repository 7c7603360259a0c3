# SPDX-License-Identifier: Apache-2.0
"""A leader's answers to requests that list, add, replace or remove members, or transfer leadership.

Each request is idempotent and is repeated until it is done; the answer reports its progress. So either side may be
interrupted at any time.

A new replica is identified by its *incarnation*, the random identity of its data directory, until the log gives it an
id. The *roster* is the state's list of members and learners. A replica is *asked* if an operator has requested its
admission, and *unasked* if it has joined by itself.
"""

from collections.abc import Callable
from typing import Any, Final

from dthreading.wire.admin.query_table import unknown_query
from dthreading.wire.admin.requests import RequestAnswer, ShownMember
from dthreading.wire.limits import NAME_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import Configuration
from replicas.replica.members.admission import Admission
from replicas.replica.members.answers import done, refuse, wait
from replicas.replica.members.known_peers import removed
from replicas.replica.members.reconfiguration import MEMBERS_MAX, Reconfiguration

__all__ = ["BEGUN", "MemberRequests"]

NO_REPLICA: Final = 0
"""Stands for no replica in requests, in the log and in the roster. Ids start at 1."""

DIGITS_MAX: Final = 20
"""The most digits of an id that an operator gives. No id is as long, and `int` refuses thousands of digits."""

BEGUN: Final[RequestAnswer] = {**wait("this replica is being admitted"), "begun": True}
"""The answer to a learner whose admission needs no operator."""

_NEW_LEADER: Final = "a new leader is checking which members are up"


def _longest_length(arguments: tuple[object, ...]) -> int:
    """The length of the longest string argument. It is limited because every replica keeps these in its roster."""
    return max((len(argument) for argument in arguments if isinstance(argument, str | bytes)), default=0)


class MemberRequests:
    """Answers requests from a leader's state.

    Args:
        genesis: the configuration that the group was formed with.
        submit: puts a command into the log.

    """

    def __init__(
        self,
        paxos: Consensus,
        machine: Machine,
        reconfiguration: Reconfiguration,
        genesis: Configuration,
        submit: Callable[[log_commands.Logged], None],
    ) -> None:
        self._paxos = paxos
        self._roster = machine.roster
        self._reconfiguration = reconfiguration
        self._genesis = genesis
        self._submit = submit

    def answer(self, query_name: str, arguments: tuple[Any, ...], now_ms: int) -> RequestAnswer:
        """The answer to `members.<something>`. Raises ProtocolError for an empty incarnation."""
        match query_name.removeprefix("members."), arguments:
            case "add" | "replace" | "join" | "remove", _ if not self._paxos.has_peers:
                answer = refuse(
                    "a database keeps this group's log, and its members are the servers that run: start one with the"
                    " same --database, or stop one"
                )
            case "add" | "replace" | "join", _ if _longest_length(arguments) > NAME_BYTES_MAX:
                longest = _longest_length(arguments)
                answer = refuse(f"an argument of {longest} characters exceeds NAME_BYTES_MAX = {NAME_BYTES_MAX}")
            case "list", ():
                answer = self._list(now_ms)
            case "add", (address, incarnation) if incarnation:
                answer = self._add(address, incarnation, now_ms)
            case "replace", (old, address, incarnation) if incarnation:
                answer = self._replace(old, address, incarnation, now_ms)
            case "remove", (target,):
                answer = self._remove(target, now_ms)
            case "transfer", (target, former):
                answer = self._transfer(target, former, now_ms)
            case "join", (address, incarnation, old, claimed_id) if incarnation:
                answer = self._join(address, incarnation, old, claimed_id, now_ms)
            case _:
                raise unknown_query(query_name, arguments)
        return {**answer, "servers": list(self._paxos.configuration.addresses.values()), "leader": self._paxos.replica}

    # --- listing and finding

    def _list(self, now_ms: int) -> RequestAnswer:
        chosen = self._paxos.chosen
        present = self._paxos.present()
        leader = self._paxos.replica
        rows: list[ShownMember] = []
        for member in self._paxos.configuration.members:
            role = "leader" if member.id == leader else "member"
            state = "up" if member.id in present else "not reached, or far behind"
            rows.append({"replica": member.id, "address": member.address, "role": role, "state": state})
        for learner in self._roster.learners.values():
            state = self._describe_learner(learner.id, now_ms)
            row: ShownMember = {"replica": learner.id, "address": learner.address, "role": "newcomer", "state": state}
            if learner.replaces:
                row["replaces"] = learner.replaces
            rows.append(row)
        return {
            **done(f"{len(present)} of {len(self._paxos.configuration.members)} members are up"),
            "cluster": self._paxos.configuration.cluster,
            "epoch": self._paxos.configuration.epoch,
            "chosen": chosen,
            "members": rows,
        }

    def _describe_learner(self, learner: int, now_ms: int) -> str:
        if not self._reconfiguration.is_reachable(learner, now_ms):
            return "not reached"
        return self._reconfiguration.learners[learner].describe(self._paxos.chosen)

    def _describe_members(self) -> str:
        return ", ".join(f"{member.id} at {member.address}" for member in self._paxos.configuration.members)

    def _find(self, target: str) -> int | None:
        """The id of the replica that an operator has named by id or address; None if there never was one.

        If several replicas have had the address, a member is preferred to a learner, and a learner to a former member.
        """
        if target.isascii() and target.isdecimal():
            if len(target) <= DIGITS_MAX and 0 < int(target) <= self._roster.top:
                return int(target)
            return None
        former = {replica: address for replica, address in self._roster.gone.items() if address == target}
        by_rising_preference = former | self._addresses()
        for replica, address in reversed(by_rising_preference.items()):
            if address == target:
                return replica
        return None

    def _addresses(self) -> dict[int, str]:
        """The addresses of the learners and then of the members, by id."""
        learners = {learner.id: learner.address for learner in self._roster.learners.values()}
        return learners | self._paxos.configuration.addresses

    def _no_such_replica(self, target: str) -> str:
        return f"there is no replica {target} in this group: its members are {self._describe_members()}"

    # --- adding

    def _add(self, address: str, incarnation: bytes, now_ms: int, replaces: int = NO_REPLICA) -> RequestAnswer:
        """Takes the next step in making a replica a member, in the place of the member `replaces` if one is given.

        An `Admit` is also logged for a replica that has joined by itself, to record that an operator has asked for it.
        """
        new_id = self._roster.find(incarnation)
        if new_id in self._roster.members:
            if new_id in self._roster.unasked:
                self._submit(log_commands.Admit(address, incarnation, replaces=NO_REPLICA, asked=True))
            return done(f"{address} is a member: replica {new_id}")
        learner = self._roster.learners.get(new_id)
        if learner is None and (why := self._why_no_room(address, replaces)):
            return refuse(why)
        if why := self._why_not_replaceable(replaces, new_id):
            return refuse(why)
        if learner is None and (why := self._why_address_in_use(address, now_ms)):
            return wait(why)
        # The log has this request already if the learner is asked, and the request names no other member to replace.
        is_logged = learner is not None and learner.asked and replaces in {NO_REPLICA, learner.replaces}
        if is_logged:
            return self._progress(new_id, address, now_ms)
        self._submit(log_commands.Admit(address, incarnation, replaces, asked=True))
        return wait(f"{address} is being admitted")

    def _progress(self, replica: int, address: str, now_ms: int) -> RequestAnswer:
        """The answer that says why an admitted learner is not a member yet."""
        if self._reconfiguration.is_near(replica, now_ms) and self._reconfiguration.hindrance:
            return wait(f"replica {replica} at {address} waits: {self._reconfiguration.hindrance}")
        if not self._reconfiguration.is_reachable(replica, now_ms):
            return wait(f"replica {replica} at {address} is not reached: is its process running?")
        return wait(f"replica {replica} at {address} {self._describe_learner(replica, now_ms)}")

    def _why_no_room(self, address: str, replaces: int) -> str | None:
        """The reason against a new replica if a member that stays has its address, or the group is full; else None."""
        members = self._paxos.configuration.addresses
        for member, other in members.items():
            if other == address and member != replaces:
                return (
                    f"{address} is the address of replica {member}, which is a member, but not the one that answers"
                    f" there: if its data is gone, run `dthreading members replace {member} {address}`"
                )
        # A learner that replaces a member takes no additional place.
        coming = [learner for learner in self._roster.learners.values() if learner.replaces not in members]
        if replaces not in members and len(members) + len(coming) >= MEMBERS_MAX:
            return (
                f"the group has {len(members)} members and {len(coming)} learners, and {MEMBERS_MAX} are the most:"
                " remove one first, or replace one"
            )
        return None

    def _why_address_in_use(self, address: str, now_ms: int) -> str | None:
        """The reason to wait if a learner at that address may still be running; else None.

        An admission dismisses that learner. The request may be a late one from an earlier replica at the address.
        """
        for learner in self._roster.learners.values():
            if learner.address == address and self._reconfiguration.may_be_running(learner.id, now_ms):
                return f"replica {learner.id} may still be running at {address}"
        return None

    def _why_not_replaceable(self, old_id: int, new_id: int) -> str | None:
        """The reason against replacing the member `old_id` if an earlier learner is to replace it; else None.

        `new_id` is the id of the requested replacement, or NO_REPLICA if it has not been admitted yet.
        """
        if old_id == NO_REPLICA:
            return None
        for other in self._roster.learners.values():
            is_earlier = new_id == NO_REPLICA or other.id < new_id
            if other.replaces == old_id and is_earlier:
                return (
                    f"replica {other.id} at {other.address} is about to take the place of replica {old_id}: wait for"
                    f" it, or run `dthreading members remove {other.id}` first"
                )
        return None

    def _join(self, address: str, incarnation: bytes, old: str, claimed_id: int, now_ms: int) -> RequestAnswer:
        """Answers a starting replica, which asks to be admitted or, if it has an id, where the members are.

        `old` is the id or address of the member that it is to replace, or empty. `claimed_id` is the id that it has
        from an earlier admission, or NO_REPLICA.
        """
        if self._roster.has_left(claimed_id):
            return {**refuse(removed(claimed_id, self._paxos.configuration.cluster)), "removed": True}
        new_id = self._roster.find(incarnation)
        recorded_address = self._addresses().get(new_id)
        if recorded_address and recorded_address != address:
            return refuse(
                f"this is replica {new_id}, which the others look for at {recorded_address}, and it was started at"
                f" {address}: to move it, let a learner on an empty data directory take its place"
            )
        if new_id == NO_REPLICA:
            return self._admit_joiner(address, incarnation, old, now_ms)
        seeds = tuple(self._paxos.configuration.addresses.items())
        admission = Admission(new_id, self._genesis, seeds).encode()
        return {**done(f"this is replica {new_id}"), "admission": admission, "epoch": self._paxos.configuration.epoch}

    def _admit_joiner(self, address: str, incarnation: bytes, old: str, now_ms: int) -> RequestAnswer:
        """Admits a replica at its own request. If that is not possible, it waits for an operator to clear the way."""
        old_id = self._find(old) if old else NO_REPLICA
        if old_id is None and old == address:  # a new pod has the same options as one that has lost its volume
            old_id = NO_REPLICA
        if old_id is None:
            return wait(self._no_such_replica(old) + " (--replace)")
        why = self._why_no_room(address, old_id) or self._why_address_in_use(address, now_ms)
        if why is not None:
            return wait(why)
        # `--replace` counts as an operator's request.
        self._submit(log_commands.Admit(address, incarnation, old_id, asked=old_id != NO_REPLICA))
        return BEGUN

    # --- removing and replacing

    def _remove(self, target: str, now_ms: int) -> RequestAnswer:
        replica = self._find(target)
        if replica is None:
            return refuse(self._no_such_replica(target))
        if replica in self._roster.learners:
            self._submit(log_commands.Dismiss(replica))
            return wait(f"replica {replica}, which is not a member yet, is being dismissed")
        return self._remove_member(replica, now_ms)

    def _remove_member(self, replica: int, now_ms: int) -> RequestAnswer:
        """Takes the next step in removing a voting member. A leader hands over, and its successor removes it."""
        if replica not in self._paxos.configuration.ids:
            return done(f"replica {replica} is no member any more: the members are {self._describe_members()}")
        if self._paxos.changing:
            return wait("another change of the members is being decided")
        remaining = self._reconfiguration.without(replica)
        if why := self._reconfiguration.refusal_reason(remaining, now_ms):
            # Waiting may show that more members are up, but cannot make the only member removable.
            if remaining and self._reconfiguration.is_new_leader(now_ms):
                return wait(_NEW_LEADER)
            return refuse(f"replica {replica} is not removed: {why}")
        if replica == self._paxos.replica:
            self._reconfiguration.hand_over(remaining)
            return wait(f"replica {replica} leads, and hands over first")
        self._reconfiguration.propose(remaining)
        return wait(f"the group is deciding to go on without replica {replica}")

    def _replace(self, old: str, address: str, incarnation: bytes, now_ms: int) -> RequestAnswer:
        """Takes the next step in replacing the member that `old` names with the replica at `address`."""
        old_id = self._find(old)
        if old_id is None:
            return refuse(self._no_such_replica(old))
        new_id = self._roster.find(incarnation)
        if old_id in self._roster.learners:
            return refuse(f"replica {old_id} is not a member yet: run `dthreading members remove {old_id}`")
        # If the new replica has taken over the address `old`, a repeated request finds the new one under it.
        is_replaced_in_place = old_id == new_id and old in self._roster.gone.values()
        if is_replaced_in_place or old_id not in self._paxos.configuration.ids:
            if new_id in self._roster.members or new_id in self._roster.learners:
                return self._add(address, incarnation, now_ms)  # the old one is gone, so only the addition is left
            return refuse(
                f"replica {old_id} is no member any more, so nobody can take its place:"
                f" run `dthreading members add {address}`"
            )
        if new_id == old_id:
            return refuse(f"replica {old_id} cannot replace itself: {address} is where it listens")
        if new_id not in self._roster.members:
            return self._add(address, incarnation, now_ms, replaces=old_id)
        if new_id in self._roster.unasked:
            # It has just joined on its own, and became a member beside the one that it was meant to replace.
            return self._remove_member(old_id, now_ms)
        return refuse(
            f"{address} is a member already, replica {new_id}: to take replica {old_id} out, run"
            f" `dthreading members remove {old_id}`"
        )

    # --- transferring leadership

    def _transfer(self, target: str, former: int, now_ms: int) -> RequestAnswer:
        """Hands the leadership over to `target`, or to any other member if `target` is empty.

        `former` is the leader that answered the first request, and is NO_REPLICA in that request. It lets the new
        leader see that the transfer is done.
        """
        leader = self._paxos.replica
        wanted = None
        if target:
            wanted = self._find(target)
            if wanted not in self._paxos.configuration.ids:
                return refuse(self._no_such_replica(target))
            is_done = wanted == leader
        else:
            is_done = former not in {NO_REPLICA, leader}
        if is_done:
            return done(f"replica {leader} leads")
        return self._hand_over(wanted, now_ms)

    def _hand_over(self, wanted: int | None, now_ms: int) -> RequestAnswer:
        """Begins a handover to the member `wanted`, or to any if that is None, provided that it can take over."""
        leader = self._paxos.replica
        if len(self._paxos.configuration.members) == 1:
            return refuse(f"replica {leader} is the only member, so nobody else can lead")
        successors = self._reconfiguration.successors(self._paxos.configuration.ids)
        has_successor = bool(successors) if wanted is None else wanted in successors
        if not has_successor:
            if self._reconfiguration.is_new_leader(now_ms):
                return wait(_NEW_LEADER)
            who = "any other member" if wanted is None else f"replica {wanted}"
            return refuse(f"replica {leader} goes on leading: {who} cannot be reached or lags behind")
        self._paxos.hand_over(wanted)
        return wait(f"replica {leader} hands over")
