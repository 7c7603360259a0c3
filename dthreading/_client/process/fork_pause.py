# SPDX-License-Identifier: Apache-2.0
"""Ends the client's own threads before a fork, and starts new ones in the parent afterwards.

Python warns of each fork in a process that has several threads. A program that has started none must not get that
warning because of ours. So if all other threads are ours, they *pause*: they end before the fork, and are replaced
after it. Sessions, connections and holds stay as they are, and the group is not asked anything.

The threads end in this order, since each may need or start those after it:

1. Brief threads, such as a lookup of a name, which end by themselves.
2. The thread that answers forked children (see `forking.lending`), which calls the group.
3. The service thread of each client.
4. The brief threads that those have started meanwhile.

Python ignores an error that interrupts one of our hooks, so a pause could last for ever. That is why any call restarts
a paused service thread. But suppose that an earlier child exits during the pause, and the program's handler for SIGCHLD
puts its status into a shared queue. That call brings a thread back just before the fork. So the steps above are
repeated until no thread is left. Signals are not blocked meanwhile: a thread that one of the program's own fork hooks
starts would keep that mask, and its subprocesses would ignore SIGTERM.

The fork goes on, and Python warns of it, if a thread does not end in time, or if a call comes after the last check.
A signal handler can make such a call, and so can a fork hook that runs after ours.
"""

import contextlib
import os
import threading
from collections.abc import Callable
from typing import Final

from dthreading._system import unpatched
from dthreading._system.os_calls import Thread, all_threads, has_native_threads, monotonic, sleep

PAUSE_S: Final = 1.0
"""How long a fork waits for a thread that it has told to end. That takes under a millisecond on an idle machine."""

BRIEF_S: Final = 0.25
"""How long a fork waits for brief threads. They may be waiting for a server, so no later fork waits for them again."""

EXIT_POLL_S: Final = 0.00005
"""How often a fork checks whether the system still counts a thread that has ended."""

ATTEMPTS_MAX: Final = 5
"""How many times a fork ends our threads. A program whose calls keep restarting them must still get to fork."""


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


def _before_fork() -> None:
    """Ends our threads, if that leaves the forking thread alone in its process."""
    if not has_native_threads() or not unpatched.main_thread().is_alive():  # at exit, no thread could be restarted
        return
    for _ in range(ATTEMPTS_MAX):
        if not all(map(_can_end, _other_threads())) or not _wait_for_brief_threads():
            return
        if not (_pause_threads(makes_calls=True) and _pause_threads(makes_calls=False) and _wait_for_brief_threads()):
            return
        if not _other_threads():
            _wait_until_uncounted()
            return


def _other_threads() -> list[threading.Thread]:
    """Returns the running threads besides the caller.

    A thread that is being started is left out. Its starter is either in the list, or is the caller itself, whose signal
    handler forks inside `start`.
    """
    caller = unpatched.get_ident()
    return [thread for thread in all_threads() if thread.ident != caller and thread.is_alive()]


def _can_end(thread: threading.Thread) -> bool:
    """Whether the thread is ours, and ends soon if a fork needs that."""
    if isinstance(thread, EndlessThread):
        return thread.pause is not None
    return isinstance(thread, Thread) and thread.is_brief


def _wait_for_brief_threads() -> bool:
    """Returns whether all brief threads have ended in time."""
    brief = [thread for thread in _other_threads() if isinstance(thread, Thread) and thread.is_brief]
    if _join_all(brief, BRIEF_S):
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
    return _join_all(threads, PAUSE_S)


def _join_all(threads: list[Thread], most_s: float) -> bool:
    """Returns whether all these threads have ended within `most_s` seconds."""
    until = monotonic() + most_s
    for thread in threads:
        thread.join(until - monotonic())
    return not any(thread.is_alive() for thread in threads)


def _wait_until_uncounted() -> None:
    """Waits until Linux has removed our ended threads. Other systems have no such list, so nothing is awaited there.

    Python takes the number of threads from /proc, which still has a thread for a moment after `join` has returned. That
    also goes for a thread that has ended by itself just before the fork, and which `threading` no longer lists.
    """
    until = monotonic() + PAUSE_S
    while Thread.recent_native_ids:
        native_id = Thread.recent_native_ids.pop()
        while os.access(f"/proc/self/task/{native_id}", os.F_OK) and native_id != threading.get_native_id():
            if monotonic() >= until:
                return
            sleep(EXIT_POLL_S)


def _after_fork_in_parent() -> None:
    """Replaces the paused threads, the service threads first."""
    for thread in _paused[::-1]:
        with contextlib.suppress(RuntimeError):  # no thread can be started: its owner handles that, and tries again
            thread.resume()
    _paused.clear()


def install() -> None:
    """Registers the hooks. Those that are registered later run before the pause, and may call the group as usual."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_child=_paused.clear)
        for _ in range(2):  # Ctrl-C during the fork may interrupt the first attempt
            os.register_at_fork(after_in_parent=_after_fork_in_parent)
