# SPDX-License-Identifier: Apache-2.0
"""Reports a process that forks under a lock and then exits, which leaves its child without the lock.

A program may take a lock and then become a daemon: it forks, and the parent exits. The hold ends with the parent, so
the child runs on without the lock. The hold cannot pass to the child: a forking server that is killed could then not
restart until its handlers have ended. So the parent tells whoever has started it, by a message and its exit status.

A fork hook does not learn the child's pid. Instead, the descendants inherit a pipe, which is open while one of them
lives. Each also writes its pid to it, since a daemon may close all its descriptors.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import atexit
import contextlib
import contextvars
import gc
import io
import os
import sys
from collections import deque
from typing import Final

from dthreading._client.holds import caller_holds
from dthreading._client.holds.records import Record
from dthreading._client.process.logger import write_line
from dthreading._system import unpatched
from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.os_calls import getpid, os_pipe, os_read, os_write
from dthreading._system.platforms import IS_POSIX
from dthreading._system.processes import find, is_fork_of

PID_BYTES: Final = 4

PIDS_MAX: Final = 1024
"""How many of the latest descendants are remembered. A forking server has any number; a daemon is the last one."""


class _ForksUnderHolds:
    """The holds that this process had at a fork and at no earlier one, and the processes that were forked under them.

    Raises:
        OSError: the process has no descriptor left.

    """

    def __init__(self, holds: list[caller_holds.OwnHold]) -> None:
        self.holds = holds
        self._context = contextvars.copy_context()  # the holds of an asyncio task are found through it
        self._reading, self._writing = (Descriptor(move_to_high_number(end)) for end in os_pipe())
        self._pids: deque[int] = deque(maxlen=PIDS_MAX)
        assert IS_POSIX  # only there can a process fork
        os.set_blocking(self._reading.number, False)
        os.set_blocking(self._writing.number, False)

    def drop_ended_holds(self) -> None:
        """Removes the holds that have ended, and closes the pipe after the last. Only for the main thread."""
        lasting = set(self._context.copy().run(caller_holds.own_holds, with_inherited=True))
        self.holds = [hold for hold in self.holds if hold.is_among(lasting)]
        if not self.holds:
            self._reading.close()
            self._writing.close()

    def announce_child(self) -> None:
        """Writes the pid of this process, which has just been forked."""
        if self._reading.is_ours() and self._writing.is_ours():  # without a reader, SIGPIPE could kill the process
            with contextlib.suppress(BlockingIOError):
                os_write(self._writing.number, getpid().to_bytes(PID_BYTES))

    def read_pids(self) -> bool:
        """Empties the pipe. Returns whether a process may still write to it."""
        try:
            while self._reading.is_ours() and (data := os_read(self._reading.number, PID_BYTES * PIDS_MAX)):
                self._pids.extend(int.from_bytes(data[at : at + PID_BYTES]) for at in range(0, len(data), PID_BYTES))
        except BlockingIOError:
            return True
        return False

    def has_living_child(self) -> bool:
        """Whether one of the forked processes still runs this program. It can be asked only once."""
        self._writing.close()
        if self.read_pids():
            return True
        own = find(getpid())
        return own is not None and any(child and is_fork_of(child, own) for child in map(find, self._pids))


class _LastExitHandler:
    """Runs `_check_at_exit` after all handlers of `atexit`, which drops its references only then.

    The other handlers may release the lock, or end the children, as that of `multiprocessing` does.
    """

    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            _check_at_exit()


_own_forks: Final[list[_ForksUnderHolds]] = []
"""The forks of this process under holds that it may still have."""
_inherited_forks: Final[list[_ForksUnderHolds]] = []
"""The forks from which this process descends."""
_has_exit_handler: Final[set[int]] = set()
"""The pids that have registered the handler. A child of `multiprocessing` may drop its parent's."""


def _note_holds_before_fork() -> None:
    """Notes the locks and permits under which the main thread forks, for the check at exit."""
    if unpatched.get_ident() != unpatched.main_thread().ident:
        return  # a thread's holds are visible only to itself, and the check runs in the main thread
    for forks in _own_forks:
        forks.drop_ended_holds()
        forks.read_pids()
    _own_forks[:] = [forks for forks in _own_forks if forks.holds]
    known = {hold.record for forks in _own_forks for hold in forks.holds}
    holds = caller_holds.own_holds(with_inherited=True)
    if new := [hold for hold in holds if _excludes_other_programs(hold) and hold.record not in known]:
        with contextlib.suppress(OSError):
            _own_forks.append(_ForksUnderHolds(new))
        if getpid() not in _has_exit_handler:
            _has_exit_handler.add(getpid())
            atexit.register(_LastExitHandler())


def _excludes_other_programs(hold: caller_holds.OwnHold) -> bool:
    """Whether the hold is of an object that other programs can use too, because it is not private."""
    return isinstance(hold.record, Record) and hold.record._outlives_proxies


def _note_fork_in_child() -> None:
    """Tells each ancestor that has forked under a hold the pid of this new process."""
    _inherited_forks.extend(_own_forks)
    _own_forks.clear()
    for forks in _inherited_forks:
        forks.announce_child()


def _check_at_exit() -> None:
    """Ends the process with status 1 if it has forked under a lock, and its child now runs on without that lock."""
    if hasattr(sys, "last_value"):  # an exception has ended the program
        return
    while _own_forks:
        forks = _own_forks.pop()
        forks.drop_ended_holds()
        if forks.holds and forks.has_living_child():
            _flush_files()
            write_line(
                f"this process has forked while it held {forks.holds[0].label}, and now exits. Its child keeps running"
                " but does not hold it, so another process may get it: acquire after the fork, in the child"
            )
            os._exit(1)  # an exit handler has no other way to change the status


def _flush_files() -> None:
    """Writes what the program's files have buffered, as the interpreter would have done at its end."""
    classes = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    files = [each for each in gc.get_objects() if issubclass(type(each), classes)]
    for file in (*files, sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):  # it may be closed or broken
            file.flush()


def install() -> None:
    """Registers the hooks for the check at exit, for this process and its children."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_note_holds_before_fork, after_in_child=_note_fork_in_child)
