# SPDX-License-Identifier: Apache-2.0
"""Implements `dthreading.deadline`, which gives all calls in a block one time limit together.

This module only knows the limit. `transport.life_cycle` says what happens to a call that reaches it.

The limit is a context variable, so it also applies to the tasks that the block starts, until the block ends.

It does not apply to the threads that the block starts. With `-X thread_inherit_context=1` they get a copy of the
variable all the same, so `current_limit` has to recognize that copy.
"""

import _thread
import functools
import math
import os
import sys
from contextvars import ContextVar, copy_context
from datetime import timedelta
from typing import Final
lazy from collections.abc import Callable

from dthreading._system import unpatched
from dthreading._system.os_calls import NEVER, monotonic

_ahead_s = 0.0
"""How far tests have advanced the clocks of in-process groups."""


def now() -> float:
    """Returns the time on the clock that deadlines use."""
    return monotonic() + _ahead_s


def advance(seconds: float) -> None:
    """Brings all open deadlines that much closer, for `testing.local`."""
    global _ahead_s  # noqa: PLW0603 - the process has one such clock
    _ahead_s += seconds


class Limit:
    """One `deadline` block. `seconds` is None for a block that lifts the enclosing ones."""

    __slots__ = ("_has_ended", "_outer", "_seconds", "_until", "has_used_grace", "thread")

    check_every_s: float = NEVER
    """How often a waiting call asks `left` again. This is for a subclass whose deadline can pass at any moment."""

    def __init__(self, seconds: float | None) -> None:
        self._seconds = seconds
        self._outer: Limit | None = None
        self._until: float | None = None
        """None until the block is entered."""
        self._has_ended = False
        self.has_used_grace = False
        """Whether a release has waited in vain after the deadline, so that further ones do not wait."""
        self.thread = 0
        """The ident of the thread that has entered the block."""

    def __enter__(self) -> None:
        if self._until is not None:
            raise RuntimeError("this deadline was used before: call deadline() for each block")
        self._until = NEVER if self._seconds is None else now() + self._seconds
        self.thread = _thread.get_ident()
        if (outer := current_limit()) is not None:
            self._outer = outer.innermost_open()  # or tasks that start each other would build an endless chain
        _limit.set(None if self._seconds is None else self)

    def __exit__(self, *_: object) -> None:
        self._has_ended = True
        if current_limit() in {self, None}:  # a generator's block may end inside a later one
            _limit.set(self._outer)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()

    def innermost_open(self) -> Limit | None:
        """Returns the first of this block and the enclosing ones that has not ended."""
        if not self._has_ended:
            return self
        return None if self._outer is None else self._outer.innermost_open()

    def left(self) -> float:
        """Returns the seconds until the earliest deadline in force. The result is negative once that has passed."""
        own = NEVER if self._has_ended or self._until is None else self._until - now()
        return own if self._outer is None else min(own, self._outer.left())

    def restart(self) -> None:
        """Gives this block and the enclosing ones their whole time again."""
        if self._seconds is not None:
            self._until = now() + self._seconds
        if self._outer is not None:
            self._outer.restart()


_limit: Final[ContextVar[Limit | None]] = ContextVar("dthreading.deadline", default=None)
_marker: Final[ContextVar[object]] = ContextVar("dthreading.marker")
"""Set for a moment, to find out whether a given context is the current one."""


def _limit_unless_inherited() -> Limit | None:
    """Returns the caller's limit, unless its thread has only inherited that from the thread that started it.

    A pool's thread inherits it too. But it runs a job of `asyncio.to_thread` in the context of the task that awaits the
    job, where the limit does apply. That is neither the thread's own context, nor that of a task in this thread.
    """
    limit = _limit.get()
    if limit is None or limit.thread == _thread.get_ident():
        return limit
    own_context = getattr(unpatched.current_thread(), "_context", None)
    if own_context is None or own_context.get(_limit) is not limit:
        return limit
    events = sys.modules.get("asyncio.events")
    if events is not None and events._get_running_loop() is not None:  # noqa: SLF001 - the public one raises
        return None
    token = _marker.set(None)
    is_in_own_context = _marker in own_context
    _marker.reset(token)
    return None if is_in_own_context else limit


current_limit: Final[Callable[[], Limit | None]] = (
    _limit_unless_inherited if sys.flags.thread_inherit_context else _limit.get
)
"""Returns the innermost block around the caller, or None. Where possible it is a C function, since each call asks."""


def deadline(seconds: float | timedelta | None) -> Limit:
    """Return a context manager that limits the total time of the dthreading calls in its block.

    Use it with `with` or `async with`. The deadline never interrupts your own code. When it passes, the process keeps
    its session, its locks and its permits, and a release still takes effect. If blocks are nested, the earliest
    deadline applies. The errors below are raised by the calls inside the block.

    Args:
        seconds: The time until the deadline, as a number of seconds or a `timedelta`. With None, the deadlines of the
            enclosing blocks do not apply inside this block.

    Raises:
        GroupUnreachable: The group did not answer the call before the deadline. The call has had no effect.
        OutcomeUnknown: A change, such as `put()`, was sent but not answered before the deadline. It happens either once
            or never. If it happens, it does so before the next change that the same thread makes.
        DeadlineExceeded: The call was still waiting, as for a lock or an item, or it began after the deadline. The call
            has had no effect, except that `Barrier.wait()` in a thread breaks the barrier.

    """
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if seconds is not None:
        if not hasattr(seconds, "__float__"):
            raise TypeError(f"a deadline is a number of seconds, a timedelta or None, not {type(seconds).__name__}")
        seconds = float(seconds)
        if math.isnan(seconds):
            raise ValueError("a deadline must be a number of seconds, not NaN")
    return Limit(seconds)


def at_most(seconds: float) -> float:
    """Shortens a wait to what the caller's deadline allows."""
    limit = current_limit()
    return seconds if limit is None else max(0.0, min(seconds, limit.left(), _thread.TIMEOUT_MAX))


def has_passed() -> bool:
    """Whether the caller has a deadline, and that has passed."""
    limit = current_limit()
    return limit is not None and limit.left() <= 0


def restart() -> None:
    """Restarts the caller's deadlines, if any, since the start of the embedded group does not count."""
    if (limit := current_limit()) is not None:
        limit.restart()


def carried[T](function: Callable[[], T]) -> Callable[[], T]:
    """Returns a function by which a new thread runs `function` under the caller's deadline."""
    return functools.partial(_run_under, current_limit(), function)


def _run_under[T](limit: Limit | None, function: Callable[[], T]) -> T:
    context = copy_context()  # in the thread's own context, the limit would count as inherited
    context.run(_limit.set, limit)
    return context.run(function)


if hasattr(os, "register_at_fork"):  # a worker of `multiprocessing` never leaves the block in which it was started
    os.register_at_fork(after_in_child=functools.partial(_limit.set, None))
