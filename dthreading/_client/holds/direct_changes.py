# SPDX-License-Identifier: Apache-2.0
"""Refuses a change that a program makes directly inside the block of a transaction.

In `with Transaction() as t:`, the steps of `t` happen together at the end, or not at all. A plain `balances[key] = 0`
inside that block looks like a step, but it would happen at once and never be undone. So `fencing.session_for`, through
which every change passes, first asks the caller's `DirectChanges` to check it.
"""

# ruff: noqa: SLF001 - `sys._getframe` is the only way to see who calls

import sys
from _thread import get_ident
from contextvars import ContextVar
from types import FrameType
from typing import Final

from dthreading._client.kinds import Family, kinds_of
from dthreading._client.session.calls import (
    Target,
)

_KINDS_WITH_STEPS: Final = kinds_of(Family.CONTAINER, Family.QUEUE)

_FORWARDING_PACKAGES: Final = frozenset({"dthreading", "collections", "_collections_abc", "contextlib"})
"""The packages whose frames may lie between the program's and ours, as with mixins of containers and `ExitStack`."""

_GENERATOR_EXPRESSION: Final = "<genexpr>"
"""The name of a generator expression's frame, which counts as part of the function around it."""

_INDIRECT_MODULES: Final = (
    "dthreading._client.forking.",
    "dthreading._client.events.private",
    "dthreading._client.handles.private",
    "dthreading._client.locks.private",
    "dthreading._client.semaphores.private",
    "dthreading._transactions",
    "dthreading.django",
    "dthreading.futures",
    "dthreading.limits",
)
"""The modules that write for their own purposes: to move a private object, or to keep their state in a container."""

_INDIRECT_FUNCTIONS: Final = frozenset({"Source.flush", "ContainerProxy.set_initial"})
"""The functions that write a change that was made earlier, or the initial content of a container."""

innermost: Final[ContextVar[DirectChanges | None]] = ContextVar("dthreading.direct_changes", default=None)
"""The `DirectChanges` of the caller's transaction. A task that was started inside the block keeps it afterwards."""


def _programs_frame(*, only_direct: bool) -> FrameType | None:
    """Returns the program's frame that has called dthreading.

    With `only_direct`, returns None if the present change is one that the library makes for its own purposes.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module, code = str(frame.f_globals.get("__name__")), frame.f_code
        if module.partition(".")[0] not in _FORWARDING_PACKAGES and code.co_name != _GENERATOR_EXPRESSION:
            return frame
        if only_direct and (module.startswith(_INDIRECT_MODULES) or code.co_qualname in _INDIRECT_FUNCTIONS):
            return None
        frame = frame.f_back
    return None


class DirectChanges:
    """Watches one `with Transaction()` block for changes by the objects' own methods, which are never undone.

    Such a change is refused if the function that has the `with` makes it. Other functions, tasks and handlers may know
    nothing of the transaction, as when a log record is put into a queue, so their changes go ahead.

    Create the instance when the block is entered.
    """

    def __init__(self) -> None:
        self.edited: dict[tuple[Target, bytes], bytes] = {}
        """By container and key, the encoded value that its last edit of a nested part has written."""
        self.is_open = True
        self.thread = get_ident()
        """Only this thread's edits count. Without the GIL, a thread that the block starts inherits its context."""
        self._frame = _programs_frame(only_direct=False)
        """The frame that has the `with`, until the block ends."""
        outer = innermost.get()
        self._outer = outer if outer is not None and outer.is_open else None
        innermost.set(self)

    def check(self, target: Target) -> None:
        """Raises RuntimeError if the function that has the `with`, here or in an outer block, changes the object."""
        if target.kind not in _KINDS_WITH_STEPS or (writer := _programs_frame(only_direct=True)) is None:
            return
        block: DirectChanges | None = self
        while block is not None:
            if block._frame is writer:
                raise RuntimeError(
                    f"{target} was not changed: inside the block of a transaction, that would happen at once and never"
                    " be undone. Use a step of `with Transaction() as t:`, such as t.set(), t.increment() or t.put(),"
                    " or make the change before or after the block"
                )
            block = block._outer

    def close(self) -> None:
        """Ends the block. That may happen in another context, where `ContextVar.reset` would raise."""
        self.is_open = False
        self._frame = None
        if innermost.get() is self:
            innermost.set(self._outer)


def note_edit(target: Target, key: bytes, written: bytes) -> None:
    """Notes that the caller has edited a dict, list or set inside the value of that key."""
    changes = innermost.get()
    if changes is not None and changes.is_open and changes.thread == get_ident():
        changes.edited[target, key] = written
