# SPDX-License-Identifier: Apache-2.0
"""Identifies this process's threads and tasks, pauses our own threads for a fork, and tracks nested waits.

The group knows a thread or task by its *token*, a positive number that is never reused within a process. The system's
number for a thread, its *ident*, would not do: a later thread may get it again, and would then seem to hold the locks
of one that has ended.

The other two parts are explained at the start of their sections.
"""

import _thread
import contextlib
import itertools
import os
import threading
import weakref
from collections.abc import Callable
from typing import Final
lazy from asyncio import Task

from dthreading._client.process.interpreter import strong_copy
from dthreading._system import os_calls, unpatched
from dthreading._system.modules.module_names import readable
from dthreading._system.os_calls import Thread, all_threads, has_native_threads, monotonic, sleep
from dthreading._system.platforms import IS_LINUX

# --- tokens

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


# --- pausing the client's own threads for a fork
#
# Python warns of each fork in a process that has several threads. A program that has started none must not get that
# warning because of ours. So if all other threads are ours, they end before the fork, and the parent starts new ones
# afterwards. Sessions, connections and holds stay as they are, and the group is not asked anything.
#
# The threads end in this order, since each may need or start those after it:
#
# 1. Brief threads, such as a lookup of a name, which end by themselves.
# 2. The thread that answers forked children (see `lending`), which calls the group.
# 3. The service thread of each client.
# 4. The brief threads that those have started meanwhile.
#
# If a thread does not end in time, the fork goes on, and Python warns of it. Other fork hooks and signal handlers may
# make calls during the pause, and Python ignores an error that interrupts one of our hooks. So a paused service thread
# is also restarted by any call.

PAUSE_S: Final = 1.0
"""How long a fork waits for a thread that it has told to end. That takes under a millisecond on an idle machine."""

BRIEF_S: Final = 0.25
"""How long a fork waits for brief threads. They may be waiting for a server, so no later fork waits for them again."""

EXIT_POLL_S: Final = 0.00005
"""How often a fork checks whether the system still counts a thread that has ended."""


class EndlessThread(Thread):
    """A thread that a program can join, with all others of `threading.enumerate()`, without waiting for ever."""

    pydev_do_not_trace = True
    is_ending = False
    """Whether the thread has finished its work after all. It sets this itself."""
    pause: Callable[[], None] | None = None
    """Tells the thread to end for a fork. It is None if the thread cannot be replaced by a new one."""
    resume: Callable[[], None]
    """Starts the thread that replaces a paused one. It does nothing if that is running already."""
    makes_calls = False
    """Whether the thread needs the service threads, and so has to pause before them."""

    def join(self, timeout: float | None = None) -> None:
        """Returns at once if there is no timeout, unless the thread is ending."""
        if timeout is not None or self.is_ending:
            super().join(timeout)


_paused: Final[list[EndlessThread]] = []
"""The threads that were told to end for the current fork, and have not been replaced yet."""


def _other_threads() -> list[threading.Thread]:
    caller = unpatched.get_ident()
    return [thread for thread in all_threads() if thread.ident != caller]


def _can_end(thread: threading.Thread) -> bool:
    """Whether the thread is ours, and ends soon if a fork needs that."""
    if not isinstance(thread, Thread) or not thread.is_alive():  # a signal handler may fork inside `start`
        return False
    return thread.is_brief or (isinstance(thread, EndlessThread) and thread.pause is not None)


def _before_fork() -> None:
    """Ends our threads, if that leaves the forking thread alone in its process."""
    if not has_native_threads() or not unpatched.main_thread().is_alive():  # at exit, no thread could be restarted
        return
    if not all(map(_can_end, _other_threads())):
        return
    if _wait_for_brief_threads() and _pause_threads(makes_calls=True) and _pause_threads(makes_calls=False):
        _wait_for_brief_threads()


def _wait_for_brief_threads() -> bool:
    """Returns whether all brief threads have ended in time."""
    brief = [thread for thread in _other_threads() if isinstance(thread, Thread) and thread.is_brief]
    if _wait_for_exit(brief, BRIEF_S):
        return True
    for thread in brief:
        thread.is_brief = False
    return False


def _pause_threads(*, makes_calls: bool) -> bool:
    """Tells the endless threads of one kind to end, and returns whether they have done so in time."""
    threads: list[Thread] = []
    for thread in _other_threads():
        if isinstance(thread, EndlessThread) and thread.pause is not None and thread.makes_calls == makes_calls:
            _paused.append(thread)  # first, so that no interrupt leaves a thread paused for good
            thread.pause()
            threads.append(thread)
    return _wait_for_exit(threads, PAUSE_S)


def _wait_for_exit(threads: list[Thread], most_s: float) -> bool:
    """Returns whether the system has removed all these threads within `most_s` seconds."""
    until = monotonic() + most_s
    for thread in threads:
        if thread.is_alive():
            thread.join(until - monotonic())
        while thread.is_alive() or _is_counted(thread):
            if monotonic() >= until:
                return False
            sleep(EXIT_POLL_S)
    return True


def _is_counted(thread: Thread) -> bool:
    """Whether Linux still has the thread. It does for a moment after `join`, and Python asks it for their number."""
    if IS_LINUX and thread.native_id is not None:
        with contextlib.suppress(OSError):
            os.getpriority(os.PRIO_PROCESS, thread.native_id)  # this accepts a thread's id, and does not need /proc
            return True
    return False


def _after_fork_in_parent() -> None:
    """Replaces the paused threads, the service threads first."""
    for thread in _paused[::-1]:
        with contextlib.suppress(RuntimeError):  # no thread can be started: its owner handles that, and tries again
            thread.resume()
    _paused.clear()


def install_fork_hooks() -> None:
    """Registers the hooks. Those that are registered later run before the pause, and may call the group as usual."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_paused.clear)
        # A signal that has come during the fork may interrupt the first attempt.
        os.register_at_fork(after_in_parent=_after_fork_in_parent)


# --- nested waits
#
# A signal handler or finalizer may acquire a lock while its thread is waiting for the same one. The interrupted acquire
# cannot go on before the handler returns. If it kept its place among the waiters, the handler would wait behind it for
# ever. So it gives way, as the interpreter's own acquire does: it is undone, and asks again afterwards.
#
# The outer wait may end just as the handler starts. Both sides therefore pop the thread's entry from `_waits`, which is
# atomic: if `end_wait` gets the entry, the acquire stands, and if the handler's `begin_wait` gets it, the acquire is
# undone.

_waits: Final[dict[int, Callable[[], object]]] = {}
"""For each thread that waits in an acquire, the function that undoes that acquire."""


def begin_wait(give_way: Callable[[], object]) -> None:
    """Called before an acquire begins to wait. Undoes the acquire that this one has interrupted, if any."""
    thread = thread_token()
    if (outer := _waits.pop(thread, None)) is not None:
        outer()
    _waits[thread] = give_way


def end_wait(give_way: Callable[[], object]) -> bool:
    """Called when the wait is over. Returns False if the acquire was undone, so that its grant must not be used."""
    thread = thread_token()
    return _waits.get(thread) is give_way and _waits.pop(thread, None) is not None
