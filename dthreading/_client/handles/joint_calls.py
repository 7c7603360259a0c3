# SPDX-License-Identifier: Apache-2.0
"""Tells the histories of `dthreading.testing` about calls that use several objects at once.

A `History` records the calls on each object that it watches, and checks them against a model of that object. It cannot
check an object that took part in a call on several, so it has to be told of those. A `task_done()` during an interrupt
is reported in the same way.
"""

import weakref
from collections.abc import Sequence
from typing import Final, Protocol

from dthreading._client.session.calls import Target


class _Observer(Protocol):
    def note_joint_call(self, operation: str, targets: Sequence[Target]) -> None: ...


observers: Final[list[weakref.ref[_Observer]]] = []
"""Weak references to the histories that watch objects. A `WeakMethod`'s callback could fail at the process's exit."""


def announce(operation: str, targets: Sequence[Target]) -> None:
    """Tells the observers that an operation on these objects is about to be sent."""
    for reference in observers.copy():
        if (observer := reference()) is not None:
            observer.note_joint_call(operation, targets)


def is_watched(obj: object) -> bool:
    """Whether `obj` is a wrapper that `History.watch` has returned."""
    return type(obj).__module__.startswith("dthreading.testing.history.")
