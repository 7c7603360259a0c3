# SPDX-License-Identifier: Apache-2.0
"""Computes when the `@at` methods of one object are due.

The argument of `@at` is the user's function from the instance to a time. Its result is never cached, since any
call may change it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from math import ceil
from typing import Final

from replicas.classes.error_log import ErrorLog
from replicas.classes.images import Image
from replicas.classes.library import Clock
from replicas.classes.worker_messages import AT, Key

__all__ = ["AtSchedule"]

RETRY_MS: Final = 1_000
"""An `@at` method that failed or changed nothing is retried after this long."""

_DUE_MS_MIN: Final = 1
_DUE_MS_MAX: Final = 2**62
"""Times outside this range, such as the infinities, are clamped to it, so that the log can hold them."""


class AtSchedule:
    """The times of one object's `@at` methods.

    Args:
        functions: those methods.
        image: holds the instance.
        clock: the time that its class sees.
        errors: gets the errors that the user's code raises while it computes a time.
        on_user_code: called before that code runs.

    """

    def __init__(
        self,
        functions: Sequence[Callable[..., object]],
        image: Image,
        clock: Clock,
        errors: ErrorLog,
        on_user_code: Callable[[Key], None],
    ) -> None:
        self._functions = functions
        self._image = image
        self._clock = clock
        self._errors = errors
        self._on_user_code = on_user_code
        self._retry_at_ms = 0
        """When to retry a method that is still due after it has run."""

    def due_functions(self) -> Iterator[Callable[..., object]]:
        """Yields the methods that are due. Each is tested only after the caller has run the previous one."""
        for function in self._functions:
            due_ms = self._due_ms_of(function)
            if due_ms is not None and due_ms <= self._clock.time_ms():
                yield function

    def back_off(self) -> None:
        """Makes `compute_due_ms` put off overdue methods for RETRY_MS, so that they do not run in a busy loop.

        Only the object's timer is delayed: `due_functions` still yields them.
        """
        self._retry_at_ms = self._clock.time_ms() + RETRY_MS

    def compute_due_ms(self) -> int | None:
        """Returns when the next method is due; None if never."""
        moments = [due_ms for due_ms in map(self._due_ms_of, self._functions) if due_ms is not None]
        if not moments:
            return None
        due_ms = min(moments)
        if due_ms <= self._clock.time_ms():
            return max(due_ms, self._retry_at_ms)  # another method that falls due meanwhile waits as long
        return due_ms

    def _due_ms_of(self, function: Callable[..., object]) -> int | None:
        """When this `@at` method is due; None if never, or if the function that computes the time raises."""
        self._on_user_code(AT)
        try:
            moment = vars(function)["at"](self._image.user_object)  # the argument of `@at`
            if moment is None:
                return None
            seconds: float = moment.timestamp() if isinstance(moment, datetime) else moment
            positive_ms = max(seconds * 1000, _DUE_MS_MIN)
            return ceil(min(positive_ms, _DUE_MS_MAX))
        except Exception as error:  # noqa: BLE001 - the user's code may raise anything, and no client awaits it
            self._errors.log_exception(error)
            return None
