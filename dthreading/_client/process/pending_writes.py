# SPDX-License-Identifier: Apache-2.0
"""Decides when to write the changes of the plain objects that the program has put into containers' values.

Such an object cannot report a change, so it is compared with its last content. `write` does that before each call by
which another process could learn of a change. A release calls it first of all, so that the change is fenced by the
hold. It compares only what was used last, so that its cost does not grow with what the program holds. The rest is
compared when its entry is next used, and by `write_all`.
"""

import functools
import sys
from typing import Any, Final

__all__ = ["forget", "held", "note_use", "sources", "write", "write_all"]

OBJECTS_MAX: Final = 32
ELEMENTS_MAX: Final = 4096
"""The objects that every `write` compares, and their elements in all. Each limit costs some tenth of a round trip."""

_SENDING_RESULTS: Final = {("multiprocessing.pool", "worker"), ("concurrent.futures.process", "_sendback_result")}
"""The functions in which a pool's process sends the result of a job."""

held: Final[dict[Any, None]] = {}
"""Each `containers.sources.Source` that has such objects."""

sources: Final[dict[Any, None]] = {}
"""Those that the next `write` compares, the one that was used last at the end."""

_still_held = 0
"""How many the last `write_all` has left."""


def note_use(source: Any) -> None:
    """Has the next `write` compare that source, whatever its size."""
    if not held and "multiprocessing.reduction" in sys.modules and sys.modules["multiprocessing"].parent_process():
        _hook_pools()
    sources.pop(source, None)
    held[source] = sources[source] = None


def forget(source: Any) -> None:
    """Stops comparing that source."""
    sources.pop(source, None)
    held.pop(source, None)


def write() -> None:
    """Writes what has changed in the sources that were used last. Fast paths check `sources` first."""
    if len(held) > 2 * _still_held + OBJECTS_MAX:
        write_all()  # which frees those whose objects the program has dropped
    objects = elements = 0
    for source in reversed(sources.copy()):
        if source.flush():
            continue
        more, more_elements = len(source.loose), source.loose_elements
        if objects + more <= OBJECTS_MAX and elements + more_elements <= ELEMENTS_MAX:
            objects, elements = objects + more, elements + more_elements
        else:
            sources.pop(source, None)


def write_all() -> None:
    """Writes all that has changed."""
    global _still_held  # noqa: PLW0603
    _still_held = len(held)  # or the writes below would begin it again
    for source in held.copy():
        source.flush()
    _still_held = len(held)


@functools.cache
def _hook_pools() -> None:
    """A pool may terminate its process right after a job. There is no hook for that, so wrap the result's pickling."""
    pickler = sys.modules["multiprocessing.reduction"].ForkingPickler
    dumps = pickler.dumps.__func__

    def write_and_dump(*arguments: Any, **named: Any) -> Any:
        sender = (caller := sys._getframe().f_back) and caller.f_back  # noqa: SLF001 - the only way to see who calls
        if sender and (sender.f_globals.get("__name__"), sender.f_code.co_name) in _SENDING_RESULTS:
            write_all()
        return dumps(*arguments, **named)

    pickler.dumps = classmethod(write_and_dump)
