# SPDX-License-Identifier: Apache-2.0
"""Turns each test with a `Bench` into a test of snapshots.

Before an entry is applied, a *twin* is restored from the machine's snapshot. It must give the same replies to that
entry, and reach the same snapshot. So a field that snapshots omit shows in whichever test depends on that field, which
comparing a dump with the dump of its copy cannot do. The twin also writes a snapshot meanwhile, which the entry must
not change.

That is slow, so it is done only for the first entries of each test. With `TWINS=deep` in the environment it is done for
many more, and all fields are compared too, whether or not a reply depends on them.

A test that counts the machine's work, or has very many sessions, has the marker `no_twins`.
"""

import contextlib
import functools
from collections import Counter, deque
from collections.abc import Iterator
from enum import Enum
from types import FunctionType
from typing import Any, Final

import pytest

from replicas.machine.core import Effects, Machine
from replicas.objects.base import Waiter
from replicas.objects.large_collections import Expiry
from replicas.objects.registry import GONE
from replicas.paxos.values import EntryKind
from tests.replicas.machine.harness import Bench

QUICK_ENTRIES_MAX: Final = 16
"""For each test. Most have fewer entries, and the twins add under 5 % to `make test`."""
DEEP_ENTRIES_MAX: Final = 100
SNAPSHOT_BYTES_MAX: Final = 20_000
"""Larger states come from tests of limits and costs, and have many copies of the same few fields."""

_LOCAL: Final = {
    # The work of one replica.
    "Machine._writer", "Machine.effects", "Machine.elements", "Machine.garbage", "Machine.observers",
    "Machine.adopted", "Machine.discarded", "Roster.changes", "UserObject._wanted_class", "UserObject.watchers",
    # What only the replay of an old log needs, and finds again without a snapshot or waits for.
    "Machine._renumbering", "Machine.state_parts",
    # What only metrics and warnings show.
    "Event.setter", "Machine.returned_permits", "Owners.discards", "Semaphore._grants", "Waiter.since",
    "WaitQueue.removals", "Machine.queue_counts",
    # Whose quota the bytes count against.
    "Replicated.stored", "QueueContents.stored", "Registry._putters", "NamespaceUsage.putters", "LargeItem.putter",
    "EntryStore.stored", "PartialChange.writer",
    # Hints that save work.
    "Getters._unchecked", "Sorted._serial_bound", "Replicated.may_defer",
}  # fmt: skip
"""The fields that are no part of the replicated state."""

_REARRANGED: Final = {
    "Blocks._blocks", "Blocks._ends", "Shards.dicts", "Shards._shared", "Fifo._blocks", "Sorted._blocks",
    "Sorted._greatest", "DelayedItems._batches", "Delivery.entries", "Timers._heap", "Waiter.twins",
    "WaitersByKey.by_key", "ResultWaiters._by_id", "CallRecord.operation",
}  # fmt: skip
"""The fields whose contents a snapshot restores in another form. Only the snapshots of those are compared."""

_NOT_COMPARED: Final = _LOCAL | _REARRANGED
_PLAIN: Final = (int, float, str, bytes, set, frozenset, Counter, type(None), type, Enum, FunctionType)


@contextlib.contextmanager
def checking_twins(*, is_deep: bool) -> Iterator[None]:
    """Checks the first entries that any `Bench` applies meanwhile."""
    apply = Bench.apply
    entries_left = DEEP_ENTRIES_MAX if is_deep else QUICK_ENTRIES_MAX

    def apply_with_twin(bench: Bench, value: bytes, kind: int = EntryKind.COMMAND) -> Effects:
        nonlocal entries_left
        machine = bench.machine
        if not entries_left or not (machine.registry.objects or is_deep):  # most tests begin with the same entries
            return apply(bench, value, kind)
        snapshot = machine.dump()
        if len(snapshot) > SNAPSHOT_BYTES_MAX:
            entries_left = 0
            return apply(bench, value, kind)
        entries_left -= 1
        twin = Machine.restore([snapshot])
        if is_deep:
            assert not (fields := different_fields(machine, twin)), f"a snapshot does not restore {fields}"
        writer = twin.snapshot()
        effects = apply(bench, value, kind)
        assert twin.apply(bench.log[-1]).replies == effects.replies, "a restored machine gives other replies"
        written = b"".join(iter(lambda: writer.step(SNAPSHOT_BYTES_MAX), b""))
        assert written == snapshot, "the entry has changed a snapshot in progress: a `touch` is missing"
        assert twin.dump() == machine.dump(), "a restored machine reaches another state"
        return effects

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Bench, "apply", apply_with_twin)
        yield


def different_fields(machine: Machine, twin: Machine) -> set[str]:
    """Returns "Class.field" for each field of the replicated state that has another value in the twin."""
    different = set()
    seen = set()
    pairs: list[tuple[str, Any, Any]] = [("Machine", machine, twin)]
    while pairs:
        field, own, other = pairs.pop()
        if own is other or getattr(own, "fault", None) is GONE:  # snapshots omit a deleted object
            continue
        if isinstance(own, _PLAIN) or isinstance(other, _PLAIN):
            if own != other and not (_is_absent(own) and _is_absent(other)):
                different.add(field)
        elif not _have_same_shape(own, other):
            different.add(field)
        elif id(own) not in seen:
            seen.add(id(own))
            pairs += _parts_of(field, own, other)
    return different


def _is_absent(value: Any) -> bool:
    """Some containers are None until they are needed, and may stay when they are empty again."""
    if isinstance(value, Counter):
        return not any(value.values())
    return value is None or value == {} or (isinstance(value, Expiry) and value.alarm_us is None)


def _have_same_shape(own: Any, other: Any) -> bool:
    if isinstance(own, tuple | list | deque):
        return len(own) == len(other)
    if isinstance(own, dict):
        return own.keys() == other.keys()
    return type(own) is type(other)


def _is_of_dropped_object(own: Any, name: str) -> bool:
    """Whether the field belongs to the object of an orphan, whose kind no snapshot has (see `legacy_state.py`)."""
    return isinstance(own, Waiter) and own.owner.fault is GONE and name in {"operation", "queue"}


def _parts_of(field: str, own: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yields the corresponding elements and attributes, each with the name of its field."""
    if isinstance(own, tuple | list | deque):
        yield from ((field, *pair) for pair in zip(own, other, strict=True))
    if isinstance(own, dict):
        yield from ((field, own[key], other[key]) for key in own)
    for name in {*_slots_of(type(own)), *getattr(own, "__dict__", ()), *getattr(other, "__dict__", ())}:
        if _is_compared(type(own), name) and not _is_of_dropped_object(own, name):
            yield f"{type(own).__name__}.{name}", getattr(own, name, None), getattr(other, name, None)


@functools.cache
def _slots_of(cls: type) -> list[str]:
    return [name for base in cls.__mro__ for name in vars(base).get("__slots__", ()) if not name.startswith("__")]


@functools.cache
def _is_compared(cls: type, name: str) -> bool:
    return _NOT_COMPARED.isdisjoint(f"{base.__name__}.{name}" for base in cls.__mro__)
