# SPDX-License-Identifier: Apache-2.0
"""Periodically runs extra commands on copies of a replica's state machine and of the reference, and compares them.

Latent errors in the state (who has been notified of what, what would be redelivered, which hold a late undo
refers to) show only if the right command comes next. So commands are drawn from the state's contents
(probe_commands.py); finally all objects are drained and all sessions end. The state machine is copied through its
snapshot, so omissions in snapshots are found too. The simulation itself is not affected.
"""

import pickle
import random
from typing import Any, Final

from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.paxos.values import Ballot, Entry, EntryKind, encode_ballot
from tests.faults.sim.checkers.compare_entry import judged, same_lines, shows
from tests.faults.sim.checkers.models.reference import Reference
from tests.faults.sim.checkers.probe_commands import Queries
from tests.faults.sim.classes import SIGHT
from tests.faults.sim.core.kernel import Kernel

__all__ = ["Probe"]

EVERY: Final = 130
"""The average number of entries between two probes."""
COMMANDS_MAX: Final = 24
DRAWN_MAX: Final = 12
"""The most items taken from each queue at the end of a probe."""


class Probe:
    """Probes the states of one simulation."""

    def __init__(self, kernel: Kernel, reference: Reference) -> None:
        self._kernel = kernel
        self._reference = reference
        self._rng = kernel.rng("probe")
        self._next = self._rng.randint(1, 2 * EVERY)

    def perhaps(self, machine: Machine) -> None:
        """Run a probe if one is due. Called when the first replica applies an entry."""
        if machine.applied >= self._next:
            self._next = machine.applied + self._rng.randint(1, 2 * EVERY)
            self._kernel.seen["state: a copy of it was questioned"] += 1
            ProbeRun(machine, self._reference, self._rng).run()


class ProbeRun:
    """A copy of the state, and the commands run on it."""

    def __init__(self, machine: Machine, reference: Reference, rng: random.Random) -> None:
        self.machine = Machine.restore([machine.dump()])
        self.reference: Reference = pickle.loads(pickle.dumps(reference, -1))
        self.reference.invented = True
        self._rng = rng
        self._asked: list[object] = []

    def run(self) -> None:
        """Run random commands. On a mismatch, raise AssertionError with all commands run so far."""
        try:
            same_lines(self.reference, self.machine)
            queries = Queries(self.reference, self._rng)
            for _ in range(self._rng.randint(0, COMMANDS_MAX)):
                if (step := queries.draw()) is not None:
                    self.ask(step)
            same_lines(self.reference, self.machine)
            if self._rng.random() < 0.3:
                self._empty(b"probe 1")
            sessions = [*self.reference.sessions]
            self._rng.shuffle(sessions)
            for session in sessions:
                self.ask(log_commands.Expire(session, self.reference.sessions[session].epoch, *self._in_force()))
            self._empty(b"probe 2")
            same_lines(self.reference, self.machine)
        except Exception as error:
            error.add_note(f"a copy of the state was asked, one after the other: {self._asked}")
            raise

    def ask(self, step: Any) -> None:
        """Apply a command, or the LEADS entry of a ballot, to both copies and compare them."""
        self._asked.append(step)
        command = None
        if type(step) is Ballot:
            kind, value = EntryKind.LEADS, encode_ballot(step)
        else:
            kind, value, command = EntryKind.COMMAND, log_commands.codec.encode(step), step
        entry = Entry(self.machine.applied + 1, Ballot(1, 1), kind, value)
        effects = self.machine.apply(entry)
        assert not effects.faults, effects.faults
        judged(self.reference, entry, command, effects)
        shows(self.reference, self.machine)
        assert self.machine.ballot_in_force == self.reference.in_force, "another ballot is in force"

    def _in_force(self) -> tuple[int, int]:
        round, replica = self.reference.in_force
        return round, replica

    def _empty(self, nonce: bytes) -> None:
        """Open a new session, and acquire or get everything that is available."""
        self.ask(wire.Open(nonce, 2_000, "probe", ""))
        (session,) = [id for id, known in self.reference.sessions.items() if known.nonce == nonce]
        calls = 0
        for handle, model in enumerate([*self.reference.objects.values()], 1):
            self.ask(wire.Attach(session, handle, *model.key, model.kind, model.arguments, model.lifetime, False))
            operation, arguments = _LAST.get(model.kind, ("get", (False, 1)))
            for _ in range(len(model.items) and min(len(model.items), DRAWN_MAX) if operation == "get" else 1):  # type: ignore[attr-defined]
                calls += 1
                self.ask(wire.Call(session, calls, 1, handle, operation, arguments, False))
        self.ask(wire.Close(session))


_LAST: Final[dict[str, tuple[str, tuple[Any, ...]]]] = {
    "Lock": ("acquire", (False, 1)),
    "RLock": ("acquire", (False, 1)),
    "ReadWriteLock": ("acquire", (False, 1, True)),
    "Semaphore": ("acquire", (False, 1)),
    "BoundedSemaphore": ("acquire", (False, 1)),
    "Event": ("is_set", ()),
    "Barrier": ("wait", (False, 1)),
    "Condition": ("waiters", ()),
    **dict.fromkeys(("Dict", "List", "Set", "Value"), ("rows", (None, None, 0, True))),
    "Object": ("look", SIGHT),
}
"""The final call on each kind of object. Queues are drained instead."""
