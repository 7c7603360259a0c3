# SPDX-License-Identifier: Apache-2.0
"""Reports the calls that use several objects at once to each `History`, which cannot check those objects.

A `task_done()` during an interrupt is reported in the same way.
"""

import weakref
from collections.abc import Sequence
from typing import Final, Protocol

from dthreading._client.session.calls import Target


class _Observer(Protocol):
    def note_joint_call(self, operation: str, targets: Sequence[Target]) -> None: ...


observers: Final[list[weakref.ref[_Observer]]] = []
"""One for each `History` that watches objects. The callback of a `WeakMethod` could fail at the interpreter's exit."""


def announce(operation: str, targets: Sequence[Target]) -> None:
    """Tells the observers that an operation on these objects is about to be sent."""
    for reference in observers.copy():
        if (observer := reference()) is not None:
            observer.note_joint_call(operation, targets)


def is_watched(obj: object) -> bool:
    """Whether `obj` is a wrapper that `History.watch` has returned."""
    return type(obj).__module__.startswith("dthreading.testing.history.")
