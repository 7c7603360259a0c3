# SPDX-License-Identifier: Apache-2.0
"""Objects whose first argument is a limit that can change: a semaphore's value, and a queue's `maxsize`.

A program with another limit *takes over* if nobody is attached, or at once if the object is unnamed. `resize` changes
the limit of a running object, and programs with the old or the new one are accepted afterwards.
"""

from __future__ import annotations

from typing import Any, Final

from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.messages import Attach, Lifetime
from replicas.objects.base import Caller, Replicated, operation
from replicas.objects.rate_limits import ACCEPTED_MAX

__all__ = ["Resizable", "is_unnamed"]

_TEST_RUN: Final = " (test run "
"""As in `module_names.of_run`. It is repeated, since replicated behaviour must not follow changes of the client."""


def is_unnamed(wanted: Attach) -> bool:
    """Whether the object is named after its place in a module. Named objects of a test run are AUTOMATIC too."""
    is_named_in_test_run = _TEST_RUN in wanted.namespace and wanted.namespace.endswith(")")
    return wanted.lifetime == Lifetime.AUTOMATIC and not is_named_in_test_run


class Resizable(Replicated):
    """`arguments[0]` is the limit of the program that made the object, or that took it over last."""

    resized: tuple[int, ...] = ()
    """The limits that it was given after it was made, the latest last. Subclasses put them into their `dump`."""

    def _set_limit(self, limit: int) -> None:
        """Puts the limit in force, or raises Refused. `resized` does not have it yet."""
        raise NotImplementedError

    def _serve_waiters(self) -> None:
        """Answers those whom a new limit lets through."""
        raise NotImplementedError

    def _take_over(self, arguments: tuple[Any, ...]) -> None:
        self.machine.touch(self)
        self._set_limit(arguments[0])
        self.arguments, self.resized = arguments, arguments[:1]
        self._serve_waiters()

    @operation(since=RESIZE_SINCE)
    def resize(self, call: Caller, limit: int) -> None:  # noqa: ARG002 - operations have fixed signatures
        """Changes the limit. Holders and items stay, even if there are more than it allows."""
        self._set_limit(limit)
        self.resized = (*(other for other in self.resized if other != limit), limit)[-ACCEPTED_MAX:]
        self._serve_waiters()

    def differs_in_limit(self, arguments: tuple[Any, ...]) -> bool:
        if not arguments:
            return True
        return type(arguments[0]) is int and arguments != self.arguments and arguments[1:] == self.arguments[1:]

    def admit_limit(self, wanted: Attach) -> bool:
        if not wanted.arguments or wanted.arguments[0] in self.resized:
            return True
        if self.fault is not None or (self.attached and not is_unnamed(wanted)):
            return False
        self._take_over(wanted.arguments)
        return True
