# SPDX-License-Identifier: Apache-2.0
"""Computes when the `@at` methods of an object are due, and reports the errors of methods that have no caller.

The argument of `@at` is the user's function from the instance to a time. Its result is never cached, since any call may
change it. `@at` and `@left` methods have no caller to receive their errors, so `ErrorLog` writes those to the replica's
standard error.
"""

import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from math import ceil
from typing import Final, NamedTuple

from dthreading.wire.classes.marks import OnClock
from dthreading.wire.classes.program import READY
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.images import Image
from replicas.classes.library import Clock
from replicas.classes.worker_messages import AT, Due, Key

_LOGGED_TEXT_MAX: Final = 500
"""The most characters that are logged of an exception."""


class ErrorLog:
    """Writes the errors of one object, whose program is `loaded`, to standard error."""

    def __init__(self, loaded: LoadedProgram) -> None:
        self._loaded = loaded
        self.last = ""
        """The text of the last error, for operators; empty if there was none since `clear`."""

    def log_exception(self, error: BaseException) -> None:
        """Logs a summary of the exception, with its place in the program."""
        module, line = self._loaded.place_of(error)
        lines = traceback.format_exception_only(error)
        # The indented place of a SyntaxError precedes its summary, and any notes follow.
        summary = next((text for text in lines if not text.startswith(" ")), lines[0])
        text = summary.strip()[:_LOGGED_TEXT_MAX].encode(errors="backslashreplace").decode()  # escapes lone surrogates
        self.log(f"{text} ({module}, line {line})")

    def log(self, error: str) -> None:
        """Logs the text, unless it repeats the last one: a failing `@at` method is retried again and again."""
        if error != self.last:
            self.last = error
            sys.stderr.write(f"an @at or @left method has failed: {error}\n")

    def clear(self) -> None:
        """Forgets the last error, so that it is logged again if it recurs."""
        self.last = ""


RETRY_MS: Final = 1_000
"""An `@at` method that failed or changed nothing is retried after this long."""

_DUE_MS_MIN: Final = 1
_DUE_MS_MAX: Final = 2**62
"""Times outside this range, such as the infinities, are clamped to it, so that the log can hold them."""


class _Moment(NamedTuple):
    """The time at which a method is due, and the clock of that time."""

    ms: int
    is_steady: bool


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
        """The steady time at which to retry a method that is still due after it has run."""

    def due_functions(self) -> Iterator[Callable[..., object]]:
        """Yields the methods that are due. Each is tested only after the caller has run the previous one."""
        for function in self._functions:
            moment = self._moment_of(function)
            if moment is not None and self._has_come(moment):
                yield function

    def back_off(self) -> None:
        """Makes `compute_due_ms` put off overdue methods for RETRY_MS, so that they do not run in a busy loop.

        Only the object's timer is delayed: `due_functions` still yields them.
        """
        self._retry_at_ms = self._clock.monotonic_ms() + RETRY_MS

    def compute_due_ms(self, also_ms: int | None = None) -> Due:
        """Returns when the next methods are due. If there is any, the steady time `also_ms` counts as one more."""
        if not self._functions:
            return None
        moments = [moment for moment in map(self._moment_of, self._functions) if moment is not None]
        if not moments:
            return None
        if self._retry_at_ms > self._clock.monotonic_ms() and any(map(self._has_come, moments)):
            moments = [_Moment(self._retry_at_ms, is_steady=True)]  # a method that falls due meanwhile waits as long
        if also_ms is not None:
            moments.append(_Moment(also_ms, is_steady=True))
        if not self._clock.is_split:
            return min(moments).ms
        steady_ms = min((moment.ms for moment in moments if moment.is_steady), default=None)
        return steady_ms, min((moment.ms for moment in moments if not moment.is_steady), default=None)

    def _has_come(self, moment: _Moment) -> bool:
        return moment.ms <= (self._clock.monotonic_ms() if moment.is_steady else self._clock.time_ms())

    def _moment_of(self, function: Callable[..., object]) -> _Moment | None:
        """Returns when this `@at` method is due; None if never, or if the function that computes the time raises."""
        self._on_user_code(AT)
        try:
            moment = vars(function)["at"](self._image.user_object)  # the argument of `@at`
            if moment is None:
                return None
            is_date = isinstance(moment, datetime)
            seconds: float = moment.timestamp() if is_date else moment
            positive_ms = max(seconds * 1000, _DUE_MS_MIN)
            return _Moment(ceil(min(positive_ms, _DUE_MS_MAX)), not is_date and self._is_steady(function))
        except Exception as error:  # noqa: BLE001 - the user's code may raise anything, and no client awaits it
            self._errors.log_exception(error)
            return None

    def _is_steady(self, function: Callable[..., object]) -> bool:
        """Whether the numbers of this `@at` method are times of the steady clock."""
        argument = vars(function)["at"]
        if isinstance(argument, OnClock):
            return argument.clock == "monotonic"
        if getattr(argument, "__module__", "") == READY:
            return True
        return self._image.loaded.timer_clocks.is_steady(function.__name__)
