# SPDX-License-Identifier: Apache-2.0
"""The objects of a user's class in the scenario `old-data`, whose calls are only recorded until the conversion.

The first worker must replay each recorded call once, in the log's order and at the time of its `Tick`, even if the
caller has gone. A timer runs at the first `Tick` at which it is due.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from dthreading.objects import named, replicated
from replicas.machine.core import Machine
from replicas.machine.log_commands import Tick
from replicas.migration.versions import CLASSES_SINCE
from replicas.objects.user_object import UserObject
from tests.faults.sim.classes import DATA, LEDGER
from tests.faults.sim.classes.ledger import CLOSED, OPEN_MS
from tests.faults.sim.clients.programs import LOSSES, Program

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.workloads.base import Scene

__all__ = ["Ledgers"]

NAMES: Final = ("first ledger", "second ledger")
"""There are two, so that a timer can become due at the `Tick` of another object's call."""
THREADS: Final = 5
"""For each process. A thread gets no answer before the conversion, so it seldom makes a second call until then."""
POLL_S: Final = 0.1
SharedLedger: Final = replicated(LEDGER.cls)


class Ledgers(Program):
    """Writes unique items, and compares each answer with the log and with the other answers."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.is_defined = False
        """Whether the group has the class."""
        self._tick_ms = 0
        self._recorded: dict[str, dict[int, list[int]]] = defaultdict(dict)
        """For each ledger, the lines that the log of machine version 2 implies. A timer's key is negative."""
        self._longest: dict[str, list[list[int]]] = defaultdict(list)
        """For each ledger, the longest answer so far."""

    # --- the log

    def on_entry(self, command: object, machine: Machine) -> None:
        """Note the lines that an entry of machine version 2 implies. `machine` has just applied it."""
        self.is_defined = bool(machine.classes.definitions)
        if machine.limits.machine_version != CLASSES_SINCE:
            return
        if isinstance(command, Tick):
            self._tick_ms = max(self._tick_ms, command.now_ms)
            for lines in self._recorded.values():
                item, written_ms = next(reversed(lines.values()))
                if item != CLOSED and self._tick_ms > written_ms + OPEN_MS:
                    lines[-item] = [CLOSED, self._tick_ms]
        for name in NAMES:
            ledger = machine.registry.find("simulated", name)
            for waiter in ledger.waiting if isinstance(ledger, UserObject) else ():
                _method, arguments, *_ = waiter.payload
                (item,) = DATA.loads(arguments)
                self._recorded[name].setdefault(item, [item, self._tick_ms])

    # --- the programs

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        return [partial(self._run, process, rng)] * THREADS

    def _run(self, process: Process, rng: random.Random) -> None:
        name = rng.choice(NAMES)
        ledger = named(name, SharedLedger)
        while not self.is_defined:
            process.sleep(POLL_S)
        while True:
            process.sleep(rng.uniform(0, 3))
            with suppress(*LOSSES):
                self._write(name, ledger)
                if not self.scene.busy():
                    return

    def _write(self, name: str, ledger: Any) -> None:
        item = self.scene.thread_number()
        lines = ledger.write(item)
        items = [one for one, _ in lines if one != CLOSED]
        assert items[-1] == item, f"{name}: the answer to {item} is {lines}"
        assert len(set(items)) == len(items), f"{name}: a call has run twice in {lines}"
        recorded = [*self._recorded[name].values()]
        if item in self._recorded[name]:
            self.scene.saw("old data: a recorded call was answered")
            recorded = recorded[: len(lines)]
        else:
            self.scene.saw("old data: a timer was replayed", any(one == CLOSED for one, _ in recorded))
        assert lines[: len(recorded)] == recorded, f"{name}: {lines} does not begin with {recorded}"
        shorter, longer = sorted((lines, self._longest[name]), key=len)
        assert longer[: len(shorter)] == shorter, f"{name}: {longer} does not continue {shorter}"
        self._longest[name] = longer
