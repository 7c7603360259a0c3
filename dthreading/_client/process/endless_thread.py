# SPDX-License-Identifier: Apache-2.0
"""The client's threads that may run until the process ends, and how they pause for a fork.

Python warns of each fork in a process that has several threads. A program that has started none must not get that
warning because of ours. So if all other threads are ours, they end before the fork, and the parent starts new ones
afterwards. Sessions, connections and holds stay as they are, and the group is not asked anything.

The threads end in this order, since each may need or start those after it:

1. Brief threads, such as a lookup of a name, which end by themselves.
2. The thread that answers forked children (see `lending`), which calls the group.
3. The service thread of each client.
4. The brief threads that those have started meanwhile.

If a thread does not end in time, the fork goes on, and Python warns of it. Other fork hooks and signal handlers may
make calls during the pause, and Python ignores an error that interrupts one of our hooks. So a paused service thread
is also restarted by any call.
"""

import contextlib
import os
import threading
from typing import Final
lazy from collections.abc import Callable

from dthreading._system import unpatched
from dthreading._system.os_calls import Thread, all_threads, has_native_threads, monotonic, sleep
from dthreading._system.platforms import IS_LINUX

__all__ = ["EndlessThread", "install_fork_hooks"]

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
