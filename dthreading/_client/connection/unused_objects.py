# SPDX-License-Identifier: Apache-2.0
"""The queue of objects whose last proxy is gone, and which are still to be detached.

The garbage collector runs the finalizers of a cycle in any order, and one may use a proxy a last time, or resurrect it.
So nothing is detached until the collection is over.
"""

from __future__ import annotations

import gc
from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading._client.session.calls import Target

__all__ = ["UnusedObjects", "is_collecting"]

_phases: Final = OrderedDict.fromkeys(("start", "stop"))
_watch: Final[Any] = _phases.move_to_end
gc.callbacks.append(_watch)  # a C function: a KeyboardInterrupt raised in a Python callback would be discarded


def is_collecting() -> bool:
    """Whether the garbage collector is running, in any thread."""
    return list(_phases)[-1] == "start"


class UnusedObjects(deque["tuple[Target, Callable[[], object] | None]"]):
    """Pairs of a target and an optional weak reference. The target stays attached if the reference is still alive after
    the collection. Any thread may add and take, also in finalizers.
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
