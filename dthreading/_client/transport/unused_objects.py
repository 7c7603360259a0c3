# SPDX-License-Identifier: Apache-2.0
"""Queues the objects whose last proxy is gone, until they can safely be detached.

A proxy's finalizer may run in any thread, in the middle of any other code, so it only adds its target to a queue. The
`Detach` then leaves with the process's next attachment, or with its next keepalive.
"""

import contextlib
import gc
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final
lazy from collections.abc import Iterator

from dthreading._client.session.calls import Target

# The collector calls `callback(phase, info)`. With `move_to_end` as the callback, the latest phase is the last key.
# (`info` is never empty, so it acts as `last=True`.)
# The callback has to be a C function: a KeyboardInterrupt raised in a Python callback would be discarded.
_phases: Final = OrderedDict.fromkeys(("start", "stop"))
_record_phase: Final[Any] = _phases.move_to_end  # `Any`, since `info` is not a bool
gc.callbacks.append(_record_phase)

sweeps: Final[list[Callable[[], None]]] = []
"""Hooks that drop the objects which were cached for a while. The loop calls them at least at each keepalive."""


def is_collecting() -> bool:
    """Returns whether the garbage collector is running, in any thread."""
    return list(_phases)[-1] == "start"


type _Pin = Callable[[], object] | None
"""An optional weak reference. If its referent has survived the collection, the target stays attached."""


class UnusedObjects(deque["tuple[Target, _Pin]"]):
    """The objects whose last proxy is gone and which are still to be detached, as a queue of (target, pin).

    The garbage collector runs the finalizers of a cycle in any order, and one may use a proxy a last time, or resurrect
    it. So nothing is detached until the collection is over.

    Any thread may append and take, also in a finalizer, since a deque needs no lock.
    """

    def take(self) -> Iterator[Target]:
        """Removes and yields the targets that are gone for good."""
        while self and not is_collecting():
            try:
                target, pin = self.popleft()
            except IndexError:  # another thread was faster
                return
            if pin is None or pin() is None:
                yield target

    def discard(self, target: Target, pin: _Pin) -> None:
        """Removes an entry, unless another thread was faster."""
        with contextlib.suppress(ValueError):
            self.remove((target, pin))
