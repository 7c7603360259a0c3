# SPDX-License-Identifier: Apache-2.0
"""Identifies this process's threads and tasks.

The group knows a thread or task by its *token*, a positive number that is never reused within a process. The system's
number for a thread, its *ident*, would not do: a later thread may get it again, and would then seem to hold the locks
of one that has ended.
"""

import _thread
import itertools
import threading
import weakref
from typing import Final
lazy from asyncio import Task

from dthreading._client.process.interpreter import strong_copy
from dthreading._system import os_calls, unpatched
from dthreading._system.modules.module_names import readable

NAME_CHARACTERS_MAX: Final = 60
"""The most characters of a thread's or task's name that are reported, so that it fits on a line."""


class _Alive:
    """Exists while its thread does: only the thread's local data refers to it."""

    __slots__ = ("__weakref__", "ident")

    def __init__(self) -> None:
        self.ident = _thread.get_ident()


class Ticket:
    """Carries the token for one call of a task, which the group treats as a thread.

    While the ticket is referenced, the token can be traced back to the task.
    """

    __slots__ = ("__weakref__", "task", "token")

    def __init__(self, task: Task[object] | None) -> None:
        self.task = None if task is None else weakref.ref(task)
        self.token = next(_tokens)
        _tickets[self.token] = self


class _Local(unpatched.local):
    """Assigns a thread its token, when the thread first asks for it."""

    def __init__(self) -> None:
        self.token = _reserved.pop(_thread.get_ident(), 0) or next(_tokens)
        self.alive = _alive[self.token] = _Alive()
        """The only strong reference, so that the entry in `_alive` ends with the thread."""


_tokens: Final = itertools.count(1)
_reserved: Final[dict[int, int]] = {}
"""Tokens reserved for threads that have not asked for theirs yet, by ident."""
_alive: Final[weakref.WeakValueDictionary[int, _Alive]] = weakref.WeakValueDictionary()
"""The live threads, by token."""
_tickets: Final[weakref.WeakValueDictionary[int, Ticket]] = weakref.WeakValueDictionary()
"""The tickets that are still referenced, by token."""
_local = _Local()
block_owners: Final[dict[int, int]] = {}
"""Maps the token of each open `with task()` block to that of its thread or task. `queues.tasks` maintains it."""


def thread_token() -> int:
    """Returns the calling thread's token."""
    return _local.token


def new_token() -> int:
    """Returns a token that belongs to no thread."""
    return next(_tokens)


def token_of(ident: int) -> int:
    """The token of another live thread. If that thread has none yet, one is reserved for it."""
    if token := _current_token(ident):
        return token
    reserved = _reserved.setdefault(ident, next(_tokens))
    return _current_token(ident) or reserved  # the thread may just have taken one itself


def _current_token(ident: int) -> int | None:
    """The newest token of a thread with that ident, if it has one."""
    return max((token for token, thread in strong_copy(_alive).items() if thread.ident == ident), default=None)


def token_of_unknown_holder() -> int:
    """A token for the holder of a private Lock, which does not record who has acquired it.

    If the program has only one thread, the holder must be the caller. Otherwise the token belongs to no thread.
    """
    if os_calls.active_count() == 1:
        return thread_token()
    return new_token()


def rename(token: int) -> int:
    """Gives the calling thread `token`, and returns it.

    This is for `dthreading.testing`, where one thread plays several processes.
    """
    _alive.pop(_local.token, None)
    _local.token = token
    _alive[token] = _local.alive
    return token


def renumber() -> int:
    """Gives a forked child's first thread a new token. Returns the one that it had in the parent."""
    global _local  # noqa: PLW0603 - the child's thread needs new local data
    former = _local.token
    _reserved.clear()
    _local = _Local()
    return former


def ident_of(token: int) -> int | None:
    """Returns the ident of the live thread with that token, or None."""
    alive = _alive.get(token)
    if alive is None:
        return None
    return alive.ident


def task_of(token: int) -> Task[object] | None:
    """Returns the task whose ticket has that token, or None."""
    ticket = _tickets.get(token)
    if ticket is None or ticket.task is None:
        return None
    return ticket.task()


def name_of(token: int) -> str:
    """The thread or task as reports name it, such as "thread 'payer'"; empty if that is unknown."""
    if (task := task_of(token)) is not None:
        return _label("task", task.get_name())
    ident = ident_of(token)
    if ident is None:
        return ""
    thread = getattr(threading, "_active", {}).get(ident)  # `threading.enumerate()` would take a lock
    if not thread:
        return ""
    return _label("thread", thread.name)


def _label(kind: str, name: str) -> str:
    return f"{kind} '{readable(name)[:NAME_CHARACTERS_MAX]}'"
