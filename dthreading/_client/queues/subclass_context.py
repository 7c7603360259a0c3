# SPDX-License-Identifier: Apache-2.0
"""Passes extra arguments through a subclass's `put` or `get` to the methods of the base class.

If a subclass overrides those methods, `put_many` and `with task()` call them for each item. An override has
no parameter for the delay, the lane or the `task()` block, so these travel in a context variable.
"""

from contextvars import ContextVar
from typing import Final

lazy from dthreading._client.queues.tasks import Block
lazy from dthreading.wire.kinds.queue_items import WireLabel

contexts: Final[ContextVar[tuple[CallContext, ...]]] = ContextVar("dthreading.queue_calls", default=())
"""The contexts of the current thread or task, innermost first. Those that have ended stay until the next `begin`."""


class CallContext:
    """The extra arguments for the caller's puts and gets on one queue. They apply from `begin` until `queue` is None.

    The caller ends the context by assigning None, in a `finally` clause. A KeyboardInterrupt could keep a method such
    as `__exit__` from running, but not an assignment.
    """

    queue: object = None

    def __init__(self, delay_us: int = 0, block: Block | None = None, label: WireLabel | None = None) -> None:
        self.delay_us = delay_us
        """The delay of the items that are put; 0 for none."""
        self.block = block
        """The `task()` block that records the items that are taken; None outside a block."""
        self.label = label
        """The lane of the items that are put, if they have one."""

    def begin(self, queue: object) -> None:
        """Makes this the innermost context of the queue, and drops the contexts that have ended.

        A context that has nothing to pass on is skipped, so an outer one still applies.
        """
        if self.delay_us or self.block is not None or self.label is not None:
            self.queue = queue
            outer = [context for context in contexts.get() if context.queue is not None]
            contexts.set((self, *outer))


_PLAIN: Final = CallContext()


def context_of(queue: object) -> CallContext:
    """Returns the innermost context that applies to that queue, or else one that passes nothing on."""
    for context in contexts.get():
        if context.queue is queue:
            return context
    return _PLAIN


def has_context(queue: object) -> bool:
    """Returns whether any context applies to that queue."""
    return context_of(queue) is not _PLAIN
