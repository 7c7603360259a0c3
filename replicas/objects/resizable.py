# SPDX-License-Identifier: Apache-2.0
"""Objects whose first argument is a limit that can change: a semaphore's value, and a queue's `maxsize`.

A program with another limit *takes over* if nobody is attached, or at once if the object is unnamed. `resize` changes
the limit of a running object, and programs with the old or the new one are accepted afterwards.

From machine version 5 on, the same goes for the other `parameter_names` of a named object. A program that leaves an
argument out takes it as it is, and keeps nobody from changing it.
"""

from __future__ import annotations

from collections import Counter
from functools import cached_property
from typing import Any

from dthreading.wire.handles import EDITS, FLAGS_SINCE, TEMPORARY, flags_of, left_out
from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.notes import is_test_run
from replicas.objects.base import Caller, Replicated, operation
from replicas.objects.rate_limits import ACCEPTED_MAX

__all__ = ["Resizable", "is_unnamed"]


def is_unnamed(wanted: Attach) -> bool:
    """Whether the object is named after its place in a module. Named objects of a test run are AUTOMATIC too."""
    return wanted.lifetime == Lifetime.AUTOMATIC and not is_test_run(wanted.namespace)


class Resizable(Replicated):
    """`arguments[0]` is the limit of the program that made the object, or that took it over last."""

    resized: tuple[int, ...] = ()
    """The limits that it was given after it was made, the latest last. Subclasses put them into their `dump`."""

    @cached_property
    def left_out(self) -> Counter[int]:
        """By position, how many of the attachments have left that argument out."""
        return Counter()

    def count_handle(self, handle: int, change: int) -> None:
        if flags := flags_of(handle):
            for position in range(len(self.parameter_names)):
                self.left_out[position] += change if flags & left_out(position) else 0

    def _is_in_use(self, position: int) -> bool:
        """Whether a process relies on the present value of that argument."""
        return self.attached > self.left_out[position]

    def _use_arguments(self) -> None:
        """Puts the `arguments` after the limit in force."""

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

    def edit(self, wanted: Attach) -> None:
        if not wanted.arguments:  # as `dthreading resize` sends it
            return
        type(self)(self.machine, *wanted.arguments)  # refuses invalid ones
        flags = flags_of(wanted.handle)
        changes = {
            position: (own, other)
            for position, (own, other) in self.differences(wanted.arguments).items()
            if not flags & left_out(position) and (position or other not in self.resized)
        }
        if not changes:
            return
        if self.fault is not None or (max(changes) and not flags & EDITS):
            raise self.mismatch(wanted, changes)
        is_immediate = is_unnamed(wanted) and not flags & TEMPORARY
        if not is_immediate and (used := {at: values for at, values in changes.items() if self._is_in_use(at)}):
            resizing = ", or with `dthreading resize`" if not max(used) else ""
            raise self.mismatch(
                wanted, used, f": the new value takes effect when no process uses the old one{resizing}"
            )
        arguments = [*self.arguments, *[None] * (max(changes) + 1 - len(self.arguments))]
        for position, (_, other) in changes.items():
            arguments[position] = other
        while arguments[-1] is None:
            arguments.pop()
        self.machine.touch(self)
        if 0 in changes:
            self._take_over((arguments[0], *self.arguments[1:]))
        self.arguments = tuple(arguments)
        self._use_arguments()

    def version_to_admit(self, wanted: Attach) -> int:
        """The machine version that an Attach of its kind needs, as far as their arguments differ."""
        differences, flags = self.differences(wanted.arguments), flags_of(wanted.handle)
        if flags & EDITS and any(at or flags & left_out(at) for at in differences):
            return FLAGS_SINCE
        if not self.differs_in_limit(wanted.arguments):
            return 0
        return FLAGS_SINCE if self.left_out[0] and wanted.arguments else RESIZE_SINCE
