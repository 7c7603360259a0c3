# SPDX-License-Identifier: Apache-2.0
"""A random log, and how it is applied: with lowered thresholds, and with bugs planted in the objects' code.

`drawing.draw(seed)` makes a log, `checking.failures_of(log)` checks it, and `log.replay()` gives its final state.
"""

import inspect
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import Final
from unittest.mock import patch

import replicas.objects
from replicas.machine.core import Effects, Machine
from replicas.machine.snapshot_writer import SnapshotWriter
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Entry

LOW_THRESHOLDS: Final = {
    "replicas.machine.alarms.WORK_AT_ONCE": 64,
    "replicas.machine.alarms._ALARMS_AT_ONCE": 8,
    "replicas.machine.snapshot_trial.WINDOW_WEIGHT": 1,
    "replicas.machine.snapshot_trial.CALLS_AT_ONCE": 2,
    "replicas.objects.large_collections.BLOCK": 4,
    "replicas.objects.locks.RECORD_ELEMENTS_MAX": 2,
    "replicas.objects.containers.large_changes.AT_ONCE": 3,
    "replicas.objects.containers.large_changes.ENTRIES_MAX": 16,
    "replicas.objects.containers.container.ENTRIES_MAX": 16,
    "replicas.objects.queues.failed_items.WORK_AT_ONCE": 2,
    "replicas.objects.queues.sorted_store.BLOCK_MAX": 4,
    "replicas.objects.queues.stores.OLDER_MAX": 4,
}
"""With these values, a few items reach the code for very many."""

_OBJECTS: Final = Path(replicas.objects.__file__).parent
_KINDS: Final = "containers events keepable large_ locks queues ready_made resizable semaphore transactions user_object"
_CODE_OF_KINDS: Final = tuple(str(_OBJECTS / prefix) for prefix in _KINDS.split())


class PlantedBug(Exception):
    """Raised on entering a function of a kind."""


@dataclass
class Log:
    """Entries from slot 1 on, and the conditions under which they were drawn."""

    version: int
    """The machine version at the start. An entry may raise it."""
    has_low_thresholds: bool
    entries: list[Entry] = field(default_factory=list)
    bugs: dict[int, int] = field(default_factory=dict)
    """By slot, which call of a kind's function raises PlantedBug while that entry is applied, counted from 1."""

    @property
    def configuration(self) -> Configuration:
        """The group's first configuration."""
        return Configuration("c", 1, (), Limits(machine_version=self.version).to_settings())

    @contextmanager
    def thresholds(self) -> Iterator[None]:
        """The entries must be applied inside this block."""
        with ExitStack() as patches:
            if self.has_low_thresholds:
                for name, value in LOW_THRESHOLDS.items():
                    patches.enter_context(patch(name, value))
            yield

    def apply(self, machine: Machine, entry: Entry) -> Effects:
        """Applies one of its entries, with that entry's bug."""
        if entry.slot not in self.bugs:
            return machine.apply(entry)
        with raising_at_call(self.bugs[entry.slot]):
            return machine.apply(entry)

    def replay(self) -> Machine:
        """Returns a new machine that has applied all entries."""
        machine = Machine(self.configuration)
        with self.thresholds():
            for entry in self.entries:
                self.apply(machine, entry)
        return machine


@contextmanager
def raising_at_call(number: int) -> Iterator[None]:
    """Within the block, that call of a kind's function raises PlantedBug. Calls are counted from 1."""
    calls = 0

    def on_call(frame: FrameType, _event: str, _argument: object) -> None:
        nonlocal calls
        code = frame.f_code
        # A generator is also entered when it is finalized.
        is_function = not code.co_flags & inspect.CO_GENERATOR and "<" not in code.co_name
        if is_function and code.co_filename.startswith(_CODE_OF_KINDS) and not _is_for_snapshot(frame):
            calls += 1
            if calls == number:
                raise PlantedBug(code.co_qualname)

    former = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield
    finally:
        sys.settrace(former)


def _is_for_snapshot(frame: FrameType | None) -> bool:
    """Whether the code runs only because a snapshot is being written, which must not move the bug."""
    while frame is not None and frame.f_code is not Machine.apply.__code__:
        if frame.f_code is SnapshotWriter.save_object.__code__:
            return True
        frame = frame.f_back
    return False
