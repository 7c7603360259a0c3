# SPDX-License-Identifier: Apache-2.0
"""Lists, dicts and expiry times that are stored in small parts, so that no change pauses the group.

A replica serves nobody while it applies an entry, and resizing or copying a million items at once would take too long.

- `Blocks` is a long sequence of numbers or tuples in short blocks, so that an insertion or removal moves only a few.
- `Shards` is a large dict made of many small ones. A snapshot shares them, and each is copied only when it changes.
- `Expiry` records when the entries of a container expire, or when the delayed items of a queue fall due.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, MutableSequence, Sequence
from itertools import accumulate, chain, islice, pairwise
from operator import itemgetter
from typing import Any, Final

from replicas.objects.clock import SOON

# --- Sequences

BLOCK: Final = 1024
"""A block has between a quarter and twice this length, unless it is the only one."""

_last: Final = itemgetter(-1)


class Blocks[T: int | tuple[object, ...]]:
    """A list of blocks that acts as one sequence.

    Indexes must be in range and not negative. The methods that search for an element require a sorted sequence.

    Args:
        new: makes an empty block: a list or an array.

    """

    __slots__ = ("_blocks", "_ends", "size")

    def __init__(self, new: Callable[[], MutableSequence[T]]) -> None:
        self._blocks = [new()]
        self._ends: list[int] | None = None
        """For each block, the index after its last element; None if that is out of date."""
        self.size = 0

    def at(self, index: int) -> T:
        """Returns the element at this index."""
        number, offset = self._locate(index)
        return self._blocks[number][offset]

    def slice(self, start: int, stop: int) -> MutableSequence[T]:
        """Returns a copy of the elements from `start` up to `stop`, in a sequence of the same type as the blocks."""
        length = stop - start
        number, offset = self._locate(start)
        copy = self._blocks[number][offset : offset + length]
        while len(copy) < length:
            number += 1
            copy += self._blocks[number][: length - len(copy)]
        return copy

    def replace(self, start: int, stop: int, elements: Iterable[T]) -> None:
        """Replaces the elements from `start` up to `stop`."""
        first, begin = self._locate(start)
        last, end = self._locate(stop)
        block = self._blocks[first]
        tail = self._blocks[last][end:]
        # The first block takes the new elements and the tail of the last; `_balance` then corrects its length.
        del block[begin:]
        del self._blocks[first + 1 : last + 1]
        block.extend(elements)
        added = len(block) - begin
        self.size += added - (stop - start)
        block += tail
        self._balance(first)

    def append(self, element: T) -> None:
        """Adds an element at the end."""
        block = self._blocks[-1]
        block.append(element)
        self.size += 1
        # `_ends` can stay as it is, since `_locate` finds the last block without it.
        if len(block) > 2 * BLOCK:
            self._balance(len(self._blocks) - 1)

    def extend(self, elements: Sequence[T]) -> None:
        """Appends each element."""
        block = self._blocks[-1]
        block.extend(elements)
        self.size += len(elements)
        if len(block) > 2 * BLOCK:
            self._balance(len(self._blocks) - 1)

    def add(self, element: T) -> None:
        """Inserts an element at its place in the order."""
        number, offset = self._search(element)
        self._blocks[number].insert(offset, element)
        self.size += 1
        self._balance(number)

    def remove(self, element: T) -> None:
        """Removes `element`, which must be present."""
        number, offset = self._search(element)
        del self._blocks[number][offset]
        self.size -= 1
        self._balance(number)

    def remove_many(self, elements: list[T]) -> None:
        """Removes these elements, which must be present and in ascending order, one block at a time."""
        done = 0
        while done < len(elements):
            number, offset = self._search(elements[done])
            block = self._blocks[number]
            inside = elements[done : bisect_right(elements, block[-1], done)]
            last = offset + len(inside) - 1
            if block[last] == inside[-1]:  # no other element is between them
                del block[offset : last + 1]
            else:
                for element in inside:
                    del block[bisect_left(block, element)]
            done += len(inside)
            self.size -= len(inside)
            self._balance(number)

    def count_below(self, element: T) -> int:
        """Returns how many elements are less than `element`."""
        number, offset = self._search(element)
        return sum(map(len, self._blocks[:number])) + offset

    def _locate(self, index: int) -> tuple[int, int]:
        """Returns the number of the block that contains `index`, and the offset in that block.

        Most accesses are to the first or the last block, so these are found without recomputing `_ends`.
        """
        if index < len(self._blocks[0]):
            return 0, index
        offset = index - self.size + len(self._blocks[-1])
        if offset >= 0:
            return len(self._blocks) - 1, offset
        if self._ends is None:
            self._ends = list(accumulate(map(len, self._blocks)))
        number = bisect_right(self._ends, index)
        return number, index - self._ends[number - 1]

    def _search(self, element: T) -> tuple[int, int]:
        """Returns the number of the block, and the offset in it, where `element` is or belongs."""
        number = bisect_left(self._blocks, element, hi=len(self._blocks) - 1, key=_last)
        return number, bisect_left(self._blocks[number], element)

    def _balance(self, number: int) -> None:
        """Merges a block that has become too short with a neighbour, and splits one that is too long."""
        blocks = self._blocks
        self._ends = None
        if len(blocks[number]) < BLOCK // 4 and len(blocks) > 1:
            number = max(number - 1, 0)
            blocks[number] += blocks.pop(number + 1)
        size = len(blocks[number])
        if size > 2 * BLOCK:
            parts = size // BLOCK
            bounds = [size * n // parts for n in range(parts + 1)]
            blocks[number : number + 1] = [blocks[number][start:stop] for start, stop in pairwise(bounds)]


# --- Dicts

BY_SERIAL: Final = 15
"""The shift for keys that are serial numbers. Such an int is its own hash, so a shard holds a range of 32,768 keys, and
the order of `items` is the same in every process.
"""

BY_HASH: Final = 58
"""The shift for keys that are bytes, which leaves six bits of the hash: 64 shards. The hashes of bytes differ between
processes, so replicated behaviour must not depend on the order of `items`.
"""

SPARSE_BYTES: Final = 160
"""If a dict's table has more bytes than this for each item, items were removed from it, and it is worth shrinking.

A table that has only grown has at most 120 bytes for each item.
"""

SMALL_TABLE_BYTES: Final = 1024
"""A table of this size is not worth shrinking."""


def shrink(table: dict[Any, Any]) -> None:
    """Frees the unused part of a dict from which most items have been removed. The order of the items stays.

    Python resizes a dict only when an item is added. So the last item of a long queue would keep the memory of all the
    others, which the quota no longer counts.
    """
    if table.__sizeof__() > SPARSE_BYTES * len(table) + SMALL_TABLE_BYTES:
        items = dict(table)
        table.clear()
        table.update(items)


class Shards[K, V]:
    """A mapping that is split into small dicts, its *shards*, so that no resize or copy has to move all its items.

    Args:
        shift: `BY_SERIAL` or `BY_HASH`. Keys share a shard if their hashes differ only in this many low bits.

    """

    __slots__ = ("_shared", "_shift", "dicts")

    def __init__(self, shift: int) -> None:
        self._shift = shift
        self.dicts: dict[int, dict[K, V]] = {}
        """The shards, by the number `hash(key) >> shift`. None of them is empty."""
        self._shared: dict[int, None] = {}
        """The numbers of the shards that are shared with a copy, and must be copied before they are changed."""

    def __getitem__(self, key: K) -> V:
        return self.dicts[hash(key) >> self._shift][key]

    def get(self, key: K) -> V | None:
        """Returns the value of the key, or None."""
        shard = self.dicts.get(hash(key) >> self._shift)
        if shard is None:
            return None
        return shard.get(key)

    def set(self, key: K, value: V) -> None:
        """Adds or replaces an item."""
        number = hash(key) >> self._shift
        if number in self._shared or number not in self.dicts:
            self._make_writable(number)
        self.dicts[number][key] = value

    def pop(self, key: K) -> V | None:
        """Removes that key, and returns its value or None."""
        number = hash(key) >> self._shift
        if number in self._shared or number not in self.dicts:
            self._make_writable(number)
        shard = self.dicts[number]
        value = shard.pop(key, None)
        if not shard:
            del self.dicts[number]
        elif value is not None:
            shrink(shard)
        return value

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """Returns the value of each key, or None for a missing one."""
        shard_of, shift = self.dicts.get, self._shift
        empty: dict[K, V] = {}
        return [shard_of(hash(key) >> shift, empty).get(key) for key in keys]

    def set_many(self, keys: Sequence[K], values: Iterable[V]) -> None:
        """Sets each key to the value at the same index."""
        for shard, key, value in zip(map(self.dicts.__getitem__, self._writable(keys)), keys, values, strict=True):
            shard[key] = value

    def pop_many(self, keys: Sequence[K]) -> list[V]:
        """Removes each key, and returns their values. All keys must be present."""
        numbers = self._writable(keys)
        values = list(map(dict.pop, map(self.dicts.__getitem__, numbers), keys, strict=True))
        for number in dict.fromkeys(numbers):
            shrink(self.dicts[number])
            if not self.dicts[number]:
                del self.dicts[number]
        return values

    def items(self) -> Iterator[tuple[K, V]]:
        """All keys with their values."""
        return chain.from_iterable(map(dict.items, self.dicts.values()))

    def copy(self) -> Shards[K, V]:
        """Returns a copy that must not be changed. It shares each shard until the original writes to that shard."""
        copy: Shards[K, V] = Shards(self._shift)
        copy.dicts = self.dicts.copy()
        self._shared = dict.fromkeys(self.dicts)
        return copy

    def _writable(self, keys: Iterable[K]) -> list[int]:
        """Makes the shards of these keys writable, and returns the number of each key's shard."""
        shift = self._shift
        numbers = [hash(key) >> shift for key in keys]
        for number in dict.fromkeys(numbers):
            if number in self._shared or number not in self.dicts:
                self._make_writable(number)
        return numbers

    def _make_writable(self, number: int) -> None:
        """Makes sure that the shard exists, and that no copy shares it."""
        self.dicts[number] = self.dicts.get(number, {}).copy()
        self._shared.pop(number, None)


# --- Expiry times

_SERIAL_BITS: Final = 64
"""How many low bits of a `_sort_key` hold the serial."""


class Expiry:
    """The deadlines of entries on the group's clock. An entry is identified by its serial number.

    The group's clock is current only while a `Time` entry is applied. So `set` merely notes a time to live, and `start`
    turns it into a deadline at the next such entry.
    """

    __slots__ = ("_by_serial", "_by_time", "_starting")

    def __init__(self) -> None:
        self._starting: dict[int, int] = {}
        """The times to live that wait for `start`, by serial."""
        self._by_serial: Shards[int, int] = Shards(BY_SERIAL)
        """The `_sort_key` of each deadline, by serial. Sharing that int with `_by_time` saves memory."""
        self._by_time: Blocks[int] = Blocks(list)
        """The `_sort_key` of each deadline, in ascending order."""

    def set(self, serial: int, ttl_us: int | None) -> None:
        """Replaces the entry's time to live; None: it does not expire."""
        self._starting.pop(serial, None)
        if (sort_key := self._by_serial.pop(serial)) is not None:
            self._by_time.remove(sort_key)
        if ttl_us is not None:
            self._starting[serial] = ttl_us

    def start(self, now_us: int, most: int) -> None:
        """Turns up to `most` times to live into deadlines, counted from `now_us`."""
        for serial in list(islice(self._starting, most)):
            self._schedule(serial, now_us + self._starting.pop(serial))
        shrink(self._starting)

    def __contains__(self, serial: int) -> bool:
        return serial in self._starting or self._by_serial.get(serial) is not None

    def has_expired(self, serial: int, now_us: int) -> bool:
        """Returns whether the deadline of the entry with this serial has passed."""
        sort_key = self._by_serial.get(serial)
        return sort_key is not None and sort_key >> _SERIAL_BITS <= now_us

    def earliest(self, most: int) -> list[tuple[int, int]]:
        """Returns the time and serial of the first `most` entries to expire, except those that wait for `start`."""
        sort_keys = self._by_time.slice(0, min(most, self._by_time.size))
        return [divmod(sort_key, 1 << _SERIAL_BITS) for sort_key in sort_keys]

    def in_order(self, most: int) -> list[int]:
        """Returns the serials of the first `most` entries to expire. Those that wait for `start` come last."""
        serials = [serial for _, serial in self.earliest(most)]
        return [*serials, *islice(self._starting, most - len(serials))]

    def count_expired(self, now_us: int) -> int:
        """How many entries have expired and are not yet removed."""
        return self._by_time.count_below(_sort_key(now_us + 1, serial=0))

    def expired(self, now_us: int, most: int) -> list[int]:
        """Returns the serials of up to `most` expired entries, the earliest first."""
        return [serial for _, serial in self.earliest(min(most, self.count_expired(now_us)))]

    @property
    def alarm_us(self) -> int | None:
        """When the owner should next call `start` and `expired`; None if no entry has a time to live."""
        if self._starting:
            return SOON
        if not self._by_time.size:
            return None
        return self._by_time.at(0) >> _SERIAL_BITS

    def dump_rows(self) -> Iterable[tuple[int, int | None, int | None]]:
        """Returns (serial, ttl_us, None) for an entry that waits for `start`, or else (serial, None, due_us)."""
        # A snapshot reads the rows in slices, while the entries go on changing. So the rows must come from copies that
        # are made now. They are: a generator expression evaluates its first iterable when it is created.
        starting = ((serial, ttl_us, None) for serial, ttl_us in self._starting.copy().items())
        running = ((serial, None, key >> _SERIAL_BITS) for serial, key in self._by_serial.copy().items())
        return chain(starting, running)

    def load_row(self, serial: int, ttl_us: int | None, due_us: int | None) -> None:
        """Restores an entry from a row of `dump_rows`."""
        if due_us is None:
            self.set(serial, ttl_us)
        else:
            self._schedule(serial, due_us)

    def _schedule(self, serial: int, due_us: int) -> None:
        sort_key = _sort_key(due_us, serial)
        self._by_serial.set(serial, sort_key)
        self._by_time.add(sort_key)


def _sort_key(due_us: int, serial: int) -> int:
    """Returns an int that sorts like (due_us, serial), and takes less memory than that tuple."""
    return due_us << _SERIAL_BITS | serial
