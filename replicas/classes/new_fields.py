# SPDX-License-Identifier: Apache-2.0
"""Adds new fields to stored records after their class has been edited. See `wire/classes/field_defaults.py`."""

import gc
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from types import FunctionType

from dthreading.wire.classes.field_defaults import Default, complete, field_defaults, parts_of
from replicas.classes.tables import Table

__all__ = ["add_new_fields", "completing_keys", "reachable"]


def add_new_fields(state: object) -> None:
    """Completes all records that are reachable from `state`."""
    defaults_of: Callable[[type], dict[str, Default]] = cache(field_defaults)
    for value in reachable(state):
        complete(value, defaults_of(type(value)))
        if isinstance(value, Table):
            value.tracker.touch_all()  # so that changed entries are stored again


def reachable(state: object) -> Iterator[object]:
    """Yields `state` and the objects that it refers to, apart from atoms and code."""
    return parts_of(state, _referents)


@contextmanager
def completing_keys(classes: Iterable[type]) -> Iterator[None]:
    """Patches the `__hash__` of these classes for the duration of the block, so that it first completes the record.

    Unpickling hashes set members and dict keys before `add_new_fields` can run. An incomplete record would raise then,
    or be filed under a hash that changes afterwards.
    """
    defaults_of: Callable[[type], dict[str, Default]] = cache(field_defaults)
    hashes = {cls: vars(cls)["__hash__"] for cls in classes if isinstance(vars(cls).get("__hash__"), FunctionType)}

    def completing(original: Callable[[object], int]) -> Callable[[object], int]:
        def complete_and_hash(record: object) -> int:
            complete(record, defaults_of(type(record)))
            return original(record)

        return complete_and_hash

    for cls, original in hashes.items():
        type.__setattr__(cls, "__hash__", completing(original))
    try:
        yield
    finally:
        for cls, original in hashes.items():
            type.__setattr__(cls, "__hash__", original)


def _referents(value: object) -> list[object]:
    """The objects that `value` refers to. For a table these are its keys and values, without its tracker."""
    if isinstance(value, Table):
        return [part for entry in value.base.items(value) for part in entry]
    return gc.get_referents(value)
