# SPDX-License-Identifier: Apache-2.0
"""Keeps the copies that calls have returned, and checks each for changes once the program has dropped it.

A change of a copy is lost unless the program passes the copy to a later call. So it can be reported only when the
program no longer refers to the copy, or exits. Each call of a replicated object runs `check`, whose cost is bounded:

- `watched` has the copies in the latest results. A check looks at the first few copies of each result.
- `older` has the copies of earlier results that are still in use. Checks take these in turn, and the first ones are
  forgotten when they take too much memory.

There is no lock, since a signal handler or `__del__` may make a call during a check. Each step is one atomic operation
on a dict instead, and only the thread that removes a copy reports it. A race can only delay or omit a warning.

`nested_values/copies.py` does the same for a `Dict`, but keeps only the latest objects, whereas one result here may
have all items of a large container. In a shared list, the reads of either kind would evict the other's copies.
"""

import os
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final, NamedTuple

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
    checks_while_held: bool = False
    """Whether the next check covers it even if it is still referred to, as by a cycle through its own object."""


type _Result = OrderedDict[int, Copy]
"""The copies in one result, by the id of their value. The first is checked first.

A copy stays in it during a check, so that another thread that stores the value meanwhile can remove it.
"""

watched: Final[dict[int, _Result]] = {}
"""The results by their id, oldest first.

Only this module changes it and `older`. Calls test whether both are empty, to save the call of `check`.
"""

older: Final[_Result] = OrderedDict()
"""The copies from earlier results that are still referred to, by the id of their value. The first is checked next."""

_bytes_since_trim = 0
"""How much has been added to `older`. Trimming it takes a pass over all its copies, so that is done only rarely."""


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
    result = OrderedDict((id(copy.value), copy) for copy in found)
    watched[id(result)] = result
    with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster, and a later call catches up
        while len(watched) > RESULTS_MAX:
            _move_to_older(watched[next(iter(watched))])


def _move_to_older(result: _Result) -> None:
    """Moves the copies that are still in use to `older`, and trims that whenever it has grown by half of its limit."""
    global _bytes_since_trim  # noqa: PLW0603
    _check_result(result, exiting=False)
    for value_id, copy in [*result.items()]:
        _bytes_since_trim += copy.size
        if not copy.size:
            result.pop(value_id, None)
    older.update(result)  # first, so that other threads find each copy in one of the two
    result.clear()
    del watched[id(result)]
    if _bytes_since_trim > OLDER_BYTES_MAX // 2:
        _bytes_since_trim = 0
        _trim_older()


def _trim_older() -> None:
    """Forgets the first copies in `older`, until it is at half of its limit.

    One changed copy is kept nevertheless, so that a program which loses changes gets at least one warning. It is too
    early to report that copy, since the program may still store it.
    """
    held = [*older.items()]
    size = sum(copy.size for _, copy in held)
    has_kept_one = False
    for value_id, copy in held:
        if size <= OLDER_BYTES_MAX // 2:
            return
        size -= copy.size
        if _check_copy(older, value_id, exiting=False):
            continue
        if not has_kept_one and _has_changed(copy):
            has_kept_one = True
        else:
            older.pop(value_id, None)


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
        for value_id in _check_result(older, exiting=exiting):
            with suppress(KeyError):  # another thread has removed it
                older.move_to_end(value_id)


def _check_result(result: _Result, *, exiting: bool) -> list[int]:
    """Checks the first `_HELD_MAX` copies until all of those are in use, and returns their ids."""
    while True:
        try:
            first = [*islice(result, _HELD_MAX)]
        except RuntimeError:  # another thread has changed it, and a later call checks it
            return []
        for value_id in first:
            if _check_copy(result, value_id, exiting=exiting):
                break
        else:
            return first


def _check_copy(result: _Result, value_id: int, *, exiting: bool) -> bool:
    """Removes the copy if it need not be watched any longer, and reports a lost change. Returns whether it is gone."""
    copy = result.get(value_id)
    if copy is None:
        return True
    if exiting or copies.is_dropped(copy):
        is_lost = _has_changed(copy)
    elif not copy.checks_while_held:
        return False
    elif _has_changed(copy):
        is_lost = True
    else:  # from now on, it is checked only once it is dropped
        result[value_id] = copy._replace(checks_while_held=False)
        return False
    if result.pop(value_id, None) is not None and is_lost:  # only one thread gets it, and none if it was stored
        copy.report(copy.value)
    return True


def _has_changed(copy: Copy) -> bool:
    return copy.has_changed(copy.value)


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
    os.register_at_fork(after_in_child=older.clear)
