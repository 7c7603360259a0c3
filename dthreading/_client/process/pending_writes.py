# SPDX-License-Identifier: Apache-2.0
"""Decides when to write the changes of the plain objects that the program has put into containers' values.

After `jobs[key]["log"] = lines`, the program may still change `lines`. Such a *loose* object cannot report a change, so
it is compared with its last content. A *source* is this process's copy of one value, and knows its loose objects.
`write` compares them and sends the differences. It is called:

- before each call that may wait, or by which another process could learn of a change;
- at the start of each operation of a container, which may take several calls;
- at the start of each release. The hold must still be on record to fence the write, and a kept lock makes no call.

`write` compares only recently used sources, so that its cost does not grow with the number of objects that the program
holds. Any other source is compared when its entry is next used, and by `write_all`.

A call does not wait for a write to another group that is unreachable. That write stays pending.
"""

import functools
import sys
from collections.abc import Sized
from typing import Any, Final, Protocol

OBJECTS_MAX: Final = 32
"""The most unchanged objects that stay in `sources`. Comparing them costs about a tenth of a round trip."""

ELEMENTS_MAX: Final = 4096
"""The most elements in those objects together, at about the same cost."""

_SENDING_RESULTS: Final = {("multiprocessing.pool", "worker"), ("concurrent.futures.process", "_sendback_result")}
"""The functions in which a pool's process sends the result of a job."""


class _Source(Protocol):
    """The part of a source that this module uses. The class is in `containers.nested_values`, a higher layer."""

    @property
    def loose(self) -> Sized: ...
    @property
    def loose_elements(self) -> int: ...
    def flush(self, calling: str | None) -> bool:
        """Writes the changes of the loose objects. Returns whether the entry may have changed."""


held: Final[dict[_Source, None]] = {}
"""An ordered set of all sources that have loose objects."""

sources: Final[dict[Any, None]] = {}
"""An ordered set of the sources that the next `write` compares, the most recently used last.

Hot paths test it directly, which saves them the call of `write` when it is empty. The keys are `Any` because
`nested_values.write_back` also reads attributes that `_Source` lacks.
"""

_still_held = 0
"""The size of `held` after the last `write_all`."""


def note_use(source: _Source) -> None:
    """Makes the next `write` compare the source, whatever its size."""
    if not held and _is_multiprocessing_child():
        _hook_pools()
    sources.pop(source, None)
    held[source] = None
    sources[source] = None


def forget(source: _Source) -> None:
    """Stops comparing that source."""
    sources.pop(source, None)
    held.pop(source, None)


def write(calling: str) -> None:
    """Writes the changes in `sources`, and drops from it the unchanged sources that exceed the limits.

    `calling` is the key of the group that is about to be called.
    """
    # `write_all` frees the sources whose objects the program has dropped. Calling it only when `held` has doubled keeps
    # the cost per source constant.
    if len(held) > 2 * _still_held + OBJECTS_MAX:
        write_all(calling)
    objects = 0
    elements = 0
    for source in reversed(sources.copy()):
        if source.flush(calling):
            continue  # a source that has just changed stays, whatever its size
        if objects + len(source.loose) <= OBJECTS_MAX and elements + source.loose_elements <= ELEMENTS_MAX:
            objects += len(source.loose)
            elements += source.loose_elements
        else:
            sources.pop(source, None)


def write_all(calling: str | None = None) -> None:
    """Writes the changes of every source."""
    global _still_held  # noqa: PLW0603
    _still_held = len(held)  # each flush calls `write`, which must not call this function again
    for source in held.copy():
        source.flush(calling)
    _still_held = len(held)


def _is_multiprocessing_child() -> bool:
    return "multiprocessing.reduction" in sys.modules and sys.modules["multiprocessing"].parent_process() is not None


@functools.cache
def _hook_pools() -> None:
    """Makes a pool's process call `write_all` before it sends a job's result. The cache makes this run only once.

    The pool may terminate the process as soon as it has the result. Pools have no hook for the end of a job, so this
    wraps the function that pickles the result.
    """
    pickler = sys.modules["multiprocessing.reduction"].ForkingPickler
    dumps = pickler.dumps.__func__

    def write_and_dump(*arguments: object, **named: object) -> object:
        # A result is pickled by the result queue's `put`, so the pool's function is two frames up.
        caller = sys._getframe().f_back  # noqa: SLF001 - the only way to see who calls
        sender = caller.f_back if caller else None
        if sender and (sender.f_globals.get("__name__"), sender.f_code.co_name) in _SENDING_RESULTS:
            write_all()
        return dumps(*arguments, **named)

    pickler.dumps = classmethod(write_and_dump)
