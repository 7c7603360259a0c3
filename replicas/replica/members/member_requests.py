# SPDX-License-Identifier: Apache-2.0
"""Answers operators' requests about the group's members and classes on the leader, and changes the members.

A change such as adding a member takes several steps, and the leader or the operator's command may be interrupted after
any of them. So each request is idempotent, and its sender repeats it until it is done. Each time, the leader looks at
the state, takes the next step, and answers with `done`, `wait` or `refuse`.

- `MemberRequests` lists, adds, replaces and removes members, and transfers the leadership.
- `Reconfiguration` promotes learners to members, and refuses a change that would lose the quorum.
- `ClassRequests` adds, lists and removes users' classes.

A new replica is identified by its *incarnation*, the random identity of its data directory, until the log gives it an
id. It is then a *learner*, which copies the log without voting. A learner is *near* when it has almost caught up, and
so could vote at once. The *roster* is the state's list of members and learners. A replica is *asked* if an operator has
requested its admission, and *unasked* if it has joined by itself.
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.admin.answers import RequestAnswer, ShownClass, ShownMember
from dthreading.wire.admin.query_table import unknown_query
from dthreading.wire.auth.rights import Rights
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, Origin, Program
from dthreading.wire.classes.syntax_trees import check_depth
from dthreading.wire.limits import NAME_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.class_commands import ClassChange, why_refused
from replicas.machine.core import Machine
from replicas.machine.log_commands import Admit, Dismiss, decode_or_none
from replicas.machine.roster import Learner
from replicas.objects.class_catalogue import Definition, is_reserved
from replicas.objects.user_object import UserObject
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import Configuration, EntryKind, Member
from replicas.replica.members.known_peers import Admission, removed_message
from replicas.replica.members.learners import LearnerProgress
from replicas.replica.peer_messages import Learning

# --- Changing the members

SILENT_MS: Final = 1500
"""A learner that was not heard for so long counts as silent, and is not promoted."""

ABSENT_MS: Final = 10_000
"""How long a silent learner is still awaited if an operator has asked for it: it may only be restarting."""

PARTNER_MS: Final = 2000
"""How long a learner that joined on its own, and would make the group even, waits for another or for an operator."""

NEW_LEADER_MS: Final = 1000
"""For this long a new leader may not have heard from every live member, so it postpones changes instead of refusing."""

MEMBERS_MAX: Final = 7
"""The most voting members. Beyond it every call waits for more replicas, and nothing is gained by that."""


class Reconfiguration:
    """Changes the members during one leadership: promotes learners that are near, and checks that the group can go on.

    A learner's admission is in the log, so any leader continues it, whether or not the operator is still there. Changes
    are made one at a time, each by one configuration entry, and only if the reachable members form a quorum of the new
    configuration. Suppose that one of three members is down, and an operator removes another. The two that are left
    would both have to vote, and the group would stand still.
    """

    def __init__(self, paxos: Consensus, machine: Machine, now_ms: int) -> None:
        self._paxos = paxos
        self._machine = machine
        self._leading_since_ms = now_ms
        self.learners: dict[int, LearnerProgress] = {}
        """The progress of the learners that have reported to this leader, by id. The roster lists all learners."""
        self._awaited_since_ms: dict[int, int] = {}
        """For each learner that has never reported, when this leader began to wait for it."""
        self.why_waiting = ""
        """The reason why learners that have caught up are not promoted, or "" if nothing prevents it."""

    def heard(self, source: int, learning: Learning, now_ms: int) -> None:
        """Records a learner's report."""
        progress = self.learners.get(source)
        if progress is None:
            progress = LearnerProgress(learning, now_ms)
            self.learners[source] = progress
        else:
            progress.heard(learning, now_ms)
        progress.compare(self._paxos.chosen)
        if not progress.is_near(self._paxos.chosen):
            progress.near_since_ms = None
        elif progress.near_since_ms is None:
            progress.near_since_ms = now_ms

    def is_new_leader(self, now_ms: int) -> bool:
        """Whether this leader may not have heard every live replica yet."""
        return now_ms - self._leading_since_ms < NEW_LEADER_MS

    def is_reachable(self, replica: int, now_ms: int) -> bool:
        """Whether the learner has reported within the last `SILENT_MS`."""
        progress = self.learners.get(replica)
        return progress is not None and now_ms - progress.heard_ms < SILENT_MS

    def may_be_running(self, replica: int, now_ms: int) -> bool:
        """Whether the learner is reachable, or this leader is too new to know."""
        return self.is_reachable(replica, now_ms) or self.is_new_leader(now_ms)

    def is_near(self, replica: int, now_ms: int) -> bool:
        """Whether the learner has reported recently, and has almost caught up."""
        return self.is_reachable(replica, now_ms) and self.learners[replica].near_since_ms is not None

    # --- promoting learners

    def promote(self, now_ms: int) -> None:
        """Makes caught-up learners members, unless there is a reason to wait. Updates `why_waiting`."""
        learners = self._machine.roster.learners
        if not learners or self._paxos.changing:
            return
        near = [learner for learner in learners.values() if self.is_near(learner.id, now_ms)]
        if not near:
            self.why_waiting = ""
            return
        new = self._members_with(near)
        if new.keys() == set(self._paxos.configuration.ids):  # there is no room for any of them
            self.why_waiting = f"a group has at most {MEMBERS_MAX} members: remove one first"
            return
        self.why_waiting = self._await_partner(near, now_ms)
        if not self.why_waiting:
            self.why_waiting = self.refusal_reason(new, now_ms)
        if self.why_waiting or self._is_roster_changing():
            return
        if self._paxos.replica not in new and len(self._paxos.configuration.members) > 1:
            # The leader itself is being replaced: its successor makes the change. An only member has no successor.
            # One that is to be replaced too might find only its own learner near, and pass the leadership back.
            staying = new.keys() - {learner.replaces for learner in learners.values()}
            self.hand_over(staying if self.successors(staying) else new)
        else:
            self.propose(new)

    def _is_roster_changing(self) -> bool:
        """Whether an `Admit` or `Dismiss` is still unapplied. A dismissed learner exits, so it must not be promoted."""
        for entry in self._paxos.entries_after(self._machine.applied):
            if entry.kind == EntryKind.COMMAND and isinstance(decode_or_none(entry.value), Admit | Dismiss):
                return True
        return False

    def _await_partner(self, near: list[Learner], now_ms: int) -> str:
        """Starts or continues the wait of the `near` learners for one more. Returns its reason, or "" to go ahead.

        An even number of members is avoided, since four survive no more failures than three. So they wait for any other
        learner that is on its way. If there is none, learners that joined by themselves still wait for `PARTNER_MS`.
        """
        would_be_odd = len(self._members_with(near)) % 2 == 1
        only_replace = all(learner.replaces in self._machine.roster.members for learner in near)
        if would_be_odd or only_replace:
            return ""
        for other in self._machine.roster.learners.values():
            if other in near:
                continue
            if other.id not in self.learners:
                self._awaited_since_ms.setdefault(other.id, now_ms)
            if self._is_coming(other, now_ms):
                return (
                    f"replica {other.id} at {other.address} will be added together with it, so that the number of"
                    f" members stays odd; `dthreading members remove {other.id}` cancels that"
                )
        if all(learner.asked for learner in near):
            return ""
        near_times_ms = [self.learners[learner.id].near_since_ms for learner in near]
        if any(since_ms is not None and now_ms - since_ms < PARTNER_MS for since_ms in near_times_ms):
            return "the number of members would be even, so it waits a moment for another replica to join"
        return ""

    def _is_coming(self, learner: Learner, now_ms: int) -> bool:
        """Whether an awaited learner is reachable, or was requested by an operator and has not been silent for long."""
        if self.is_reachable(learner.id, now_ms):
            return True
        if learner.id in self.learners:
            silent_since_ms = self.learners[learner.id].heard_ms
        else:
            silent_since_ms = self._awaited_since_ms[learner.id]
        return learner.asked and now_ms - silent_since_ms < ABSENT_MS

    def _members_with(self, near: list[Learner]) -> dict[int, Member]:
        """The members as they would be once these learners are promoted."""
        members = {member.id: member for member in self._paxos.configuration.members}
        replaced: list[int] = []
        for learner in near:
            if learner.replaces in replaced:
                continue  # two were admitted to replace one member: the first wins
            if learner.replaces not in members and len(members) >= MEMBERS_MAX:
                continue  # each was admitted while there was room for one
            if learner.replaces:
                replaced.append(learner.replaces)
            members.pop(learner.replaces, None)
            members[learner.id] = Member(learner.id, learner.address, learner.incarnation)
        return members

    # --- checking and proposing a change

    def without(self, replica: int) -> dict[int, Member]:
        """The present members except `replica`, by id."""
        return {member.id: member for member in self._paxos.configuration.members if member.id != replica}

    def successors(self, new: Collection[int]) -> list[int]:
        """The reachable followers that are among the `new` members, and so can take over the leadership."""
        return [member for member in sorted(self._paxos.present()) if member in new and member != self._paxos.replica]

    def hand_over(self, new: Collection[int]) -> None:
        """Passes the leadership to a reachable follower among the `new` members, or else to any follower."""
        self._paxos.hand_over(min(self.successors(new), default=None))

    def refusal_reason(self, new: dict[int, Member], now_ms: int) -> str:
        """Returns why the group could not go on with the members `new`, or "" if it could."""
        if not new:
            return "it is the only member: a group needs one"
        addresses = [member.address for member in new.values()]
        duplicates = sorted({address for address in addresses if addresses.count(address) > 1})
        if duplicates:
            return f"two members would listen at {duplicates[0]}"
        present = self._paxos.present()
        absent = [member for member in new if member not in present and not self.is_near(member, now_ms)]
        quorum = len(new) // 2 + 1
        if len(new) - len(absent) >= quorum:
            return ""
        who = ", ".join(f"replica {member} at {new[member].address}" for member in absent)
        return (
            f"of the {len(new)} members that would be left, {quorum} must be up, and {who} cannot be reached or lags"
            " behind: the group would become unavailable"
        )

    def propose(self, new: dict[int, Member]) -> None:
        """Proposes these members, if consensus takes a change now; callers try again."""
        current = self._paxos.configuration
        members = tuple(new[replica] for replica in sorted(new))
        self._paxos.reconfigure(current._replace(epoch=current.epoch + 1, members=members))


# --- The three kinds of answers. `say` is one sentence for the operator.


def done(say: str) -> RequestAnswer:
    """The answer to a request that is fulfilled."""
    return {"done": True, "say": say}


def wait(say: str) -> RequestAnswer:
    """The answer to a request that is in progress, and is to be repeated."""
    return {"done": False, "say": say}


def refuse(say: str) -> RequestAnswer:
    """The answer to a request that will not be carried out, and has changed nothing."""
    return {"done": False, "refused": True, "say": say}


# --- Requests about members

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
    """Answers requests about members from a leader's state.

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
        if self._reconfiguration.is_near(replica, now_ms) and self._reconfiguration.why_waiting:
            return wait(f"replica {replica} at {address} waits: {self._reconfiguration.why_waiting}")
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
                f"the group has {len(members)} members and {len(coming)} learners, and the limit is {MEMBERS_MAX}:"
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
            return {**refuse(removed_message(claimed_id, self._paxos.configuration.cluster)), "removed": True}
        new_id = self._roster.find(incarnation)
        recorded_address = self._addresses().get(new_id)
        if recorded_address and recorded_address != address:
            return refuse(
                f"this is replica {new_id}, which the others look for at {recorded_address}, and it was started at"
                f" {address}: to move it, replace it with a new replica on an empty data directory"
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
        """Takes the next step in removing the member or learner that `target` names by id or address."""
        replica = self._find(target)
        if replica is None:
            return refuse(self._no_such_replica(target))
        if replica in self._roster.learners:
            self._submit(log_commands.Dismiss(replica))
            return wait(f"replica {replica}, which is not a member yet, is being removed")
        return self._remove_member(replica, now_ms)

    def _remove_member(self, replica: int, now_ms: int) -> RequestAnswer:
        """Takes the next step in removing a voting member. A leader hands over, and its successor removes it."""
        if replica not in self._paxos.configuration.ids:
            return done(f"replica {replica} is no longer a member: the members are {self._describe_members()}")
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
            return wait(f"replica {replica} is the leader, and hands over the leadership first")
        self._reconfiguration.propose(remaining)
        return wait(f"the group is committing the removal of replica {replica}")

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
                f"replica {old_id} is no longer a member, so nobody can take its place: run `dthreading members add"
                f" {address}`"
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
            return refuse(f"replica {leader} remains the leader: {who} cannot be reached or lags behind")
        self._paxos.hand_over(wanted)
        return wait(f"replica {leader} hands over")


# --- Requests about classes

VERSION_MAX: Final = 2**31
"""The versions of a class are below this number."""

UPGRADES_AT_ONCE: Final = 200
"""The most objects that one request upgrades to make room for a class, so that their worker can run calls in between.
"""


class ClassRequests:
    """Answers requests about classes from a leader's state.

    Args:
        submit: puts a command into the log.
        load_object: has a worker load an object, and so upgrade it to its present class.

    """

    def __init__(
        self,
        machine: Machine,
        submit: Callable[[log_commands.Logged], None],
        load_object: Callable[[UserObject], None],
    ) -> None:
        self._machine = machine
        self._submit = submit
        self._load_object = load_object

    def answer(self, query_name: str, arguments: tuple[Any, ...]) -> RequestAnswer:
        """The answer to `objects.<something>`. Raises ProtocolError if the constants' program is invalid."""
        match query_name.removeprefix("objects."), arguments:
            case "add", (namespace, version, program, replaces, *more):
                origin = next((argument for argument in more if type(argument) is bytes), None)  # it is optional
                return self._add(log_commands.Define(namespace, version, program, replaces), origin)
            case "constants", (namespace, program) if len(program) <= PROGRAM_BYTES_MAX:
                return {**done(""), "names": self._changed_constants(namespace, _decode_checked(program))}
            case "list", patterns:
                return {**done(""), "classes": self._list(Rights(namespaces=patterns))}
            case "remove", (namespace, name):
                return self._remove(namespace, name)
        raise unknown_query(query_name, arguments)

    def _changed_constants(self, namespace: str, program: Program) -> list[str]:
        """The program's constants that have other values in the group's class."""
        definition = self._machine.classes.find(namespace, program.name)
        if definition is None:
            return []
        return program.other_constants(Program.decode(definition.data))

    def _add(self, request: log_commands.Define, origin: bytes | None) -> RequestAnswer:
        """Checks a request to add a class, and goes on with it. `origin` is the client's encoded `Origin`, if any."""
        if len(request.program) > PROGRAM_BYTES_MAX:
            return refuse(f"a class of {len(request.program)} bytes exceeds PROGRAM_BYTES_MAX = {PROGRAM_BYTES_MAX}")
        if not 0 < request.version < VERSION_MAX or len(request.namespace.encode(errors="replace")) > NAME_BYTES_MAX:
            return refuse(f"a version must be 1 or more, and namespaces have up to {NAME_BYTES_MAX} bytes")
        if is_reserved(request.namespace):
            return refuse(f"the namespace {request.namespace!r} is reserved")
        try:
            program = _decode_checked(request.program)
            if origin is not None:
                program = program._replace(origin=Origin.decode(origin))
                request = request._replace(program=program.encode())
        except ProtocolError as error:
            return refuse(str(error))
        return self._define(request, program)

    def _define(self, request: log_commands.Define, program: Program) -> RequestAnswer:
        """Proposes `request`, whose decoded class is `program`, unless the group has that class or would refuse it."""
        classes = self._machine.classes
        current = classes.find(request.namespace, program.name, ready=True)
        if current is not None:
            wanted = (request.version, program.digest, program.origin.environment)
            is_ready_made = not current.digest  # such a class matches any program
            if is_ready_made or (current.version, current.digest, current.environment) == wanted:
                return done(f"the group has version {request.version} of {program.name}")
        new = Definition(request.namespace, request.version, request.program)
        change = ClassChange(self._machine, new.key, new)
        if reason := why_refused(self._machine, new, change, replaces=request.replaces):
            return refuse(reason)
        if change.keeps_too_many:
            return self._make_room(change)
        self._submit(request)
        return wait(f"version {request.version} of {program.name} is being added")

    def _make_room(self, change: ClassChange) -> RequestAnswer:
        """Has objects upgraded ahead of their next call, so that a former class can be dropped."""
        objects = change.objects_to_upgrade()
        if not objects:
            return refuse(change.why_too_many())
        for obj in objects[:UPGRADES_AT_ONCE]:
            self._load_object(obj)
        return wait(f"{len(objects)} objects of a former version have yet to be upgraded (FORMER_CLASSES_MAX)")

    def _remove(self, namespace: str, name: str) -> RequestAnswer:
        if self._machine.classes.find(namespace, name) is None or is_reserved(namespace):
            return done(f"the group knows no class {name}")
        self._submit(log_commands.Forget(namespace, name))
        return wait(f"the class {name} is being removed")

    def _list(self, rights: Rights) -> list[ShownClass]:
        classes = self._machine.classes
        objects = [obj for obj in self._machine.registry.objects.values() if isinstance(obj, UserObject)]
        counts = Counter(obj.class_key for obj in objects)
        writers = {(obj.class_key, obj.written_by) for obj in objects if obj.former_writer() is not None}
        rows = []
        for key, present in classes.definitions.items():
            if is_reserved(present.namespace) or rights.forbids_namespace(present.namespace):
                continue
            row = ShownClass(
                name=present.name, version=present.version, namespace=present.namespace, objects=counts[key]
            )
            older = {old.version for writer, old in classes.former.get(key, {}).items() if (key, writer) in writers}
            older.update(classes.served_by(present))
            if present.options.serves:
                row["serves"] = list(present.options.serves)
            if older:
                row["kept"] = sorted(older)
            rows.append(row)
        return rows


def _decode_checked(data: bytes) -> Program:
    """Decodes a client's program. Raises ProtocolError if it is invalid, or too deep for the code that walks it."""
    program = Program.decode(data)
    for part in program.parts:
        check_depth(part.tree)
    return program
