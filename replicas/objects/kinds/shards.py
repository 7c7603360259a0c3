# SPDX-License-Identifier: Apache-2.0
"""A large dict, kept as many small ones: resizing or copying a million items at once would hold up the group."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

__all__ = ["BY_HASH", "BY_SERIAL", "Shards", "shrink"]


BY_SERIAL: Final = 15
"""The shift for keys that are serial numbers. Such an int is its own hash, so a shard holds a range of 32,768 keys, and
the order of `items` is the same in every process.
"""

BY_HASH: Final = 58
"""The shift for keys that are bytes, which leaves six bits of the hash: 64 shards. The hashes of bytes differ between
processes, so replicated behaviour must not depend on the order of `items`.
"""

SPARSE_BYTES: Final = 160
"""A dict whose table has more bytes than this for each item has lost most of its items. Growing leaves at most 120."""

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
    """A mapping that is split by the high bits of each key's hash. `shift` is how many low bits are ignored."""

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
        """The value of that key, or None."""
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
        """`get` of each key."""
        shard_of, shift = self.dicts.get, self._shift
        empty: dict[K, V] = {}
        return [shard_of(hash(key) >> shift, empty).get(key) for key in keys]

    def set_many(self, keys: Sequence[K], values: Iterable[V]) -> None:
        """`set` of each key, to the value at the same index."""
        for shard, key, value in zip(map(self.dicts.__getitem__, self._writable(keys)), keys, values, strict=True):
            shard[key] = value

    def pop_many(self, keys: Sequence[K]) -> list[V]:
        """`pop` of each key. All must be present."""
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
