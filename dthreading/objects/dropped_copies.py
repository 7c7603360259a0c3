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
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.containers.nested_values import copies
from dthreading._client.containers.nested_values.parts import is_equal
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.instance_parts import ATOMS, state_of

__all__ = ["COLLECTIONS", "Baseline", "Copy", "check", "older", "parts_in", "remember", "watched"]

RESULTS_MAX: Final = 100
"""The most results that each call of a replicated object looks at. Copies of earlier ones are checked in turn."""

OLDER_BYTES_MAX: Final = 4 * 1024 * 1024
"""The total size of those earlier copies. It needs a limit, since a copy in a cycle counts as dropped only at exit."""

_HELD_MAX: Final = 4
"""A check leaves a result after this many copies that are still in use, so that its size does not slow each call."""

COLLECTIONS: Final = frozenset({tuple, list, set, deque, dict, defaultdict, Counter, OrderedDict})
"""The classes that `parts_in` looks into."""


class Copy(NamedTuple):
    """An object in a result."""

    value: object
    has_changed: Callable[[Any], bool]
    """Takes the value, to which it must not refer itself."""
    report: Callable[[Any], None]
    """Takes the value, if that was changed and dropped."""
    size: int = 0
    """About how many bytes it takes to watch the value; 0 if it is forgotten after `RESULTS_MAX` later results."""
    is_due: bool = False
    """Whether the next check covers it even if it is still referred to, as by a cycle through its own object."""


_Result: TypeAlias = dict[int, Copy]
"""The copies in one result, by the id of their value. The last is checked first."""

watched: Final[dict[int, _Result]] = {}
"""The results by their id, oldest first. Dict operations are atomic, so it needs no lock.

Only this module changes it and `older`. Calls test whether both are empty, to save the call of `check`.
"""

older: Final[OrderedDict[int, Copy]] = OrderedDict()
"""The copies from earlier results that are still referred to, by the id of their value. The first is checked next."""

_bytes_since_trim = 0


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
    """Watches the copies in one result, in the order of `parts_in`."""
    if not found:
        return
    result = {id(copy.value): copy for copy in reversed(found)}
    watched[id(result)] = result
    if len(watched) > RESULTS_MAX:
        with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster
            oldest = watched.pop(next(iter(watched)))
            _check_result(oldest, exiting=False)
            watched.pop(id(oldest), None)  # the check may have put it back
            _keep_as_older([copy for copy in reversed(oldest.values()) if copy.size])


def _keep_as_older(held: list[Copy]) -> None:
    """Adds to `older`. Whenever it has grown by half of its limit, it is trimmed to half.

    One changed copy stays beyond that. It is too early to report it, since the program may still store it.
    """
    global _bytes_since_trim  # noqa: PLW0603
    older.update({id(copy.value): copy for copy in held})
    _bytes_since_trim += sum(copy.size for copy in held)
    if _bytes_since_trim <= OLDER_BYTES_MAX // 2:
        return
    _bytes_since_trim = 0
    size = sum(copy.size for copy in [*older.values()])
    changed: dict[int, Copy] = {}
    while size > OLDER_BYTES_MAX // 2:
        value_id, copy = older.popitem(last=False)
        size -= copy.size
        if not _is_settled(copy, exiting=False) and not changed and _has_changed(copy):
            changed[value_id] = copy
    older.update(changed)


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
    if older:
        for value_id in passed:
            older.pop(value_id, None)
        _check_older(exiting=exiting)


def _check_older(*, exiting: bool) -> None:
    held: list[Copy] = []
    try:
        while len(held) < _HELD_MAX:
            try:
                _, copy = older.popitem(last=False)
            except KeyError:
                return
            if not _is_settled(copy, exiting=exiting):
                held.append(copy)
    finally:
        older.update({id(copy.value): copy for copy in held})


def _check_result(result: _Result, *, exiting: bool) -> None:
    held: list[Copy] = []
    try:
        while len(held) < _HELD_MAX:
            try:
                _, copy = result.popitem()  # only one thread gets it
            except KeyError:
                return
            if not _is_settled(copy, exiting=exiting):
                held.append(copy._replace(is_due=False))
    finally:
        result.update({id(copy.value): copy for copy in reversed(held)})
        if held and len(watched) < RESULTS_MAX:  # another thread may have found it empty meanwhile
            watched[id(result)] = result


def _is_settled(copy: Copy, *, exiting: bool) -> bool:
    """Reports the copy if its change is lost. Returns whether it need not be watched any longer."""
    is_dropped = exiting or copies.is_dropped(copy)
    if (is_dropped or copy.is_due) and _has_changed(copy):
        copy.report(copy.value)
        return True
    return is_dropped


def _has_changed(copy: Copy) -> bool:
    return copy.has_changed(copy.value)


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
    os.register_at_fork(after_in_child=older.clear)
