# SPDX-License-Identifier: Apache-2.0
"""Checks every entry as it is applied, on every replica and across restarts.

Each slot has one value, for ever. The first replica to apply a slot must reply as the reference does (see
models/reference.py); all others must give the same replies and reach the same state. A client must know that its
session is lost before what it held is passed on.
"""

import zlib
from collections import defaultdict
from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Call
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry, EntryKind
from replicas.replica.core import Replica
from tests.faults.sim.checkers.blackbox import BlackBox
from tests.faults.sim.checkers.call_outcomes import CallChecker
from tests.faults.sim.checkers.compare_entry import judged, same_lines, shows
from tests.faults.sim.checkers.invariants.durability import DurabilityChecker
from tests.faults.sim.checkers.invariants.early_replies import EarlyReplyChecker
from tests.faults.sim.checkers.invariants.keepalive_bounds import BallotsInForce
from tests.faults.sim.checkers.invariants.latency import LatencyChecker
from tests.faults.sim.checkers.invariants.message_order import OrderChecker
from tests.faults.sim.checkers.invariants.redelivery import RedeliveryChecker
from tests.faults.sim.checkers.models.reference import Reference
from tests.faults.sim.checkers.probe import Probe
from tests.faults.sim.core.kernel import Kernel
from tests.replicas.machine.random_log import check as sound

if TYPE_CHECKING:
    from tests.faults.sim.checkers.instrumented import MonitoredClient
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.core.network import Network

WHOLE_EVERY = 256
"""The interval in slots between byte-for-byte comparisons of the whole state, which are expensive.

In between, only the answers, some counters and the called object are compared.
"""


SOUND_EVERY = 32
"""The interval in slots between consistency checks of the state's redundant fields."""


SNAPSHOTS_KEPT = 3
"""The state at the start of a snapshot is saved for one slot in this many."""


class Mark(NamedTuple):
    """A slot's entry, and the state of the witness after it."""

    kind: int
    value: bytes
    digest: bytes
    key: tuple[str, str] | None
    state: int


class LogMonitor:
    """The checks on the log side."""

    call_checker_class = CallChecker

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self.reference = Reference()
        self.reference.invented = False
        self.told = self.call_checker_class(kernel, self.reference)
        self.early = EarlyReplyChecker(self.told)
        self.probe = Probe(kernel, self.reference)
        self.streams = OrderChecker(self.applied_by, self.told.stands)
        self.promptness = LatencyChecker(self)
        self.arrivals = RedeliveryChecker(self)
        self.black_box = BlackBox(kernel)
        self.log: list[Mark] = []
        self.snapshots: dict[int, bytes] = {}
        """The whole state at each slot where a replica started a snapshot."""
        self.clients: list[MonitoredClient] = []
        self.hosts: dict[int, Host] = {}
        """Set by the simulation once it exists."""
        self.network: Network | None = None
        self.leader_since_us = 0
        """When the latest leader began to serve."""
        self.ballots_in_force = BallotsInForce()
        self.kept: dict[int, DurabilityChecker] = defaultdict(DurabilityChecker)
        """What each replica's disk must contain."""

    @property
    def top(self) -> int:
        """The highest slot that any replica has applied."""
        return len(self.log)

    def applied_by(self, replica: int) -> int:
        host = self.hosts.get(replica)
        return host.core.machine.applied if host is not None and isinstance(host.core, Replica) else 0

    def machine(self, replica: int, machine: Machine) -> None:
        """Start monitoring the product's state machine that this replica now runs."""
        self._report_entries(replica, machine)
        self.early.watch(machine)
        self.ballots_in_force.begins()
        assert machine.applied <= self.top, f"replica {replica} begins above all that was ever applied"
        self._check_state(machine)
        if machine.applied:
            mark = self.log[machine.applied - 1]
            assert machine.digest == mark.digest, (
                f"replica {replica}: a snapshot of {machine.applied} has other answers"
            )
            assert mark.state == self._state(machine, mark.key), f"replica {replica} begins in another state"
            whole = self.snapshots.get(machine.applied)
            assert whole is None or whole == machine.dump(), f"replica {replica} begins in a state that never was"

    def _report_entries(self, replica: int, machine: Machine) -> None:
        """Have `applied` called after each entry that the machine applies."""
        apply = machine.apply

        def watched(entry: Entry, call: Call | None = None) -> Effects:
            assert call is None or log_commands.codec.decode(entry.value) == call, (
                "the decoded call differs from the entry's bytes"
            )
            effects = apply(entry, call)
            self.applied(replica, machine, entry, effects)
            return effects

        machine.apply = watched  # type: ignore[method-assign]

    def begins_snapshot(self, machine: Machine) -> None:
        """Save the current state, which the snapshot of this slot must contain whatever is applied meanwhile."""
        if machine.applied % SNAPSHOTS_KEPT == 0:
            self.snapshots.setdefault(machine.applied, machine.dump())

    # --- an entry

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        """Check an entry that `replica` has applied."""
        self._check_faults(effects)
        slot = entry.slot
        if slot <= len(self.log):
            mark = self.log[slot - 1]
            assert (mark.kind, mark.value) == (entry.kind, entry.value), f"replica {replica}: another value at {slot}"
            assert mark.digest == machine.digest, f"replica {replica} answers otherwise at slot {slot}"
            assert mark.state == self._state(machine, mark.key), f"replica {replica} is in another state at {slot}"
            return
        assert slot == len(self.log) + 1, "a slot was applied before its predecessor"
        command: Any = None
        if entry.kind == EntryKind.COMMAND:
            try:
                command = log_commands.codec.decode(entry.value)
            except ProtocolError:
                command = None
        self._witness(entry, command, effects)
        shows(self.reference, machine)
        if slot % SOUND_EVERY == 0:
            self._check_state(machine)
        self._probe(machine)
        key = next(iter(self.reference.touched), None) if len(self.reference.touched) == 1 else None
        self.log.append(Mark(entry.kind, entry.value, machine.digest, key, self._state(machine, key)))

    def _check_faults(self, effects: Effects) -> None:
        """Check that no object has raised an unexpected exception."""
        assert not effects.faults, effects.faults

    def _check_state(self, machine: Machine) -> None:
        """Check that the state's redundant fields agree."""
        sound(machine)

    def _probe(self, machine: Machine) -> None:
        """Perhaps test a copy of the witness's state."""
        self.probe.perhaps(machine)

    def _state(self, machine: Machine, key: tuple[str, str] | None) -> int:
        registry = machine.registry
        state: list[Any] = [machine.fence, registry.made, len(registry.objects), len(machine.sessions)]
        touched = registry.objects.get(key) if key is not None else None
        if touched is not None:
            state += [touched.dump(), [len(queue) for queue in touched.queues], touched.attached]
        if machine.applied % WHOLE_EVERY == 0:
            state.append(machine.dump())
        return zlib.crc32(repr(state).encode())

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        reference = self.reference
        if entry.kind == EntryKind.COMMAND:
            for value in command.calls if isinstance(command, log_commands.Ran) else (entry.value,):
                self.streams.applied(value)
        elif entry.kind == EntryKind.LEADS:
            self.leader_since_us = self.kernel.now_us
            self.ballots_in_force.leads(reference.sessions, self.leader_since_us)
        self.ballots_in_force.applied(command, effects)
        self.arrivals.applies(command)
        given = judged(reference, entry, command, effects)
        self.told.decided(entry.slot, given)
        self.early.decided(entry.slot, given)
        self._check_leases()
        self.kernel.seen.update(reference.seen)
        if command is not None:
            self.kernel.seen[f"entry: {type(command).__name__}"] += 1
        if getattr(command, "detaches", 0):
            self.kernel.seen["entry: Attach that carries a Detach"] += 1

    # --- leases

    def _check_leases(self) -> None:
        """Check that clients hold what they believe they hold, and know when their session has ended."""
        reference = self.reference
        for ended in reference.ended:
            self.black_box.ended(ended)
        if reference.expired:
            for client in self.clients:
                session = client.session
                if client.alive and session.id in reference.ended:
                    assert not session.settle_lease(client.now()), (
                        f"session {session.id} of {client.name} has expired, and its client believes in it"
                    )
        for key in reference.touched:
            self.told.beliefs_hold(key)

    # --- in the end

    def finish(self, machines: list[Machine]) -> None:
        """Check the quiescent final state: the replicas match the witness, and nobody waits for a free object."""
        for machine in machines:
            if machine.applied == self.top:
                check_no_lost_wake_up(machine)
                same_lines(self.reference, machine)
        self.told.finish()
        self.black_box.finish()


def check_no_lost_wake_up(machine: Machine) -> None:
    """Check for lost wake-ups from the replicas' own summaries, without a model."""
    for replicated in machine.registry.objects.values():
        summary, kind = replicated.summary(), replicated.kind
        waiting = [len(queue) for queue in replicated.queues]
        match kind:
            case "Lock" | "RLock" | "ReadWriteLock":
                free = not list(replicated.holders())
            case "Semaphore" | "BoundedSemaphore":
                free = summary["value"] > 0 and any(one.operation.name != "keep" for one in replicated.all_waiters())
            case "Event":
                free = summary["set"]
            case "Barrier":
                free = summary["phase"] == "broken" or waiting[0] >= summary["parties"] > 0
            case "Condition" | "Object" | "Dict" | "List" | "Set" | "Value":
                free = False
            case _:
                getters, putters = waiting[0], waiting[1]
                occupied = summary["size"] + summary.get("delayed", 0)
                free = bool(getters and summary["size"]) or bool(putters and occupied < summary["maxsize"])
                free = free or bool(waiting[2:] and waiting[2] and not summary["unfinished"])
        assert not (free and any(waiting)), f"{kind} {replicated.name!r}: {waiting} wait for what is free, {summary}"
