# SPDX-License-Identifier: Apache-2.0
"""What the group has to know about this process: which it is, since when it runs, and whether children outlive it.

A forked child has its parent's private objects, and the group does not know the child until it makes a call. So a
process that forks makes a pipe, whose write end all its descendants inherit. Whoever closes that end last, at its exit,
tells the group that the objects are no longer needed. It first looks in /proc for a daemon, which may have closed the
pipe with all its other descriptors.
"""

import contextlib
import functools
import os
from typing import Final

from dthreading._system.os_calls import Pipe, boottime
from dthreading._system.processes import Process, find, has_fork_without, own_program
from dthreading._system.start_directory import BEGAN_S
from dthreading.wire.notes import Note

__all__ = ["before_exit", "before_fork", "note", "parent", "token"]

ENDED_MAX: Final = 16
"""The most processes that one note reports as ended, so that it stays below the limit on names."""

_tokens: Final[dict[int, str]] = {}
"""This process's, by its pid: other fork hooks may make calls before ours has run."""
_pipes: Final[dict[str, Pipe | None]] = {}
"""Those of this process and its ancestors, by token. None: there was no descriptor for one."""
_makers: Final[dict[str, Process | None]] = {}
"""The process that has made each pipe. None: the system does not show it."""
_ended: Final[list[str]] = []
_program: Final = functools.cache(own_program)


def token() -> str:
    """The token of this process."""
    return _tokens.get(os.getpid()) or _tokens.setdefault(os.getpid(), os.urandom(12).hex())


def parent() -> str:
    """The token of the nearest ancestor that has forked with private objects, if any."""
    return next((process for process in reversed(list(_pipes)) if process != token()), "")


def note() -> Note:
    """The note about this process, as of now."""
    age_ms = max(0, int((boottime() - BEGAN_S) * 1000))
    return Note(token(), _program(), age_ms, token() in _pipes, " ".join(_ended[-ENDED_MAX:]))


def before_fork() -> bool:
    """Notes that a child inherits private objects. Returns whether it is the first."""
    if token() in _pipes:
        return False
    _makers[token()] = find(os.getpid())
    _pipes[token()] = None
    with contextlib.suppress(OSError):
        _pipes[token()] = Pipe()
    return True


def before_exit() -> None:
    """Finds the processes of which this one is the last descendant, or whose children have all exited."""
    for process, pipe in list(_pipes.items()):
        if pipe is not None and pipe.close_writing() and not _has_daemon(_makers[process], pipe):
            del _pipes[process]
            pipe.close()
            _ended.append(process)


def _has_daemon(maker: Process | None, pipe: Pipe) -> bool:
    try:
        return maker is not None and has_fork_without(maker, pipe.fileno())
    except OSError:  # /proc cannot be listed, so there may be one
        return True


def _after_fork_in_child() -> None:
    _ended.clear()
    for pid in _tokens.keys() - {os.getpid()}:  # a later descendant may get the pid of an ancestor
        del _tokens[pid]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
