# SPDX-License-Identifier: Apache-2.0
"""The exceptions by which the body of a `task()` block says what becomes of its items."""

from dthreading._client.primitives.durations import Duration
from dthreading._client.queues.delays import as_delay_us

__all__ = ["Fail", "Postpone", "Verdict", "verdict_in"]


class Verdict(BaseException):
    """Ends all of the caller's `task()` blocks, of which the outermost suppresses it.

    It is no `Exception`, or an `except Exception:` inside the block would make the item count as done.
    """


class Postpone(Verdict):
    """Raise it in a `task()` block to get the item again after `delay` seconds. That uses up no delivery.

    The item keeps its id, and its place in its lane. `except Exception` does not catch this.
    """

    __module__ = "dthreading.queue"

    def __init__(self, delay: Duration) -> None:
        if delay is None:
            raise TypeError("'delay' must be a number of seconds or a timedelta, not None")
        super().__init__(delay)
        self._delay_us = max(1, as_delay_us(delay))  # the group takes 0 for no delay


class Fail(Verdict):
    """Raise it in a `task()` block to move the item to `failed`, without further attempts.

    `peek_failed` shows the `reason`, as text. `except Exception` does not catch this.
    """

    __module__ = "dthreading.queue"

    def __init__(self, reason: object) -> None:
        super().__init__(reason)
        self._reason = str(reason)


def verdict_in(error: BaseException) -> Verdict | None:
    """The error if it is a verdict, or the first of a group that has nothing else, as a `TaskGroup` raises it."""
    if isinstance(error, BaseExceptionGroup):
        verdicts = [verdict_in(member) for member in error.exceptions]
        return None if None in verdicts else verdicts[0]
    return error if isinstance(error, Verdict) else None
