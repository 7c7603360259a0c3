# SPDX-License-Identifier: Apache-2.0
"""Checks the log of a simulation in which work is done in parts.

A model that followed such work would have to copy the product's order of work, so there is none. Instead, a *twin* is
often restored from a snapshot, above all in the middle of such work. It must give the same answers to the following
entries, and reach the same state. Then its sessions are ended, after which all its work must come to an end.
"""

from collections.abc import Callable
from typing import Any, Final

from dthreading.wire.messages import Call, Withdraw
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.objects.base import Replicated
from replicas.objects.containers.container import Container
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.paxos.values import Ballot, Entry, EntryKind
from tests.faults.sim.checkers.compare_entry import replies_of
from tests.faults.sim.checkers.log_monitor import LogMonitor, check_no_lost_wake_up
from tests.faults.sim.core.kernel import Kernel
from tests.replicas.machine.random_log import check as sound

__all__ = ["BRIEF_WORK", "PartsMonitor", "work_in_parts"]

BRIEF_WORK: Final = frozenset({"a check of keys", "a large change", "a long retry_failed"})
"""The work that takes only a few entries, so that events at random times would rarely meet it."""

TWIN_ENTRIES: Final = 25
"""The most entries that a twin follows."""
FINISH_ENTRIES_MAX: Final = 500
"""How many entries a twin may take to finish its work: far more than its objects have items."""


def work_in_parts(machine: Machine) -> set[str]:
    """Return which kinds of work in parts are under way."""
    return {work for replicated in machine.registry.objects.values() for work in _work_of(replicated)}


def _work_of(replicated: Replicated) -> list[str]:
    found = []
    if isinstance(replicated, Container):
        if replicated.batches.change is not None:
            found.append("a check of keys" if replicated.batches.change.is_being_checked else "a large change")
        if replicated.staged:
            found.append("an upload of a value")
    elif isinstance(replicated, SimpleQueue):
        for large in replicated.contents.large_items.values():
            if large.holder:
                found.append("a fetch of an item" if large.is_put else "an upload of an item")
        failed = replicated.redelivery.failed
        if failed is not None and (failed.retrying or failed.retriers):
            assert failed.retrying, "a caller of retry_failed waits, and nothing is left to move"
            found.append("a long retry_failed")
    return found


def _fetches_in(machine: Machine) -> set[tuple[int, bytes]]:
    queues = [one for one in machine.registry.objects.values() if isinstance(one, SimpleQueue)]
    return {(large.holder, ref) for one in queues for ref, large in one.contents.large_items.items() if large.is_put}


class PartsMonitor(LogMonitor):
    """The checks on the log side that need no models.

    Args:
        on_brief_work: called after each entry that leaves such work under way.

    """

    def __init__(self, kernel: Kernel, on_brief_work: Callable[[], None]) -> None:
        super().__init__(kernel)
        self._on_brief_work = on_brief_work
        self._rng = kernel.rng("twin")
        self._twin: Machine | None = None
        self._twin_until = 0
        """The slot after which the twin is compared at the latest."""
        self._work: set[str] = set()
        """What is under way after the latest entry."""
        self._fetches: set[tuple[int, bytes]] = set()
        """The sessions that have got a large item after the latest entry, each with its item reference."""
        self.abandoned_fetches: set[tuple[int, bytes]] = set()
        """The same for the gets that have failed. Only their items may be given up."""

    def machine(self, replica: int, machine: Machine) -> None:
        super().machine(replica, machine)
        self._saw("a replica's restore", work_in_parts(machine))

    def finish(self, machines: list[Machine]) -> None:
        for machine in machines:
            sound(machine)
            check_no_lost_wake_up(machine)

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        given = replies_of(effects)
        self.told.decided(entry.slot, given)
        if self._twin is not None:
            twins = replies_of(self._twin.apply(entry))
            assert twins == given, f"slot {entry.slot} is {command}: a restored twin answers {twins}, not {given}"
        if type(command) is Call and command.operation == "give_up":
            fetch = (command.session, *command.arguments)
            is_taken_away = fetch in self._fetches and fetch not in self.abandoned_fetches
            assert not is_taken_away, f"slot {entry.slot} takes an item from a getter that still wants it"
        if entry.kind == EntryKind.LEADS:
            self._saw("a new leader", self._work)
        if effects.ended:
            self._saw("a session's end", self._work)
        if type(command) is Withdraw:
            self._saw("a withdrawal", self._work)

    def _probe(self, machine: Machine) -> None:
        self._work = work_in_parts(machine)
        self._fetches = _fetches_in(machine)
        is_brief = not self._work.isdisjoint(BRIEF_WORK)
        if is_brief:
            self._on_brief_work()
        if self._twin is None:
            if self._rng.random() < (0.2 if is_brief else 0.02):
                self._restore_twin(machine)
        elif machine.applied >= self._twin_until or (is_brief and self._rng.random() < 0.1):
            twin, self._twin = self._twin, None
            assert twin.dump() == machine.dump(), f"slot {machine.applied}: a restored twin is in another state"
            if self._work:
                self._finish_work(twin)

    def _restore_twin(self, machine: Machine) -> None:
        self._twin = Machine.restore([machine.dump()])
        self._twin_until = machine.applied + TWIN_ENTRIES
        sound(self._twin)
        self._saw("a twin's restore", self._work)

    def _finish_work(self, twin: Machine) -> None:
        """Delete some of a twin's objects, end all its sessions, and check that its work in parts comes to an end."""
        rng, ballot = self._rng, twin.ballot_in_force
        commands: list[Any] = [log_commands.Delete(*key) for key in twin.registry.objects if rng.random() < 0.3]
        commands += [log_commands.Expire(number, session.epoch, *ballot) for number, session in twin.sessions.items()]
        rng.shuffle(commands)
        last_slot = twin.applied + FINISH_ENTRIES_MAX
        while commands or work_in_parts(twin):
            assert twin.applied < last_slot, f"{work_in_parts(twin)} does not end"
            if commands and rng.random() < 0.7:
                command = commands.pop()
            else:
                command = log_commands.Time(twin.clock.now_us + 1000, 0, 0, 0, 0, *ballot, is_leaders=True)
            value = log_commands.codec.encode(command)
            effects = twin.apply(Entry(twin.applied + 1, Ballot(1, 1), EntryKind.COMMAND, value))
            assert not effects.faults, effects.faults
            sound(twin)

    def _saw(self, event: str, work: set[str]) -> None:
        self.kernel.seen.update(f"parts: {event} during {one}" for one in work)
