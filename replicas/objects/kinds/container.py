# SPDX-License-Identifier: Apache-2.0
"""Dict, Namespace, Value, Set, List and Array: one class, a sequence of opaque values under opaque keys.

Each write gives its entry a new *version*, from a counter of the container. A write may be conditional on a version,
which is all that clients need for an atomic read-modify-write. An entry is addressed by a *place*: its key, or its
index. Mappings keep their entries in the order of insertion; sequences make up the keys of theirs.

This file has the operations. Its bases have the entries, the turns, and the changes that are applied in parts.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from itertools import starmap
from math import isnan
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack
from dthreading.wire.kinds.containers import identity_of, pack_numbers, pack_strings
from dthreading.wire.kinds.item_refs import is_item_ref
from dthreading.wire.limits import DELAY_US_MAX, ENTRIES_MAX, ITEM_BYTES_MAX, PART_BYTES
from replicas.objects.base import Caller, Refused, Services, Waiter, operation
from replicas.objects.kinds.container_batches import ContainerBatches, check_key, has_large_batch, lengths_in
from replicas.objects.kinds.container_entries import KEY, SERIAL, SERIAL_BYTES, VERSION, ContainerEntry, Row
from replicas.objects.machine_limits import CLOCK_SINCE

__all__ = ["Array", "Container", "Dict", "List", "Namespace", "Set", "Value"]

PAGE_ROWS_MAX: Final = 32_768
"""The rows of one answer of `rows`. Other calls wait while it is made, for some twenty milliseconds."""

PAGE_BYTES_MAX: Final = ITEM_BYTES_MAX + 4 * 1024 * 1024
"""The size of that answer. It must hold the largest value that travels whole, and fit a frame."""

_ROW_BYTES: Final = 32
"""The size in a page of a row without its key and value."""

_PLAIN: Final = b"m"
_NUMBER_BYTES_MAX: Final = 10
"""The first byte of a value that is msgpack (see `wire.values`), and the most that such an int or float takes."""


class Container(ContainerBatches):
    """The argument of an attachment, if any, is `(batch,)` with the initial content. It is used if nothing was ever
    written, and is not kept. `expected` is always a version, with 0 for a missing entry and None for any.
    """

    since = 4
    parameters_text = "its initial content or no arguments"

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine)
        self._initial = arguments
        self.had_initial = False
        """If so it is kept when it is empty, or the next client would bring the initial content back."""

    # --- reads

    @operation(reads=True)
    def size(self, call: Caller) -> int:
        """The number of entries."""
        return self._size()

    @operation(reads=True)
    def entry(self, call: Caller, place: bytes | int, with_value: bool) -> Row | None:
        """The entry at that place, if there is one."""
        found = self._find(place)
        return None if found is None else found.row(with_value=with_value)

    @operation(reads=True)
    def value_part(self, call: Caller, key: bytes, expected: int, index: int) -> bytes | None:
        """One part of a large value; empty after the last. None if the entry has changed."""
        found = self._find(key)
        if found is None or found.version != expected:
            return None
        return found.value[index * PART_BYTES : (index + 1) * PART_BYTES]

    @operation(reads=True)
    def rows(self, call: Caller, start: int | None, stop: int | None, after: int, with_values: bool) -> Any:
        """A page of the entries in that slice whose version is above `after`, the oldest first.

        Answers the container's version, each row's (serial, assigned, version), each row's (key, value), and on the
        last page the serials of the whole slice, in order. An entry that is written between two pages comes again on a
        later one, so the pages add up to the state at the last.
        """
        first, last, _ = slice(start, stop).indices(self.order.size)
        chosen = range(first, max(first, last))
        numbers: list[int] = []
        strings: list[bytes] = []
        room = PAGE_BYTES_MAX
        newer = self._newer(chosen, after)
        for version, key, whole, serial, assigned, _ in newer[:PAGE_ROWS_MAX]:
            value = whole if with_values and len(whole) <= ITEM_BYTES_MAX else b""
            room -= len(key) + len(value) + _ROW_BYTES
            if room < 0:
                break
            numbers += (serial, assigned, version)
            strings += (key, value)
        is_last = len(newer) <= PAGE_ROWS_MAX and room >= SERIAL_BYTES * len(chosen)
        order = pack_numbers(self.order.slice(chosen.start, chosen.stop)) if is_last else None
        return self.version, pack_numbers(numbers), pack_strings(strings), order

    @operation(takes=True)
    def changed(self, call: Caller, key: bytes | None, expected: int, thread: int) -> Any:
        """Answers True once that entry, or the container, has another version; False if the caller times out first."""
        if key is None:
            return self.version != expected or call.park(self.waiting, None, thread)
        check_key(len(key))
        return not _matches(self._find(key), expected) or call.park(self.waiting, identity_of(key), thread)

    # --- writes

    @operation(takes=True)
    def store(self, call: Caller, place: bytes | int, value: bytes, expected: int | None) -> tuple[bool, Row | None]:
        """Sets one value, if the entry is as expected. Only a key of a mapping can be added.

        Answers whether it did, and the entry as it is now; after a write without the value, which the caller has.
        """
        value = self._received(call.session, value)
        found = self._find(place)
        if not _matches(found, expected):
            return False, None if found is None else found.row()
        if found is not None:
            entry = self._put(found.key, value, call.session, found, assigns=expected is None)
        elif isinstance(place, bytes) and not self.is_sequence:
            entry = self._add(place, value, call.session)
        else:
            return False, None
        return True, entry.row(with_value=False)

    @operation(takes=True, since=5)
    def store_for(self, call: Caller, key: bytes, ttl_us: int, value: bytes, expected: int | None) -> Any:
        """As `store`, for an entry of a mapping that expires."""
        self._check_mapping(ttl_us)
        is_stored, row = self.store(call, key, value, expected)
        if is_stored:
            self._set_ttl(self.serials.get(identity_of(key)), ttl_us)
        return is_stored, row

    @operation(since=5)
    def touch(self, call: Caller, key: bytes, ttl_us: int | None) -> bool:
        """Gives an entry a new time to live, or none. Answers whether it exists."""
        self._check_mapping(ttl_us)
        found = self._find(key)
        if found is not None:
            self._set_ttl(found.serial, ttl_us)
        return found is not None

    @operation(takes=True, since=5)
    def increment(self, call: Caller, key: bytes, amount: bytes, ttl_us: int | None) -> bytes | None:
        """Adds to an int or float, and answers the sum. A missing key counts as 0, and gets the time to live.

        None: these are no such numbers, and nothing was changed.
        """
        self._check_mapping(ttl_us)
        found = self._find(key)
        total = _sum(_PLAIN + pack(0) if found is None else found.value, amount)
        if total is not None and found is None:
            self._set_ttl(self._add(key, total, call.session).serial, ttl_us)
        elif total is not None:
            self._put(key, total, call.session, found, assigns=False)
        return total

    @operation(takes=True)
    def update(self, call: Caller, batch: bytes, only_first: bool) -> Any:
        """Adds the values of a batch to a sequence, or its keys and values to a mapping. With `only_first`, the batch
        is the initial content.
        """
        batch = self._received(call.session, batch)
        return self._initialize(call.session, batch) if only_first else self._put_all(call, call.session, batch, None)

    @operation(takes=True, since=5)
    def revise(self, call: Caller, batch: bytes, expected: int | None) -> Any:
        """As `update` of a mapping, but an empty value removes its key. False: the version is not as expected."""
        batch = self._received(call.session, batch)
        self._check_mapping()
        return expected in {None, self.version} and self._put_all(call, call.session, batch, answer=True, discards=True)

    @operation(since=5)
    def discard(self, call: Caller, batch: bytes, expected: int | None) -> Any:
        """As `revise` with only empty values, which is allowed to a client that is over its quota."""
        batch = self._received(call.session, batch)
        self._check_mapping()
        if any(lengths_in(batch)[1::2]):
            raise Refused("value", "discard() takes no values")
        return expected in {None, self.version} and self._put_all(call, call.session, batch, answer=True, discards=True)

    @operation(takes=True)
    def splice(self, call: Caller, start: int | None, stop: int | None, batch: bytes, expected: int | None) -> bool:
        """Replaces a slice of a sequence. Answers False if the container's version is not as expected."""
        batch = self._received(call.session, batch)
        count = len(lengths_in(batch))
        if not self.is_sequence:
            raise Refused("type", f"a {self.kind} has no slices")
        if expected not in {None, self.version}:
            return False
        self._splice(call.session, range(self.order.size)[start:stop], batch, count)
        return True

    @operation
    def cut(self, call: Caller, start: int | None, stop: int | None) -> None:
        """Removes a slice. Unlike `splice`, it is allowed to a client that is over its quota."""
        self._splice(call.session, range(self.order.size)[start:stop])

    @operation(since=5)
    def thin(self, call: Caller, start: int | None, stop: int | None, step: int, expected: int | None) -> bool:
        """As `cut`, for a slice with a step. Answers False if the container's version is not as expected."""
        if not 0 < abs(step) <= ENTRIES_MAX + 1:
            raise Refused("value", f"a slice with the step {step}")
        if expected not in {None, self.version}:
            return False
        if indexes := range(self.order.size)[start:stop:step]:
            self._splice(call.session, indexes if step > 0 else indexes[::-1])
        return True

    @operation
    def remove(self, call: Caller, place: bytes | int, with_value: bool, expected: int | None) -> Row | None:
        """Removes an entry and answers it. None: there is none, or it is not as expected. If the value is asked for and
        too large for an answer, the entry stays.
        """
        found = self._find(place)
        if found is None or not _matches(found, expected):
            return None
        if with_value and len(found.value) > ITEM_BYTES_MAX:
            return found.row()
        if isinstance(place, int):
            index = place % self.order.size
            self._remove_range(range(index, index + 1))
        elif self.is_sequence:
            raise Refused("type", f"an element of a {self.kind} is removed by its index")
        else:
            self._remove(found.serial)
        return found.row(with_value=with_value)

    @operation(takes=True)
    def stage(self, call: Caller, item_ref: bytes, index: int, part: bytes) -> None:
        """Adds a part to a large value or batch. A write then names it by its item reference."""
        if not is_item_ref(item_ref):
            raise Refused("value", "that is not an item reference")
        self.staged.add(call.session, item_ref, index, part)
        self.machine.add_holder(call.session, self)

    @operation
    def unstage(self, call: Caller, item_ref: bytes) -> None:
        """Drops the parts of a write that the caller has abandoned."""
        self._take_staged(call.session, item_ref)

    def first_entries(self, most: int, places: tuple[bytes | int, ...] = ()) -> list[ContainerEntry]:
        """For operators: its first entries, or those at these places. Expired ones are left out."""
        serials = self.order.slice(0, min(most, self.order.size))
        found = map(self._find, places or [self.entries.get(serial)[KEY] for serial in serials])
        return [entry for entry in found if entry is not None]

    # --- inside

    def _newer(self, chosen: range, after: int) -> list[Any]:
        """The stored entries at these indexes whose version is above `after`: the oldest, a page and one more."""
        most, order = PAGE_ROWS_MAX + 1, self.order
        if len(chosen) <= 2 * most:
            entries = map(self.entries.get, order.slice(chosen.start, chosen.stop))
            return sorted([stored for stored in entries if stored[VERSION] > after])[:most]
        is_short = 2 * len(chosen) < order.size  # a set of the fewer serials: those inside, or those outside
        spans = [(chosen.start, chosen.stop)] if is_short else [(0, chosen.start), (chosen.stop, order.size)]
        serials = set[int]().union(*starmap(order.slice, spans))
        first = self.by_version.count_below((max(after + 1, min(serials) if is_short else 0),))
        newer: list[Any] = []
        while len(newer) < most and first < order.size:
            some = self.by_version.slice(first, first := min(first + most, order.size))
            newer += [stored for stored in some if (stored[SERIAL] in serials) is is_short]
        return newer[:most]

    def _received(self, session: int, data: bytes) -> bytes:
        """The argument itself, or the staged bytes that it refers to."""
        if is_item_ref(data):
            parts = self._take_staged(session, data)
            if parts is None:
                raise Refused("outcome_unknown", "a large value was not written: its session ended while it was sent")
            return b"".join(parts)
        limit = self.machine.limits.item_bytes_max
        if len(data) > limit:
            raise Refused("limit", f"a write of {len(data)} bytes; the group allows {limit} (item_bytes_max)")
        return data

    def _take_staged(self, session: int, item_ref: bytes) -> list[bytes] | None:
        large = self.staged.find(item_ref)
        if large is None or large.holder != session:
            return None
        self.staged.drop(item_ref)
        self._let_go(session)
        return large.parts

    def _initialize(self, writer: int, batch: bytes) -> None:
        if lengths_in(batch) and not self.is_written:
            self._put_all(None, writer, batch, None)
            self.had_initial = True

    def _add(self, key: bytes, value: bytes, writer: int) -> ContainerEntry:
        check_key(len(key))
        if self.order.size >= ENTRIES_MAX:
            self._check_room(1)
        return self._put(key, value, writer, None)

    def _check_mapping(self, ttl_us: int | None = None) -> None:
        if self.is_sequence:
            raise Refused("type", f"a {self.kind} has no keys")
        if ttl_us is not None and not 0 <= ttl_us <= DELAY_US_MAX:
            raise Refused("value", f"a time to live of {ttl_us} microseconds")

    # --- hooks of `Replicated`

    @classmethod
    def version_needed(cls, arguments: tuple[Any, ...]) -> int:
        return CLOCK_SINCE if any(type(one) is tuple and has_large_batch(one) for one in arguments) else cls.since

    def created(self) -> None:
        # A slot changes at most 2 * ENTRIES_MAX entries, so no earlier object of this name had any of our versions.
        self.version = self.machine.applied * 2 * ENTRIES_MAX
        initial, self._initial = self._initial, ()
        self.admit(initial)

    def admit(self, arguments: tuple[Any, ...]) -> bool:
        match arguments:
            case ():
                pass
            case ((bytes(batch),),):
                if not self.is_written:
                    self.machine.touch(self)
                    self._initialize(0, self._received(0, batch))
            case _:
                raise Refused("type", f"{self.kind}() takes {self.parameters_text}")
        return True

    def title(self, waiter: Waiter) -> str:
        method = {"changed": "wait_for", "key_turn": "change"}.get(waiter.operation.name)
        return f"{self.kind}.{method}" if method else super().title(waiter)

    def summary(self) -> dict[str, Any]:
        return {"entries": self._size(), "bytes": sum(self.stored.values())}

    def is_initial(self) -> bool:
        return not (self.order.size or self.staged or self.had_initial or self.change)

    def dump(self) -> tuple[Any, ...]:
        turns = (tuple(self.turns.items()), self.rewriter, self.tick_us) if self.turns or self.tick_us else ()
        return (self.version, self.is_written, self.had_initial, *turns)

    def load(self, state: tuple[Any, ...]) -> None:
        self.version, self.is_written, self.had_initial, *turns = state
        if turns:
            self.turns, self.rewriter, self.tick_us = dict(turns[0]), turns[1], turns[2]


def _matches(entry: ContainerEntry | None, expected: int | None) -> bool:
    return expected is None or expected == (0 if entry is None else entry.version)


def _sum(first: bytes, second: bytes) -> bytes | None:
    """The encoded sum of two ints or floats. None for other values, beyond 64 bits, and for NaN, whose bits vary."""
    if max(len(first), len(second)) > _NUMBER_BYTES_MAX or not first[:1] == second[:1] == _PLAIN:
        return None
    try:
        numbers = unpack(first[1:]), unpack(second[1:])
    except ProtocolError:
        return None
    if not {int, float}.issuperset(map(type, numbers)) or isnan(total := numbers[0] + numbers[1]):
        return None
    return _PLAIN + pack(total) if type(total) is float or -(1 << 63) <= total < 1 << 64 else None


# The names differ so that an operator sees what a program has made, and a name that is used for two of them is refused.


class Dict(Container):
    kind = "Dict"


class Namespace(Container):
    kind = "Namespace"


class Value(Container):
    kind = "Value"


class Set(Container):
    kind = "Set"
    since = 5


class List(Container):
    kind = "List"
    is_sequence = True


class Array(List):
    kind = "Array"
