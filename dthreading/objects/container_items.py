# SPDX-License-Identifier: Apache-2.0
"""Protects the copies that callers get of the items of a replicated dict, list, set or deque.

As in an attribute's value, the standard containers in an item are read-only. Any other change gives a RuntimeWarning
once the program has dropped the copy without passing it to a call.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from dthreading._client.containers.nested_values import copies
from dthreading.objects import dropped_copies
from dthreading.objects.attributes import read_only, read_only_classes
from dthreading.objects.dropped_copies import COLLECTIONS, Baseline, Copy
from dthreading.wire.classes import arrays
from dthreading.wire.classes.data import DataCodec, Iterated, NotPlain
from dthreading.wire.classes.instance_parts import ATOMS, is_immutable
from dthreading.wire.limits import COMMAND_BYTES_MAX

__all__ = ["protected", "with_protected_items"]

BASELINE_BYTES_MAX: Final = 4 * COMMAND_BYTES_MAX
"""Where the baselines of one result end. Only items that refer to each other reach it, as each pickle then has all."""


def protected(item: object, owner: str, codec: DataCodec) -> Any:
    """The item as the caller gets it. `owner` is the name that a warning shows."""
    (result,) = _all_protected([item], owner, codec)
    return result


def with_protected_items(result: Any, owner: str, codec: DataCodec) -> Any:
    """Protects the items of a new collection or iterator, which itself is the caller's to change."""
    if type(result) is type(iter(())) or isinstance(result, Iterated):
        return iter(_all_protected(result, owner, codec))
    # A subclass may override these methods, so those of the built-in classes are used.
    if isinstance(result, dict):
        values = _all_protected(dict.values(result), owner, codec)
        dict.update(result, zip([*dict.keys(result)], values, strict=True))
    elif isinstance(result, list):
        list.__setitem__(result, slice(None), _all_protected(list.__iter__(result), owner, codec))
    elif isinstance(result, deque):
        values = _all_protected(deque.__iter__(result), owner, codec)
        deque.clear(result)
        deque.extend(result, values)
    elif isinstance(result, set):
        _all_protected(set.__iter__(result), owner, codec)  # its members are hashable, so they are only watched
    return result


def _all_protected(values: Iterable[object], owner: str, codec: DataCodec) -> tuple[object, ...]:
    items = tuple(values)
    if not ATOMS.issuperset(map(type, items)):
        items = read_only(items, _READ_ONLY)
        dropped_copies.remember([*_copies_in(items, owner, codec)])
    return items


def _copies_in(items: Iterable[object], owner: str, codec: DataCodec) -> Iterator[Copy]:
    """The objects in these items whose changes do not raise."""
    report = partial(_warn, owner)
    size = 0
    for part in dropped_copies.parts_in(items):
        if part.__class__ is list:  # the functions of `heapq` bypass its methods
            yield Copy(part, partial(_has_other_elements, [*map(id, part)]), report, sys.getsizeof(part))
        elif size < BASELINE_BYTES_MAX and _needs_baseline(part):
            try:
                baseline = Baseline(part, codec)
            except NotPlain:  # a missing warning must not fail the read
                continue
            size += len(baseline.pickle)
            yield Copy(part, baseline.differs, report, sys.getsizeof(baseline.pickle))


def _needs_baseline(part: object) -> bool:
    cls: type = part.__class__
    return not (cls in COLLECTIONS or is_immutable(part) or arrays.is_numpy(part))


def _has_other_elements(ids: list[int], elements: list[object]) -> bool:
    return [*map(id, elements)] != ids


def _warn(owner: str, value: object) -> None:
    copies.warn(
        f"the {value.__class__.__qualname__} that was read from {owner} was changed and never stored. It is a copy:"
        " assign it back, or change it in a method"
    )


def _watching_result(operator: Callable[..., object]) -> Callable[..., object]:
    """Wraps an operator such as `+=`, whose result is a new container that has to be assigned back."""

    def method(self: object, other: object) -> object:
        result = operator(self, other)
        if result is not NotImplemented and other:
            dropped_copies.remember([Copy(result, lambda _: True, partial(_warn, "a replicated container"))])
        return result

    return method


_READ_ONLY: Final = read_only_classes(wrap_in_place=_watching_result)
