# SPDX-License-Identifier: Apache-2.0
"""Passes a delay, or the block that takes the items, through a subclass's `put` or `get` that has no such argument."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final

__all__ = ["CallContext", "context_of"]

_contexts: Final[ContextVar[tuple[CallContext, ...]]] = ContextVar("dthreading.queue_calls", default=())


class CallContext:
    """Applies to the caller's puts and gets on one queue, from `begin` until `queue` is set to None.

    It is not a context manager, since an interrupt could keep its `__exit__` from running.
    """

    queue: object = None

    def __init__(self, delay_us: int = 0, block: Any = None) -> None:
        self.delay_us, self.block = delay_us, block

    def begin(self, queue: object) -> None:
        if self.delay_us or self.block is not None:
            self.queue = queue
            _contexts.set((self, *(other for other in _contexts.get() if other.queue is not None)))


_PLAIN: Final = CallContext()


def context_of(queue: object) -> CallContext:
    """The innermost one that applies to that queue, or else one without a delay or block."""
    for context in _contexts.get():
        if context.queue is queue:
            return context
    return _PLAIN
