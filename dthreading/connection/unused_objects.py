# SPDX-License-Identifier: Apache-2.0
"""Objects whose last proxy here is gone, until the group is told; and what the garbage collector has to do with it.

When it ends several objects at once, it runs their finalizers in no order, and one of those may use a proxy for the
last time, or bring it back to life. So what ends in a collection is told of when that is over.
"""

from __future__ import annotations

import gc
from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.session import Target

__all__ = ["UnusedObjects", "is_collecting"]

_phases: Final = OrderedDict.fromkeys(("start", "stop"))
_watch: Final[Any] = _phases.move_to_end
gc.callbacks.append(_watch)  # Nothing in Python: a Ctrl-C that comes while that runs here is thrown away.


def is_collecting() -> bool:
    """Whether the garbage collector runs, in whatever thread."""
    return list(_phases)[-1] == "start"


class UnusedObjects(deque["tuple[Target, Callable[[], object] | None]"]):
    """Targets whose proxy is gone; or will be when the collection is over, unless the callable still gives something
    then. Any thread adds and takes, finalizers too.
    """

    def take(self) -> Iterator[Target]:
        """Those that are gone for good."""
        while self and not is_collecting():
            try:
                target, pin = self.popleft()
            except IndexError:  # somebody else was faster
                return
            if pin is None or pin() is None:
                yield target
