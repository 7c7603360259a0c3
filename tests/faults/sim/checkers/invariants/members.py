# SPDX-License-Identifier: Apache-2.0
"""Checks membership changes, using its own roster derived from the log and the leaders' replies to operators.

A chosen value was accepted by a quorum of that slot's members; only a member leads; an id belongs to one replica
for ever, and a directory has one id. A change is reported once a later entry is chosen, a refused request has no
effect, and a leader promotes a replica only after hearing that it has nearly caught up.
"""

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dthreading.errors import ProtocolError
from replicas.machine import log_commands
from replicas.paxos.values import Configuration, Entry, EntryKind, decode_ballot, decode_configuration
from tests.faults.sim.checkers.log_monitor import LogMonitor

if TYPE_CHECKING:
    from collections.abc import Callable

    from replicas.machine.core import Effects, Machine
    from replicas.replica.core import Replica
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.group.membership_replica import MembershipProgram

__all__ = ["MEMBERS_SOMETIMES", "Members", "MembersMonitor"]

MEMBERS_SOMETIMES: Final = (
    "members: a change of the members was chosen",
    "members: a leader was elected in another configuration",
    "members: a learner was admitted",
    "members: a learner was dismissed",
    "members: a removed replica was told",
    "members: objected, later",
    "members: objected, removed",
    "members: objected, wrong_group",
    "members: reported, add",
    "members: reported, remove",
    "members: reported, replace",
    "members: reported, transfer",
    "members: refused",
    "members: 2 came at once",
    "members: a lost disk's replica was replaced at its own address",
    "members: a learner knew nobody any more",
    "members: a removed replica came back",
    "members: an operator was interrupted",
    "members: a successor carried a change through",
    "members: one became a member while it was down",
    "members: one was away while others came or went",
    "members: struck in a change",
    "members: two operators at once",
    "client: knew nobody any more",
)
"""The coverage goals for membership changes."""

LEARNERS_MAX: Final = 16
MEMBERS_MAX: Final = 7
SILENT_MS: Final = 1_700
"""The limit for a change of members, plus a margin for clocks and one loop iteration."""
KNOWN_US: Final = 2_500_000
"""Every healthy leader knows of a crashed replica after this time."""
NEAR_ENTRIES: Final = 60
"""A learner at most this far behind may vote. Simulated logs are short, so the product uses this value here too."""


class Learner(NamedTuple):
    """A replica that is to become a member."""

    address: str
    incarnation: bytes
    replaces: int
    asked: bool


class Members:
    """The membership according to the log, derived independently of the product."""

    def __init__(self, watch: MembersMonitor, configuration: Configuration) -> None:
        self.configuration = configuration
        self.slot = 0
        """The slot of the current configuration's entry."""
        self.epochs: dict[int, tuple[int, Configuration]] = {configuration.epoch: (0, configuration)}
        """The slot and the configuration of each epoch."""
        self.learners: dict[int, Learner] = {}
        self.top = max(configuration.ids)
        self.left: dict[int, str] = {}
        """The retired ids and their addresses."""
        self.left_slot: dict[int, int] = {}
        """The slot in which each former member was removed."""
        self.directories = {member.id: member.incarnation for member in configuration.members}
        """The incarnation that each id permanently belongs to."""
        self.at_proposal: list[Callable[[int], None]] = []
        """Callbacks, each called once with the node that next proposes a membership change."""
        self._proposers: dict[Configuration, int] = {}
        self._answers: set[tuple[str, tuple[Any, ...], str]] = set()
        """Each request that a leader has answered, with its arguments and the answer's sentence."""
        self._requested: set[tuple[bytes, tuple[int, ...]]] = set()
        """The commands that requests have caused, each with the ballot of the leader that was asked."""
        self._watch = watch
        self._dumps: dict[int, Any] = {}
        """The witness's roster after each slot that changes it."""

    # --- the log

    def witnessed(self, machine: Machine, entry: Entry) -> None:
        """Check an entry when the first replica applies it."""
        self._was_accepted(entry)
        if entry.kind == EntryKind.LEADS:
            leader = decode_ballot(entry.value).replica
            assert leader in self.configuration.ids, f"replica {leader} leads, which is no member at {entry.slot}"
            if self.configuration.epoch > 1:
                self._watch.kernel.seen["members: a leader was elected in another configuration"] += 1
        elif entry.kind == EntryKind.CONFIGURATION:
            new = decode_configuration(entry.value)
            if self._proposers.get(new, entry.ballot.replica) != entry.ballot.replica:
                self._watch.kernel.seen["members: a successor carried a change through"] += 1
            self._configure(entry.slot, new)
        elif entry.kind == EntryKind.COMMAND:
            self._obey(entry)
        else:
            return
        if entry.kind == EntryKind.CONFIGURATION or self._touched:
            self._same_roster(machine)
            self._dumps[entry.slot] = machine.roster.dump()

    _touched = False

    def _was_accepted(self, entry: Entry) -> None:
        """Check that a chosen entry is durable on a quorum of the configuration in force at its slot."""
        kept, configuration = self._watch.kept, self.configuration
        have = 0
        for member in configuration.ids:
            held = kept[member]._synced.get(entry.slot)
            have += held is not None and (held.kind, held.value) == (entry.kind, entry.value)
        assert have >= configuration.quorum, (
            f"slot {entry.slot} is on the disks of {have} of the members {configuration.ids} and is said to be chosen"
        )

    def _configure(self, slot: int, new: Configuration) -> None:
        old, seen = self.configuration, self._watch.kernel.seen
        if new.epoch != old.epoch + 1:
            assert new.epoch <= old.epoch, f"epoch {new.epoch} follows {old.epoch}"
            seen["members: a configuration came too late for its epoch"] += 1
            return
        assert new.members, "the configuration has no members"
        assert len(new.members) <= max(MEMBERS_MAX, len(old.members)), f"{new.ids} are more than may vote"
        assert new.cluster == old.cluster
        former = {member.id: member for member in old.members}
        came = 0
        for member in new.members:
            if member.id in former:
                assert member == former[member.id], f"{member} was {former[member.id]}"
                continue
            learner = self.learners.pop(member.id, None)
            assert learner is not None, f"{member} becomes a member, and was never admitted (or has left)"
            assert (learner.address, learner.incarnation) == (member.address, member.incarnation), (member, learner)
            came += 1
            host = self._watch.hosts.get(int(member.address[1:]))
            if host is not None and not host.alive:
                seen["members: one became a member while it was down"] += 1
        assert len({member.address for member in new.members}) == len(new.members), new
        assert len({member.incarnation for member in new.members}) == len(new.members), new
        self.left |= {member.id: member.address for member in old.members if member.id not in new.ids}
        self.left_slot |= {member.id: slot for member in old.members if member.id not in new.ids}
        self.configuration, self.slot = new, slot
        self.epochs[new.epoch] = slot, new
        self._watch.kernel.note(f"the members behind slot {slot} are {new.ids}")
        seen["members: a change of the members was chosen"] += 1
        if came > 1:
            seen["members: 2 came at once"] += 1

    def _obey(self, entry: Entry) -> None:
        self._touched = False
        try:
            command = log_commands.codec.decode(entry.value)
        except ProtocolError:
            return
        is_sent_once = log_commands.REPEATS.get(type(command), "").startswith("never sent again")
        if is_sent_once and self._watch.hosts:  # the checker's own tests have entries, but no replicas to ask
            is_requested = (entry.value, self._watch.reference.in_force) in self._requested
            assert is_requested, f"{type(command).__name__} was sent again, to a later leader, in slot {entry.slot}"
        if isinstance(command, log_commands.Admit):
            self._touched = True
            self._admit(Learner(*command))
        elif isinstance(command, log_commands.Dismiss):
            self._touched = True
            learner = self.learners.pop(command.replica, None)
            if learner is not None:
                self.left[command.replica] = learner.address
                self._watch.kernel.seen["members: a learner was dismissed"] += 1

    def _admit(self, request: Learner) -> None:
        if any(member.incarnation == request.incarnation for member in self.configuration.members):
            return
        for known, learner in self.learners.items():
            if learner.incarnation == request.incarnation:
                replaces = request.replaces or learner.replaces
                self.learners[known] = learner._replace(replaces=replaces, asked=request.asked or learner.asked)
                return
        for known in [known for known, learner in self.learners.items() if learner.address == request.address]:
            self.left[known] = self.learners.pop(known).address
        if len(self.learners) < LEARNERS_MAX:
            self.top += 1
            self.learners[self.top] = request
            self.directories[self.top] = request.incarnation

    def _same_roster(self, machine: Machine) -> None:
        roster = machine.roster
        assert roster.top == self.top, f"the highest id is {roster.top}, and {self.top} was given"
        assert tuple(roster.members.values()) == self.configuration.members, (roster.members, self.configuration)
        learners = {learner.id: Learner(*learner[1:]) for learner in roster.learners.values()}
        assert learners == self.learners, (learners, self.learners)
        assert machine.configuration_epoch == self.configuration.epoch

    def followed(self, machine: Machine, slot: int) -> None:
        """Check the roster of another replica that has applied that slot, or starts from it."""
        if slot in self._dumps:
            assert machine.roster.dump() == self._dumps[slot], f"another roster at {slot}: {machine.roster.dump()}"

    def begins(self, machine: Machine) -> None:
        """Check the roster of a replica that starts from a snapshot."""
        self.followed(machine, max((slot for slot in self._dumps if slot <= machine.applied), default=0))

    # --- which processes share objects

    def listens(self, listener: int, replica: int, incarnation: bytes) -> None:
        """Check that an accepted peer has the incarnation that belongs to its id, however far the listener has read."""
        known = self.directories.get(replica, incarnation)
        assert known == incarnation, f"replica {listener} listens to {incarnation!r} as {replica}, which is {known!r}"

    def check_removal_notice(self, teller: int, replica: int, chosen: int) -> None:
        """Check that a replica is told of its removal only when its disk is no longer needed, since it then exits for
        good.

        A later entry must be chosen, though perhaps not yet applied. `chosen` is the sender's view, which is verified
        when it applies the entries.
        """
        slot = self.left_slot.get(replica)
        over = replica in self.left and (slot is None or max(self._watch.top, chosen) > slot)
        assert over, f"replica {teller} tells {replica} to go, before anything beyond slot {slot} is chosen"

    def admitted(self, seeds: tuple[tuple[int, str], ...]) -> None:
        """Check that the member list given to a learner was the real one at some time."""
        known = [{member.id: member.address for member in one.members} for _, one in self.epochs.values()]
        assert dict(seeds) in known, f"a learner was given the members {seeds}, which match no configuration: {known}"

    # --- what leaders do and say

    def overhear(self, program: MembershipProgram, core: Replica) -> None:
        """Intercept this replica's answers to operators, and the changes that it proposes for them."""
        members = core._members
        answer, reconfigure = members._answer_as_leader, core.paxos.reconfigure

        def answers(query_name: str, arguments: tuple[Any, ...], at_ms: int) -> Any:
            before, queued = _state(core), len(core._leader.queued)
            value = answer(query_name, arguments, at_ms)
            if value is None:
                return None
            if arguments and type(arguments[-1]) is tuple:
                arguments = arguments[:-1]  # the ticket
            self._answers.add((query_name, arguments, value["say"]))
            self._requested.update((body, tuple(core.paxos.ballot)) for body in [*core._leader.queued][queued:])
            if value.get("refused"):
                self._watch.kernel.seen["members: refused"] += 1
                assert _state(core) == before, f"{query_name}{arguments} was refused, and changed something"
            elif value.get("done") and query_name.startswith("members."):
                self._reported(core, query_name.removeprefix("members."), arguments, value)
            return value

        def proposes(new: Configuration) -> int | None:
            slot = reconfigure(new)
            if slot is not None:
                self._proposed(program, core, new)
                waiting, self.at_proposal = self.at_proposal, []
                for strike in waiting:
                    strike(program.node)
            return slot

        members._answer_as_leader, core.paxos.reconfigure = answers, proposes  # type: ignore[method-assign]

    def check_answer(self, query_name: str, arguments: tuple[Any, ...], answer: dict[str, Any]) -> None:
        """Check that an operator's final answer is one that a leader has given to the same request."""
        is_own = (query_name, arguments, answer["say"]) in self._answers
        assert is_own, f"{query_name} has got the answer to another request: {answer['say']}"

    def _reported(self, core: Replica, verb: str, arguments: tuple[Any, ...], value: dict[str, Any]) -> None:
        """Check that a change reported to an operator is permanent, whichever replica is lost."""
        if verb in {"list", "join"}:
            return
        self._watch.kernel.seen[f"members: reported, {verb}"] += 1
        if verb == "transfer":
            assert core.paxos.ready
            assert arguments[0] in {"", str(core.paxos.replica)}, (arguments, value)
            return
        epoch = core.paxos.configuration.epoch
        slot, configuration = self.epochs[epoch]
        assert configuration == core.paxos.configuration
        assert core.machine.applied > slot or epoch == 1, f"{verb} is reported before anything beyond {slot} is chosen"
        if verb in {"add", "replace"}:
            incarnations = [member.incarnation for member in configuration.members]
            assert arguments[-1] in incarnations, f"{verb}{arguments} is reported, and the members are {configuration}"
        if verb in {"remove", "replace"} and arguments[0].isdecimal():
            assert int(arguments[0]) not in configuration.ids, f"{verb}{arguments} is reported in {configuration}"

    def _proposed(self, program: MembershipProgram, core: Replica, new: Configuration) -> None:
        self._proposers[new] = core.paxos.replica
        old, now_ms = core.paxos.configuration, program.now_ms()
        if len(old.members) > 1:
            assert core.paxos.replica in new.ids, f"replica {core.paxos.replica} leads, and takes itself out"
        self._is_survived(program.node, new)
        for member in new.members:
            if member.id in old.ids:
                continue
            heard = program.learning.get(member.id)
            assert heard is not None, f"replica {member.id} becomes a member, and was never heard"
            (applied, snapshot_bytes, *_), heard_ms, chosen = heard
            assert now_ms - heard_ms < SILENT_MS, f"replica {member.id} becomes a member, and is silent"
            near = not snapshot_bytes and applied > 0 and applied + NEAR_ENTRIES >= chosen
            assert near, f"replica {member.id} becomes a member, and has {applied} of {chosen}"

    def _is_survived(self, leader: int, new: Configuration) -> None:
        """Check that the new members that have not been down for long form a quorum."""
        hosts, since_us = self._watch.hosts, self._watch.kernel.now_us - KNOWN_US
        well_us = hosts[leader].well_since_us
        if well_us is None or well_us > since_us:
            return
        machines = [hosts[int(member.address[1:])] for member in new.members]
        down = sum(not host.alive and host.down_since_us < since_us for host in machines)
        assert len(new.members) - down >= new.quorum, f"{down} of {new.ids} are down, so the group has no quorum"


def _state(core: Replica) -> tuple[Any, ...]:
    """Return the state that a request could change."""
    paxos = core.paxos
    return paxos.changing, bool(paxos._transfer), len(core._leader.queued), len(core.clients.pending), paxos._log.last


class MembersMonitor(LogMonitor):
    """A log monitor that also checks membership."""

    def __init__(self, kernel: Kernel, configuration: Configuration) -> None:
        super().__init__(kernel)
        self.members = Members(self, configuration)

    def machine(self, replica: int, machine: Machine) -> None:
        super().machine(replica, machine)
        self.members.begins(machine)

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        fresh = entry.slot > self.top
        super().applied(replica, machine, entry, effects)
        if fresh:
            self.members.witnessed(machine, entry)
        else:
            self.members.followed(machine, entry.slot)
