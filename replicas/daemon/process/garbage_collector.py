# SPDX-License-Identifier: Apache-2.0
"""Collects reference cycles incrementally, without blocking the loop.

A full collection by Python scans all objects at once: 100 ms with 100,000 rows of state. So every object that survives
one is frozen (`gc.freeze`) and never scanned again. Frozen objects that later become cyclic garbage, such as a subtree
with parent links, are found here, in slices, once there may be as many of them as of live objects.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections import Counter, deque
from collections.abc import Iterator
from itertools import chain
from sys import getrefcount
from typing import Any, Final

__all__ = ["GarbageCollector", "search"]

THRESHOLDS: Final = (5000, 2, 1)
"""A collection scans at most some 40,000 objects, in 10 ms. The first number is above `BATCH_ITEMS_MAX`, so that a
batch that passes through a queue starts none: see the benchmark `queue_rates`.
"""

SLACK: Final = 50_000
"""A search begins when the frozen objects exceed twice the live ones of the last search by this many."""

PIECE: Final = 5_000
"""References that are followed in one slice, for a millisecond or two."""

PAUSE_S: Final = 0.01
"""Between two slices: a search takes a sixth of a core."""


class GarbageCollector:
    """Decides when to search. `search_if_due` is called periodically, and free unless objects were frozen since."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._has_grown = True
        self._alive = 0
        """Old objects after the last search."""
        self._search: Iterator[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """From now on Python's collector leaves old objects alone."""
        gc.set_threshold(*THRESHOLDS)
        gc.callbacks.append(self._collected)
        gc.freeze()
        self._alive = gc.get_freeze_count()

    def stop(self) -> None:
        """Stops freezing objects and searching."""
        with contextlib.suppress(ValueError):
            gc.callbacks.remove(self._collected)
        if self._timer is not None:
            self._timer.cancel()

    def search_if_due(self) -> None:
        """Begins to search, if there may be much to be found."""
        if not self._has_grown or self._search is not None:
            return
        self._has_grown = False
        if gc.get_freeze_count() > 2 * self._alive + SLACK:
            self._search = search()
            self._run_slice()

    def _collected(self, phase: str, about: dict[str, int]) -> None:
        """Python's collector has begun or ended, in whatever thread."""
        if phase == "stop" and about["generation"] == len(THRESHOLDS) - 1:
            gc.freeze()
            self._has_grown = True

    def _run_slice(self) -> None:
        assert self._search is not None
        if next(self._search, self) is self:
            self._search = None
            self._alive = gc.get_freeze_count()
        else:
            self._timer = self._loop.call_later(PAUSE_S, self._run_slice)


def search() -> Iterator[None]:
    """Finds unreachable objects, and breaks their cycles. Other code may run at each `yield`."""
    found = _all()
    yield
    yield from _reachable(found, _OURS)
    # Other code has run meanwhile, so some candidates may be alive. Each part is checked again without yielding: first
    # small parts, then ever larger ones, for cycles that span several.
    size, is_last = PIECE, False
    while found and not is_last:
        is_last = size >= len(found)
        others: list[Any] = []
        while found:
            part = found[-size:]
            del found[-size:]
            others += _confirm_garbage(part)
            for thing in part:
                _clear(thing)
            del part
            yield
        found, size = others, 4 * size


def _confirm_garbage(things: list[Any]) -> list[Any]:
    """Leaves the unreachable objects in `things`, and returns the others. Checks twice, since another thread may move a
    reference meanwhile.
    """
    everything = things[:]
    for _ in range(2):
        deque(_reachable(things, _OURS + 1), 0)
    garbage = set(map(id, things))
    return [thing for thing in everything if id(thing) not in garbage]


def _all() -> list[Any]:
    collects = gc.isenabled()
    gc.disable()
    gc.unfreeze()
    found = gc.get_objects()
    gc.freeze()
    if collects:
        gc.enable()
    return found


def _reachable(things: list[Any], ours: int) -> Iterator[None]:
    """Removes from `things` all that is reachable from outside: objects with more references than `things` and we
    (`ours`) account for, and all that they refer to.
    """
    unseen: set[int] = set()
    for at in range(0, len(things), PIECE):
        unseen.update(map(id, things[at : at + PIECE]))
        yield
    counted: Counter[int] = Counter()
    part: list[Any] = []
    for part in _references(things):
        counted.update(filter(unseen.__contains__, map(id, part)))
        yield
    del part  # our own references would count as outside ones
    pending: list[Any] = []
    for at in range(0, len(things), PIECE):
        piece = things[at : at + PIECE]
        counts = list(map(getrefcount, piece))
        known = [counted[name] + ours for name in map(id, piece)]
        pending += [thing for thing, count, most in zip(piece, counts, known, strict=True) if count > most]
        if closing := {cls for cls in set(map(type, piece)) if hasattr(cls, "__del__")}:
            pending += [thing for thing in piece if type(thing) in closing]
        yield
    del counted
    unseen.difference_update(map(id, pending))
    while pending:
        piece = pending[-PIECE:]
        del pending[-PIECE:]
        for part in _references(piece):
            pending += [thing for thing in part if id(thing) in unseen]
            unseen.difference_update(map(id, part))
            yield
    left: list[Any] = []
    while things:
        left += [thing for thing in things[-PIECE:] if id(thing) in unseen]
        del things[-PIECE:]
        yield
    things += left


def _references(things: list[Any]) -> Iterator[list[Any]]:
    """The referents of `things`, in slices, since one object may have very many."""
    for at in range(0, len(things), PIECE):
        found = gc.get_referents(*things[at : at + PIECE])
        for start in range(0, len(found), PIECE):
            yield found[start : start + PIECE]


def _own_references() -> int:
    """How many references to an object `_reachable` itself holds while it counts them."""
    things: list[Any] = [[]]
    piece = things[:]
    return next(map(getrefcount, piece))


_OURS: Final = _own_references()


def _clear(thing: Any) -> None:
    """Clears the object's references, so that reference counting frees its cycle."""
    if isinstance(thing, list | dict | deque):
        thing.clear()
        return
    kept = getattr(thing, "__dict__", None)
    if type(kept) is dict:
        kept.clear()
    named = vars(thing) if isinstance(thing, type) else ()
    slots = [vars(cls).get("__slots__", ()) for cls in type(thing).__mro__]
    for name in chain(list(named), *[(one,) if isinstance(one, str) else one for one in slots]):
        with contextlib.suppress(AttributeError, TypeError):
            delattr(thing, name)
