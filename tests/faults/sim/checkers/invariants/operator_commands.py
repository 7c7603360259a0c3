# SPDX-License-Identifier: Apache-2.0
"""Checks that each command of an operator takes effect at most once, and that late copies of entries are harmless."""

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.messages import Call, Open, Status
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry
from replicas.replica.admin.operator_commands import CALL_SLOT
from tests.faults.sim.checkers.call_outcomes import Belief, CallChecker, Key
from tests.faults.sim.checkers.invariants.members import MembersMonitor

if TYPE_CHECKING:
    from replicas.paxos.values import Configuration
    from tests.faults.sim.core.kernel import Kernel

__all__ = ["CommandsMonitor"]

REPLAY_EVERY: Final = 200
"""The interval in slots at which all earlier entries without a session are applied again, to a copy of the state."""

HARMLESS: Final = frozenset(kind for kind, why in log_commands.REPEATS.items() if why.startswith("harmless")) - {Open}
"""The entries of which a copy changes nothing. A copy of an `Open` may open a session, which nobody uses."""


class _CallsWithoutHolds(CallChecker):
    """Operators take locks from their holders, so a thread may wrongly believe that it holds one."""

    def _believe(self, key: Key, belief: Belief) -> None:
        pass


class CommandsMonitor(MembersMonitor):
    """A monitor that knows what operators have asked for."""

    call_checker_class = _CallsWithoutHolds

    def __init__(self, kernel: Kernel, configuration: Configuration) -> None:
        super().__init__(kernel, configuration)
        self.unused: Counter[tuple[str, str]] = Counter()
        """By query and name, how many commands were given and have had no effect yet."""
        self.forced_fences: set[int] = set()
        """The fences of the holds that a forced release has ended."""
        self.deleted_names: set[str] = set()
        """The names of the objects that a `Delete` has deleted."""
        self._harmless: list[Entry] = []

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        reference = self.reference
        classes = set(reference.classes)
        existed = type(command) is log_commands.Delete and tuple(command) in reference.objects
        super()._witness(entry, command, effects)
        if existed:
            self._use("delete", command.name, entry)
            self.deleted_names.add(command.name)
        for _, name in reference.classes.keys() - classes:
            self._use("objects.add", name, entry)
        for _, name in classes - reference.classes.keys():
            self._use("objects.remove", name, entry)
        if type(command) is Call and command.call_slot == CALL_SLOT:
            if any(said[:4] == (*command[:3], Status.OK) for said in reference.said):
                self.forced_fences.add(command.arguments[0])
        elif type(command) in HARMLESS:
            self._harmless.append(entry)

    def _use(self, query: str, name: str, entry: Entry) -> None:
        assert self.unused[query, name], f"{query} of {name!r} takes effect again in slot {entry.slot}"
        self.unused[query, name] -= 1

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        is_new = entry.slot > self.top
        super().applied(replica, machine, entry, effects)
        if is_new and entry.slot % REPLAY_EVERY == 0:
            self._check_copies(machine)

    def _check_copies(self, machine: Machine) -> None:
        copy = Machine.restore([machine.dump()])
        before = _contents(copy)
        for entry in self._harmless:
            copy.apply(entry._replace(slot=copy.applied + 1))
            assert _contents(copy) == before, f"a late copy of {log_commands.codec.decode(entry.value)} has an effect"
        self.kernel.seen["operators: an entry was applied again"] += len(self._harmless)


def _contents(machine: Machine) -> object:
    objects = {key: obj.dump() for key, obj in machine.registry.objects.items()}
    return objects, list(machine.sessions), machine.roster.dump(), machine.classes.dump(), machine.clock.now_us
