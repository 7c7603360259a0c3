# SPDX-License-Identifier: Apache-2.0
"""Changes of many entries of a container, and the calls that wait for them.

A large change is applied in parts, one for each `Time` entry, so that other objects are served in between. It is still
atomic: calls of its container are deferred until it is complete. Its caller is answered once nothing can refuse it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import astuple, dataclass
from itertools import chain
from typing import Any, Final

from dthreading.wire.kinds.containers import identity_of, string_lengths, strings_at
from dthreading.wire.limits import ENTRIES_MAX, KEY_BYTES_MAX
from dthreading.wire.messages import WITHDRAWN
from replicas.objects.base import PARKED, Caller, Operation, Refused, Services, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.kinds.container_entries import last_piece, pieces
from replicas.objects.kinds.container_turns import ContainerTurns
from replicas.objects.machine_limits import CLOCK_SINCE

__all__ = ["ContainerBatches", "check_key", "has_large_batch", "lengths_in"]

AT_ONCE: Final = 8192
"""The most entries that one call changes by itself, in some thirty milliseconds."""

ENTRY_WEIGHT: Final = 4
"""An entry counts as so many of `WORK_AT_ONCE`: it is in several indexes."""

_CHANGE: Final = 4
"""The row of a snapshot that has the change in progress."""

_BY_INDEX: Final = frozenset({"entry", "store", "remove"})
_BY_ORDER: Final = frozenset({"rows", "cut", "thin"})
"""Operations that count places, with an index or always. They wait until expired entries are removed."""
_CONDITIONAL: Final = frozenset({"splice", "thin", "revise", "discard"})
"""Operations whose last argument is the container's version. They may use the turn for the whole container."""
_HARMLESS: Final = frozenset({"changed", "stage", "unstage", "key_turn", "end_turn"})
"""Operations besides reads that change no entry."""


@dataclass(slots=True)
class PartialChange:
    """What is left to do: first to remove `removals` entries from `index` on, and then to write the batch there."""

    batch: bytes
    count: int
    """The strings in the batch."""
    index: int = 0
    removals: int = 0
    step: int = 1
    discards: bool = False
    """Whether an empty value in a mapping's batch removes its key."""
    new_keys: int | None = None
    """While the batch is only being checked against ENTRIES_MAX, the keys that it would add so far."""
    done: int = 0
    done_bytes: int = 0
    writer: int = 0
    """Not in snapshots."""

    def take(self, most: int) -> list[bytes]:
        """The next strings."""
        strings = strings_at(self.batch, self.done, min(most, self.count - self.done), self.done_bytes)
        self.done, self.done_bytes = self.done + len(strings), self.done_bytes + sum(map(len, strings))
        return strings


class ContainerBatches(ContainerTurns):
    """The part of `Container` that applies batches and defers calls."""

    def __init__(self, machine: Services) -> None:
        super().__init__(machine)
        self.change: PartialChange | None = None
        self.checking = WaitQueue(self)
        """The caller of a change that is being checked. The payload is its answer."""
        self.deferred = WaitQueue(self)
        """The payload is the arguments of the call."""

    def _splice(self, writer: int, indexes: range, batch: bytes = bytes(4), count: int = 0) -> None:
        """Removes the entries at these ascending indexes, and puts the batch's `count` values in their place."""
        self._check_room(count - len(indexes))
        if len(indexes) == self.order.size > AT_ONCE and (self._has_clock or not self.waiting):
            self._remove_all()
            indexes = range(0)
        self._begin(PartialChange(batch, count, indexes.start, len(indexes), indexes.step, writer=writer))

    def _put_all(self, call: Caller | None, writer: int, batch: bytes, answer: Any, *, discards: bool = False) -> Any:
        """Appends a batch's values, or writes its keys and values. Returns `answer`, or parks the call to check it."""
        lengths = lengths_in(batch)
        if self.is_sequence and len(lengths) == 1 and self.order.size < ENTRIES_MAX:  # `append`, in half the time
            self._insert(self.order.size, [batch[len(batch) - lengths[0] :]], writer)
            return answer
        if self.is_sequence:
            self._splice(writer, range(self.order.size, 0), batch, len(lengths))
            return answer
        if len(lengths) % 2:
            raise Refused("value", "a batch has a key without a value")
        if max(lengths[::2], default=0) > KEY_BYTES_MAX:
            check_key(next(length for length in lengths[::2] if length > KEY_BYTES_MAX))
        change = PartialChange(batch, len(lengths), discards=discards, writer=writer)
        if self._size() + change.count // 2 > ENTRIES_MAX:
            if call is not None and self._is_large(change):
                change.new_keys, answer = 0, call.park(self.checking, answer)
            else:
                self._check_room(self._count_new(change, strings_at(batch, 0, change.count, 0)))
        self._begin(change)
        return answer

    def _count_new(self, change: PartialChange, strings: list[bytes]) -> int:
        pairs = zip(strings[::2], strings[1::2], strict=True)
        return len({identity_of(key) for key, value in pairs if (value or not change.discards) and not self._find(key)})

    def _check_room(self, added: int) -> None:
        if self._size() + added > ENTRIES_MAX:
            message = f"{self.kind} {self.name!r} would have more than {ENTRIES_MAX} entries (ENTRIES_MAX)"
            raise Refused("limit", message)

    @property
    def _has_clock(self) -> bool:
        return self.machine.limits.machine_version >= CLOCK_SINCE

    def _is_large(self, change: PartialChange) -> bool:
        return change.removals + change.count // (1 if self.is_sequence else 2) > AT_ONCE and self._has_clock

    def _begin(self, change: PartialChange) -> None:
        if self.rewriter:
            self._end_turn(None)  # also if nothing changes
        if self._is_large(change):
            self.change, self.is_written = change, True
            self._set_alarm()
        else:
            self._advance(change, change.removals + change.count)

    def _advance(self, change: PartialChange, most: int) -> None:
        """Removes or writes up to `most` entries."""
        if removals := min(most, change.removals):
            self._remove_range(range(change.index, change.index + removals * change.step, change.step))
            change.index += removals * (change.step - 1)
            change.removals -= removals
        if change.done == change.count:
            return
        if self.is_sequence:
            values = change.take(most - removals)
            self._insert(change.index, values, change.writer)
            change.index += len(values)
            return
        strings = change.take(2 * (most - removals))
        for key, value in zip(strings[::2], strings[1::2], strict=True):
            found = self._find(key)
            if value or not change.discards:
                self._put(key, value, change.writer, found)
            elif found is not None:
                self._remove(found.serial)

    def _check(self, change: PartialChange, most: int) -> None:
        """Counts the new keys among the next `most`, and answers the caller after the last."""
        change.new_keys = (change.new_keys or 0) + self._count_new(change, change.take(2 * most))
        if not self.checking:
            self.change = None  # its caller has gone
        elif change.done == change.count:
            (caller,) = self.checking.unpark_all()
            try:
                self._check_room(change.new_keys)
            except Refused as refusal:
                self.change = None
                caller.refuse(refusal)
            else:
                change.new_keys, change.done, change.done_bytes = None, 0, 0
                caller.answer(caller.payload)

    def _run_deferred(self, most: int) -> None:
        """Runs those that need not wait any longer, in order. Each counts as sixteen entries."""
        ready = (waiter for waiter in tuple(self.deferred) if not self.defers(waiter.operation, waiter.payload))
        for _, waiter in zip(range(1 + most // 16), ready, strict=False):
            waiter.leave()
            waiter.run_deferred()

    # --- hooks of `Replicated`

    def defers(self, operation: Operation, arguments: tuple[Any, ...]) -> bool:
        name = operation.name
        if self.change is not None:
            return True
        if self.rewriter and not operation.reads and name not in _HARMLESS:
            return name not in _CONDITIONAL or arguments[-1] != self.version
        return (name in _BY_ORDER or (name in _BY_INDEX and type(arguments[0]) is int)) and self._count_expired() > 0

    def defer(self, call: Caller, operation: Operation, arguments: tuple[Any, ...]) -> Any:  # noqa: ARG002
        call.park(self.deferred, arguments)
        waiter = next(reversed(self.deferred))
        self.machine.tell_parked(waiter)  # or the client would take the wait of a read for an outage
        return PARKED

    def on_time(self, most: int) -> int | None:
        change, entries = self.change, most // ENTRY_WEIGHT
        if change is None:
            self._expire(most, entries)
        elif change.new_keys is not None:
            self._check(change, most)
        else:
            self._advance(change, entries)
            if change.done == change.count and not change.removals:
                self.change = None
        self._tick()
        if self.change is None:
            self._run_deferred(most)
        self.may_defer = bool(self.change or self.expiry or self.tick_us or self.turns)
        if self.change is not None or (self.deferred and not self.rewriter):
            return SOON
        alarms = (None if self.expiry is None else self.expiry.alarm_us, self.tick_us or None)
        return min((due_us for due_us in alarms if due_us is not None), default=None)

    def withdrawn(self, waiter: Waiter) -> None:
        if waiter.queue in {self.deferred, self.checking}:
            waiter.leave()
            waiter.refuse(Refused(*WITHDRAWN[:2]))
        else:
            super().withdrawn(waiter)

    def dump_rows(self) -> Iterable[Any]:
        if self.change is None:
            return super().dump_rows()
        batch, *numbers, _ = astuple(self.change)
        return chain(super().dump_rows(), pieces(batch), [(_CHANGE, last_piece(batch), *numbers)])

    def load_row(self, row: Any) -> None:
        if row[0] == _CHANGE:
            self.change = PartialChange(self._joined(row[1]), *row[2:])
        else:
            super().load_row(row)

    def restored(self) -> None:
        super().restored()
        self.may_defer = bool(self.change or self.expiry or self.tick_us or self.turns)


def has_large_batch(arguments: tuple[Any, ...]) -> bool:
    """Whether one of these unchecked arguments is a batch of more than AT_ONCE strings, or its first part."""
    return any(type(one) is bytes and AT_ONCE < int.from_bytes(one[:4]) <= 2 * ENTRIES_MAX for one in arguments)


def check_key(size: int) -> None:
    """Refuses a key of that many bytes if it is too long."""
    if size > KEY_BYTES_MAX:
        raise Refused("limit", f"a key of {size} bytes; the most is {KEY_BYTES_MAX} (KEY_BYTES_MAX)")


def lengths_in(batch: bytes) -> tuple[int, ...]:
    """The lengths of the strings in a batch; raises Refused if it is damaged."""
    try:
        return string_lengths(batch, 2 * ENTRIES_MAX)
    except ValueError as error:
        raise Refused("value", f"{error}; a container has at most {ENTRIES_MAX} entries (ENTRIES_MAX)") from None
