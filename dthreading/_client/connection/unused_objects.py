# SPDX-License-Identifier: Apache-2.0
"""The queue of objects whose last proxy is gone, and which are still to be detached.

The garbage collector runs the finalizers of a cycle in any order, and one may use a proxy a last time, or resurrect it.
So nothing is detached until the collection is over.
"""

import gc
from collections import OrderedDict, deque
from typing import Any, Final
lazy from collections.abc import Callable, Iterator

lazy from dthreading._client.session.calls import Target

__all__ = ["UnusedObjects", "is_collecting", "sweeps"]

# The collector calls `callback(phase, info)`. With `move_to_end` as the callback, the latest phase is the last key.
# (`info` is never empty, so it acts as `last=True`.)
# The callback has to be a C function: a KeyboardInterrupt raised in a Python callback would be discarded.
_phases: Final = OrderedDict.fromkeys(("start", "stop"))
_record_phase: Final[Any] = _phases.move_to_end  # `Any`, since `info` is not a bool
gc.callbacks.append(_record_phase)

sweeps: Final[list[Callable[[], None]]] = []
"""Hooks that give up the objects which were kept for a while. A service calls them at least at each keepalive."""


def is_collecting() -> bool:
    """Whether the garbage collector is running, in any thread."""
    return list(_phases)[-1] == "start"


type _Pin = Callable[[], object] | None
"""An optional weak reference. If its referent has survived the collection, the target stays attached."""


class UnusedObjects(deque["tuple[Target, _Pin]"]):
    """A queue of (target, pin). Any thread may append and take, also in finalizers, since a deque needs no lock."""

    def take(self) -> Iterator[Target]:
        """Removes and yields the targets that are gone for good."""
        while self and not is_collecting():
            try:
                target, pin = self.popleft()
            except IndexError:  # another thread was faster
                return
            if pin is None or pin() is None:
                yield target
