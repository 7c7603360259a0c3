# SPDX-License-Identifier: Apache-2.0
"""A large dict, kept as many small ones: resizing or copying a million items at once would hold up the group."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

__all__ = ["BY_HASH", "BY_SERIAL", "Shards"]

BY_SERIAL: Final = 15
"""For keys that are serials: a shard has a range of 32,768, so the order of `items` is the same in every process."""

BY_HASH: Final = 58
"""For keys that are bytes: 64 shards."""


class Shards:
    """`shift` is how many bits of a key's hash do not choose its shard."""

    __slots__ = ("_shared", "_shift", "dicts")

    def __init__(self, shift: int) -> None:
        self._shift = shift
        self.dicts: dict[int, dict[Any, Any]] = {}
        """The shards, none of which is empty."""
        self._shared: dict[int, None] = {}
        """The numbers of those that a copy may have too."""

    def get(self, key: object) -> Any:
        """The value of that key, or None."""
        shard = self.dicts.get(hash(key) >> self._shift)
        return None if shard is None else shard.get(key)

    def set(self, key: object, value: object) -> None:
        """Adds or replaces an item."""
        number = hash(key) >> self._shift
        if number in self._shared or number not in self.dicts:
            self._own(number)
        self.dicts[number][key] = value

    def pop(self, key: object) -> Any:
        """Removes that key, and returns its value or None."""
        number = hash(key) >> self._shift
        if number in self._shared or number not in self.dicts:
            self._own(number)
        value = self.dicts[number].pop(key, None)
        if not self.dicts[number]:
            del self.dicts[number]
        return value

    def items(self) -> Iterator[tuple[Any, Any]]:
        """All keys with their values."""
        return chain.from_iterable(map(dict.items, self.dicts.values()))

    def copy(self) -> Shards:
        """A copy to read from. A shard is only copied when it is next changed here."""
        copy = Shards(self._shift)
        copy.dicts, self._shared = self.dicts.copy(), dict.fromkeys(self.dicts)
        return copy

    def _own(self, number: int) -> None:
        self.dicts[number] = self.dicts.get(number, {}).copy()
        self._shared.pop(number, None)
