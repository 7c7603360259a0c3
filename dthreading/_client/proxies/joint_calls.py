# SPDX-License-Identifier: Apache-2.0
"""Reports the calls that use several objects at once to each `History`, which cannot check those objects."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Final

from dthreading._client.session.calls import Target

__all__ = ["announce", "is_watched", "observers"]

observers: Final[list[weakref.ref[Callable[[str, Sequence[Target]], None]]]] = []
"""The functions that `announce` calls. Each `History` that watches objects has one."""


def announce(operation: str, targets: Sequence[Target]) -> None:
    """Tells the observers that an operation on these objects is about to be sent."""
    for reference in observers.copy():
        if (observer := reference()) is not None:
            observer(operation, targets)


def is_watched(obj: object) -> bool:
    """Whether `obj` is a wrapper that `History.watch` has returned."""
    return type(obj).__module__.startswith("dthreading.testing.history.")
