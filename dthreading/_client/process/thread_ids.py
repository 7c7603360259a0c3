# SPDX-License-Identifier: Apache-2.0
"""Tokens, which identify this process's threads and tasks in the replicated state, and their current stack frames.

Stacks are inspected only when an operator (`dthreading why`) or a replica asks, and cost nothing before.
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

from dthreading._system.modules.module_names import readable
from dthreading._system.modules.project_root import PACKAGE_FOLDER
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from dthreading.wire.messages import StackReply, StackRequest

if TYPE_CHECKING:
    from asyncio import Task
    from collections.abc import Iterable, Iterator
    from types import FrameType

__all__ = [
    "Ticket",
    "block_owners",
    "coroutines_of",
    "frames_in",
    "frames_of",
    "is_entering",
    "is_ours",
    "locate",
    "name_of",
    "new_token",
    "places",
    "rename",
    "renumber",
    "task_of",
    "thread_token",
    "token_of",
    "token_of_unknown_holder",
]  # fmt: skip

PLACES_MAX: Final = 8
"""The most frames that are reported for one thread, innermost first."""

NAME_CHARACTERS_MAX: Final = 60
"""The most characters of a thread's or task's name that are reported, so that it fits on a line."""

_OURS: Final = PACKAGE_FOLDER + os.sep
"""A waiting thread is inside this package, whose frames are of no use to the user."""

_STARTING: Final = frozenset({"Thread.run", "Thread._bootstrap_inner", "Thread._bootstrap"})
"""Nor are the frames with which `threading` starts every thread."""


class _Alive:
    """Exists while its thread does: only the thread's local data refers to it."""

    __slots__ = ("__weakref__", "ident")

    def __init__(self) -> None:
        self.ident = _thread.get_ident()


class Ticket:
    """A token for one call of a task, which the group treats as a thread. While the ticket is referenced, the token can
    be traced back to the task.
    """

    __slots__ = ("__weakref__", "task", "token")

    def __init__(self, task: Task[Any] | None) -> None:
        self.task = None if task is None else weakref.ref(task)
        self.token = next(_tokens)
        _tickets[self.token] = self


class _Local(threading.local):
    def __init__(self) -> None:
        self.token = _reserved.pop(_thread.get_ident(), 0) or next(_tokens)
        self.alive = _alive[self.token] = _Alive()


_tokens: Final = itertools.count(1)
_reserved: Final[dict[int, int]] = {}
"""Tokens reserved for threads that have not asked for theirs yet, by ident."""
_alive: Final[weakref.WeakValueDictionary[int, _Alive]] = weakref.WeakValueDictionary()
_tickets: Final[weakref.WeakValueDictionary[int, Ticket]] = weakref.WeakValueDictionary()
_local = _Local()
block_owners: Final[dict[int, int]] = {}
"""By the token of an open `with task()` block, that of its thread or task."""


def thread_token() -> int:
    """The calling thread's id in the replicated state. We assign it, since the system reuses its own."""
    return _local.token


def new_token() -> int:
    """A token that belongs to no thread."""
    return next(_tokens)


def token_of(ident: int) -> int:
    """The token of another live thread."""
    reserved = 0
    while True:
        known = [token for token, one in list(_alive.items()) if one.ident == ident]
        if known or reserved:
            return max(known, default=reserved)
        reserved = _reserved.setdefault(ident, next(_tokens))  # then check again: it may just have taken its own


def token_of_unknown_holder() -> int:
    """A token for an unknown holder: the caller's if it is the program's only thread, else a new one."""
    theirs = [thread for thread in threading.enumerate() if not thread.name.startswith("dthreading-")]
    return thread_token() if len(theirs) == 1 else new_token()


def rename(token: int) -> int:
    """Gives the calling thread this token, or a new one for 0: in tests one thread plays several processes."""
    _alive.pop(_local.token, None)
    _local.token = token = token or next(_tokens)
    _alive[token] = _local.alive
    return token


def renumber() -> int:
    """Gives a forked child's first thread a new token. Returns the one that it had in the parent."""
    global _local  # noqa: PLW0603 - the child's thread needs new local data
    former = _local.token
    _reserved.clear()
    _local = _Local()
    return former


def locate(asked: StackRequest) -> StackReply:
    """Answers where those threads are: files and lines only, none of the program's data."""
    frames = sys._current_frames()  # noqa: SLF001 - there is no other way to see other threads
    owners = [block_owners.get(token, token) for token in asked.threads]
    return StackReply(asked.number, tuple([places(frames_of(token, frames)) for token in owners]))


def task_of(token: int) -> Task[Any] | None:
    """The task whose ticket has that token."""
    ticket = _tickets.get(token)
    return ticket.task() if ticket is not None and ticket.task is not None else None


def name_of(token: int) -> str:
    """The thread or task as reports name it, such as "thread 'payer'"; empty if that is unknown."""
    if (task := task_of(token)) is not None:
        kind, name = "task", task.get_name()
    elif (one := _alive.get(token)) and (thread := getattr(threading, "_active", {}).get(one.ident)):
        kind, name = "thread", thread.name
    else:
        return ""
    return f"{kind} '{readable(name)[:NAME_CHARACTERS_MAX]}'"


def coroutines_of(task: Task[Any]) -> Iterator[Any]:
    """The task's chain of coroutines and asynchronous generators, outermost first."""
    awaited: Any = task.get_coro()
    while awaited is not None:
        if type(awaited).__name__ == "async_generator_asend":  # it has no attribute for its generator
            awaited = next((one for one in gc.get_referents(awaited) if type(one) is AsyncGeneratorType), None)
        yield awaited
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)


def frames_in(task: Task[Any]) -> list[FrameType]:
    """The frames of those coroutines, innermost first."""
    frames = [getattr(one, "cr_frame", None) or getattr(one, "ag_frame", None) for one in coroutines_of(task)]
    return [frame for frame in reversed(frames) if frame is not None]


def frames_of(token: int, innermost: dict[int, FrameType]) -> Iterator[FrameType]:
    """The frames of the thread or task with that token, innermost first. `innermost`: `sys._current_frames()`."""
    if (task := task_of(token)) is not None:
        yield from frames_in(task)
    frame = innermost.get(one.ident) if (one := _alive.get(token)) else None
    while frame is not None:
        yield frame
        frame = frame.f_back


def places(frames: Iterable[FrameType]) -> tuple[str, ...]:
    """The program's own frames, as "file:line"."""
    theirs = list(itertools.islice(itertools.filterfalse(is_ours, frames), PLACES_MAX))
    theirs[1:] = [one for one in theirs[1:] if one.f_code.co_qualname not in _STARTING]
    return tuple([f"{readable(one.f_code.co_filename)[-PLACE_CHARACTERS_MAX:]}:{one.f_lineno}" for one in theirs])


def is_entering(frames: Iterable[FrameType]) -> bool:
    """Whether the frames wait on entry to a `with` statement."""
    return any(frame.f_code.co_name in {"__enter__", "__aenter__"} for frame in itertools.takewhile(is_ours, frames))


def is_ours(frame: FrameType) -> bool:
    """Whether the frame is of this package, or of the asyncio classes that it extends."""
    return frame.f_code.co_filename.startswith(_OURS) or frame.f_globals.get("__name__") == "asyncio.locks"
