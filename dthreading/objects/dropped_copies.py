# SPDX-License-Identifier: Apache-2.0
"""Keeps the copies that calls have returned, and checks each for changes once the program has dropped it.

It is what `nested_values/copies.py` is for a `Dict`, but it counts results instead of objects, so that all items of a
large container are covered. It compares through the class's own codec, which alone can pickle the replicated class.
"""

from __future__ import annotations

import os
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.containers.nested_values import copies
from dthreading._client.containers.nested_values.parts import is_equal
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.instance_parts import ATOMS, state_of

__all__ = ["COLLECTIONS", "Baseline", "Copy", "check", "parts_in", "remember", "watched"]

RESULTS_MAX: Final = 100
"""The most results that are remembered. Each call of a replicated object looks at all of them."""

_HELD_MAX: Final = 4
"""A check leaves a result after this many copies that are still in use, so that its size does not slow each call."""

_EVICTED: Final = 0
"""The key of the latest evicted result with a changed copy. One in a cycle counts as dropped only at exit."""

COLLECTIONS: Final = frozenset({tuple, list, set, deque, dict, defaultdict, Counter, OrderedDict})
"""The classes that `parts_in` looks into."""


class Copy(NamedTuple):
    """An object in a result."""

    value: object
    has_changed: Callable[[Any], bool]
    """Takes the value, to which it must not refer itself."""
    report: Callable[[Any], None]
    """Takes the value, if that was changed and dropped."""
    is_due: bool = False
    """Whether the next check covers it even if it is still referred to, as by a cycle through its own object."""


_Result: TypeAlias = dict[int, Copy]
"""The copies in one result, by the id of their value. The last is checked first."""

watched: Final[dict[int, _Result]] = {}
"""The results by their id, oldest first. Dict operations are atomic, so it needs no lock.

Only this module changes it. Calls test whether it is empty, to save the call of `check`.
"""


class Baseline:
    """An object as it is now. The constructor raises NotPlain if it cannot be pickled."""

    def __init__(self, value: object, codec: DataCodec) -> None:
        self._codec = codec
        self.pickle = codec.dumps_pickled(value)

    def differs(self, value: object) -> bool:
        """Whether the same object has changed since. Filling a cache is no change, if `==` can tell."""
        try:
            return self._compare(value)
        except Exception:  # noqa: BLE001 - a user's code may raise anything, which must not fail an unrelated call
            return False

    def _compare(self, value: object) -> bool:
        if self._codec.dumps_pickled(value) == self.pickle:
            return False
        original = self._codec.loads(self.pickle)
        if not is_equal(original, value):
            return True
        now = state_of(value)  # `==` may compare only a key
        public = {name: part for name, part in state_of(original).items() if not name.startswith("_")}
        return any(name not in now or not is_equal(part, now[name]) for name, part in public.items())


def parts_in(values: Iterable[object]) -> Iterator[Any]:
    """Yields each of the values and all that their `COLLECTIONS` hold, apart from atoms. A collection comes first."""
    seen: set[int] = set()
    pending: list[Any] = [value for value in values if type(value) not in ATOMS]
    for part in pending:  # breadth first: the loop appends to this list
        if id(part) in seen:
            continue
        seen.add(id(part))
        yield part
        if part.__class__ in COLLECTIONS:  # `__class__` covers read-only ones too
            elements = part.values() if isinstance(part, dict) else part
            pending += [element for element in elements if type(element) not in ATOMS]


def remember(found: list[Copy]) -> None:
    """Watches the copies in one result, in the order of `parts_in`. Beyond `RESULTS_MAX`, the oldest is evicted."""
    if not found:
        return
    result = {id(copy.value): copy for copy in reversed(found)}
    watched[id(result)] = result
    if len(watched) > RESULTS_MAX:
        with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster
            oldest = watched.pop(next(iter(watched)))
            _check_result(oldest, exiting=False)
            if any(map(_has_changed, islice(reversed(oldest.values()), _HELD_MAX))):
                watched[_EVICTED] = oldest


def check(arguments: Iterable[object] = (), *, exiting: bool = False) -> None:
    """Reports the copies that were changed and dropped. When the process is exiting, all count as dropped.

    Copies among a call's `arguments` are no longer watched, since the call takes their changes to the group.
    """
    passed = set(map(id, parts_in(arguments)))
    for result_id, result in watched.copy().items():
        for value_id in result.keys() & passed:
            result.pop(value_id, None)
        _check_result(result, exiting=exiting)
        if not result:
            watched.pop(result_id, None)


def _check_result(result: _Result, *, exiting: bool) -> None:
    held: list[Copy] = []
    try:
        while len(held) < _HELD_MAX:
            try:
                _, copy = result.popitem()  # only one thread gets it
            except KeyError:
                return
            is_dropped = exiting or copies.is_dropped(copy)
            if (is_dropped or copy.is_due) and _has_changed(copy):
                copy.report(copy.value)
            elif not is_dropped:
                held.append(copy._replace(is_due=False))
    finally:
        result.update({id(copy.value): copy for copy in reversed(held)})
        if held and len(watched) < RESULTS_MAX:  # another thread may have found it empty meanwhile
            watched[id(result)] = result


def _has_changed(copy: Copy) -> bool:
    return copy.has_changed(copy.value)


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
