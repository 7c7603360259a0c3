# SPDX-License-Identifier: Apache-2.0
"""The threads of this process: the number that each has in the replicated state, and where it stands now.

Where a thread stands is looked at when an operator asks (`dthreading why`) or a replica does, and costs nothing before.
"""

from __future__ import annotations

import _thread
import gc
import itertools
import os
import sys
import threading
import weakref
from types import AsyncGeneratorType
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from dthreading.wire.messages import Stands, Where
from dthreading.wire.module_names import readable

if TYPE_CHECKING:
    from asyncio import Task
    from collections.abc import Iterable, Iterator
    from types import FrameType

__all__ = [
    "Ticket", "coroutines_of", "frames_in", "frames_of", "is_entering", "is_errand", "new_token", "places", "rename",
    "renumber", "stands", "task_of", "thread_token", "token_of", "token_of_anybody",
]  # fmt: skip

PLACES_MAX: Final = 8
"""So many lines are told of one thread, innermost first: what it does, and on whose behalf."""

_OURS: Final = os.path.dirname(os.path.dirname(__file__)) + os.sep  # noqa: PTH120 - pathlib costs more to import
"""A waiting thread stands in our code, which says nothing to its owner."""

_STARTING: Final = frozenset({"Thread.run", "Thread._bootstrap_inner", "Thread._bootstrap"})
"""Nor do these, by which `threading` starts every thread."""


class _Alive:
    """A thread that has not ended: its own data hold it."""

    __slots__ = ("__weakref__", "ident")

    def __init__(self) -> None:
        self.ident = _thread.get_ident()


class Ticket:
    """A number of its own for one call of a task, which is to the group as a thread. Who asks where that stands hears
    of the task, for as long as somebody keeps this.
    """

    __slots__ = ("__weakref__", "task", "token")

    def __init__(self, task: Task[Any] | None) -> None:
        self.task = None if task is None else weakref.ref(task)
        self.token = next(_tokens)
        _tickets[self.token] = self


class _Local(threading.local):
    """What each thread has of its own."""

    def __init__(self) -> None:
        self.token = _promised.pop(_thread.get_ident(), 0) or next(_tokens)
        self.alive = _alive[self.token] = _Alive()


_tokens: Final = itertools.count(1)
_promised: Final[dict[int, int]] = {}
"""Numbers of threads that have not asked for theirs yet, by ident."""
_alive: Final[weakref.WeakValueDictionary[int, _Alive]] = weakref.WeakValueDictionary()
_tickets: Final[weakref.WeakValueDictionary[int, Ticket]] = weakref.WeakValueDictionary()
_local = _Local()


def thread_token() -> int:
    """The calling thread's number in the replicated state: minted by us, since the system reuses its own."""
    return _local.token


def new_token() -> int:
    """A number that no thread has, for whatever else is to be told apart there."""
    return next(_tokens)


def token_of(ident: int) -> int:
    """The same of another thread, which lives."""
    promised = 0
    while True:
        known = [token for token, one in list(_alive.items()) if one.ident == ident]
        if known or promised:
            return max(known, default=promised)
        promised = _promised.setdefault(ident, next(_tokens))  # and look again: it may have asked for its own just now


def token_of_anybody() -> int:
    """For what some thread has, and nobody knows which: the caller's if it is the program's only one, else nobody's."""
    theirs = [thread for thread in threading.enumerate() if not thread.name.startswith("dthreading-")]
    return thread_token() if len(theirs) == 1 else new_token()


def rename(token: int) -> int:
    """The calling thread has this number from here on, with 0 a new one: in tests one speaks for several processes."""
    _alive.pop(_local.token, None)
    _local.token = token = token or next(_tokens)
    _alive[token] = _local.alive
    return token


def renumber() -> int:
    """In a forked child: its first thread is another one now. Returns the number that it had in the parent."""
    global _local  # noqa: PLW0603 - as far as anybody else can tell
    former = _local.token
    _promised.clear()
    _local = _Local()
    return former


def stands(asked: Where) -> Stands:
    """Where those threads stand. File and line, and nothing of what the program works on."""
    frames = sys._current_frames()  # noqa: SLF001 - there is no other way to see other threads
    return Stands(asked.number, tuple([places(frames_of(token, frames)) for token in asked.threads]))


def task_of(token: int) -> Task[Any] | None:
    """Whose ticket has that number."""
    ticket = _tickets.get(token)
    return ticket.task() if ticket is not None and ticket.task is not None else None


def coroutines_of(task: Task[Any]) -> Iterator[Any]:
    """Those that it is in, outermost first; asynchronous generators, too."""
    awaited: Any = task.get_coro()
    while awaited is not None:
        if type(awaited).__name__ == "async_generator_asend":  # which shows its generator to nobody else
            awaited = next((one for one in gc.get_referents(awaited) if type(one) is AsyncGeneratorType), None)
        yield awaited
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)


def frames_in(task: Task[Any]) -> list[FrameType]:
    """Their frames, innermost first."""
    frames = [getattr(one, "cr_frame", None) or getattr(one, "ag_frame", None) for one in coroutines_of(task)]
    return [frame for frame in reversed(frames) if frame is not None]


def frames_of(token: int, innermost: dict[int, FrameType]) -> Iterator[FrameType]:
    """Of the thread or task with that number, innermost first. `innermost`: of all threads, by ident."""
    if (task := task_of(token)) is not None:
        yield from frames_in(task)
    frame = innermost.get(one.ident) if (one := _alive.get(token)) else None
    while frame is not None:
        yield frame
        frame = frame.f_back


def places(frames: Iterable[FrameType]) -> tuple[str, ...]:
    """The program's own among them, as "file:line"."""
    theirs = list(itertools.islice(itertools.filterfalse(_is_ours, frames), PLACES_MAX))
    theirs[1:] = [one for one in theirs[1:] if one.f_code.co_qualname not in _STARTING]
    return tuple([f"{readable(one.f_code.co_filename)[-PLACE_CHARACTERS_MAX:]}:{one.f_lineno}" for one in theirs])


def is_entering(frames: Iterable[FrameType]) -> bool:
    """Whether they wait at the beginning of a `with`."""
    return any(frame.f_code.co_name in {"__enter__", "__aenter__"} for frame in itertools.takewhile(_is_ours, frames))


def is_errand(frames: Iterable[FrameType]) -> bool:
    """Whether a pool's thread makes this one call for another, as in `to_thread(lock.acquire)`: what it has taken in
    that way is not its own to release.
    """
    caller = next(itertools.filterfalse(_is_ours, frames), None)
    return caller is not None and caller.f_globals.get("__name__") == "concurrent.futures.thread"


def _is_ours(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(_OURS) or frame.f_globals.get("__name__") == "asyncio.locks"
