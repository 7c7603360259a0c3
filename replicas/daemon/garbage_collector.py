# SPDX-License-Identifier: Apache-2.0
"""Garbage that refers to itself, found without a long turn of the loop.

Python's collector now and then looks through all there is, in one go: with 100,000 rows of state for 100 ms. So here it
sees each object grow old once, and then no more (`gc.freeze`). What breaks off later and refers to itself, as a branch
does whose nodes know their parents, is found here: in slices, once it may be as much as what is alive.
"""

from __future__ import annotations

import contextlib
import gc
from collections import Counter, deque
from itertools import chain
from sys import getrefcount
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterator

__all__ = ["GarbageCollector", "search"]

THRESHOLDS: Final = (700, 10, 5)
"""Python's own but for the last: so it never looks at more than some 40,000 objects, for 10 ms."""

SLACK: Final = 50_000
"""So many more objects than twice those that were alive, and a search is worth it."""

PIECE: Final = 5_000
"""References that are followed in one slice, for a millisecond or two."""

PAUSE_S: Final = 0.01
"""Between two slices: a search takes a sixth of a core."""


class GarbageCollector:
    """See above. `look` is to be called now and then; it costs nothing unless objects have grown old since."""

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
        """It is Python's affair again."""
        with contextlib.suppress(ValueError):
            gc.callbacks.remove(self._collected)
        if self._timer is not None:
            self._timer.cancel()

    def look(self) -> None:
        """Begins to search, if there may be much to be found."""
        if not self._has_grown or self._search is not None:
            return
        self._has_grown = False
        if gc.get_freeze_count() > 2 * self._alive + SLACK:
            self._search = search()
            self._go_on()

    def _collected(self, phase: str, about: dict[str, int]) -> None:
        """Python's collector has begun or ended, in whatever thread."""
        if phase == "stop" and about["generation"] == len(THRESHOLDS) - 1:
            gc.freeze()
            self._has_grown = True

    def _go_on(self) -> None:
        assert self._search is not None
        if next(self._search, self) is self:
            self._search = None
            self._alive = gc.get_freeze_count()
        else:
            self._timer = self._loop.call_later(PAUSE_S, self._go_on)


def search() -> Iterator[None]:
    """Finds what nothing leads to any more, and takes it apart. Whatever else runs may go on after each `yield`."""
    found = _all()
    yield
    yield from _reachable(found, _OURS)
    # Things have changed meanwhile, so some that are alive may be among these. Garbage stays garbage: that is made sure
    # of in one go, for those that lie side by side, and then for those that belong to others further away.
    size, is_last = PIECE, False
    while found and not is_last:
        is_last = size >= len(found)
        others: list[Any] = []
        while found:
            part = found[-size:]
            del found[-size:]
            others += _surely_garbage(part)
            for thing in part:
                _take_apart(thing)
            del part
            yield
        found, size = others, 4 * size


def _surely_garbage(things: list[Any]) -> list[Any]:
    """Leaves in `things` what nobody can reach, and returns the others. Twice, since another thread may have moved
    something even so.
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
    """Takes out of `things` all that something else leads to: what has more references than the others account for (and
    we do: `ours`), and whatever it refers to.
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
    del part  # each of our own references would be taken for one of somebody else's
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
    """What they refer to. One of them may refer to a great many."""
    for at in range(0, len(things), PIECE):
        found = gc.get_referents(*things[at : at + PIECE])
        for start in range(0, len(found), PIECE):
            yield found[start : start + PIECE]


def _own_references() -> int:
    """How many references to a thing are those of `_reachable`, while it looks how many there are."""
    things: list[Any] = [[]]
    piece = things[:]
    return next(map(getrefcount, piece))


_OURS: Final = _own_references()


def _take_apart(thing: Any) -> None:
    """So that it refers to nothing, and is gone once nothing refers to it."""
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
