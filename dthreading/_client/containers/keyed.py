# SPDX-License-Identifier: Apache-2.0
"""The operations of Dict and Namespace, for threads and coroutines.

Each is a generator of calls to the group (see `steps`). It reports to `nested` which entries it has replaced or
removed, since the program may still hold their values.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from dthreading._client.containers import missing_keys, steps, turns, values
from dthreading._client.containers.base import MISSING, ContainerProxy
from dthreading._client.containers.nested_values import nested
from dthreading._client.containers.steps import WHOLE, Row, Steps
from dthreading.wire.kinds.containers import interleaved

__all__ = ["Keyed"]


def _default_for[V](key: object, default: V) -> V:
    """Returns the default for a missing key. Raises KeyError if there is none."""
    if default is MISSING:
        raise KeyError(key)
    return default


class Keyed(ContainerProxy):
    """A container whose entries are found by key."""

    def encode_pairs(self, pairs: Mapping[Any, object]) -> list[bytes]:
        """A batch for `steps.update`, in which encoded keys and values alternate."""
        steps.check_size(len(pairs))
        return interleaved(self.encode_keys(list(pairs)), self.encode_values(list(pairs.values())))

    def take_serializer(self, keywords: dict[str, Any]) -> None:
        """Takes `serializer=` out of a constructor's keywords. Anything else of that name is an entry."""
        if values.is_serializer(keywords.get("serializer")):
            self.serializer = keywords.pop("serializer")

    def lookup(self, key: object, default: object = MISSING) -> Steps[Any]:
        """The key's value, or else `default`. Here and below, a default of MISSING makes that case a KeyError."""
        encoded = self.encode_key(key)
        value = yield from self.get(encoded)
        if missing_keys.watched:
            missing_keys.note_get(self.target, encoded, is_missing=value is MISSING)
        if value is MISSING:
            return _default_for(key, default)
        return value

    def delete(self, key: object) -> Steps[None]:
        removed = yield from steps.delete(self.encode_key(key))
        if removed is None:
            raise KeyError(key)
        nested.release(self, [removed])

    def pop(self, key: object, default: object) -> Steps[Any]:
        row = yield from self.pop_row(self.encode_key(key))
        if row is None:
            return _default_for(key, default)
        return self.load_removed(row)

    def popitem(self) -> Steps[tuple[Any, Any]]:
        row = yield from self.pop_row(-1)  # an index, so the entry that was inserted last
        if row is None:
            raise KeyError("popitem(): dictionary is empty")
        return self.decode_key(row.key), self.load_removed(row)

    def setdefault(self, key: object, default: object) -> Steps[Any]:
        def value_or_default(row: Row | None) -> bytes:
            if row is None:
                return self.encode_value(default)
            return row.value  # `modify` writes nothing if the value stays the same

        place = self.encode_key(key)
        yield from self.write_inserted(place)  # so that the row includes this process's pending changes
        row = yield from turns.modify(place, value_or_default)
        return nested.load(self, row)

    def update(self, pairs: Mapping[Any, object]) -> Steps[None]:
        batch = self.encode_pairs(pairs)
        yield from steps.update(batch)
        if nested.has_values(self):
            for key, body, value in zip(batch[::2], batch[1::2], pairs.values(), strict=True):
                nested.note_stored(self, Row(key, body, steps.UNKNOWN_VERSION, steps.UNKNOWN_VERSION), value)

    def change_key(self, key: object, function: Callable[[Any], object], default: object) -> Steps[Any]:
        return self.change(self.encode_key(key), function, lambda: _default_for(key, default))

    def items(self, where: slice = WHOLE) -> Steps[Iterator[tuple[Any, Any]]]:
        """The items of one snapshot. As after a lookup, changes to their values are written to the container."""
        entries = yield from self.snapshot(where)
        return zip(self.decode_keys(entries.keys), self.load_all(entries), strict=True)

    def copy(self) -> Steps[dict[Any, Any]]:
        """One snapshot as a plain dict, whose values are independent of the container."""
        entries = yield from self.snapshot()
        return dict(zip(self.decode_keys(entries.keys), self.decode_values(entries.values), strict=True))
