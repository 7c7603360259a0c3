# SPDX-License-Identifier: Apache-2.0
"""Tells whether an object was inherited through a fork, and whether a fork is in progress.

A child does not inherit its parent's holds, but may run the code that releases them: a fork hook, or the end of a
`with` block. Such a release must not free what the parent still uses, so locks and semaphores ask this module.
"""

import os
import sys
from types import CodeType, FrameType
from typing import Final
lazy from multiprocessing.process import BaseProcess

from dthreading._system import unpatched
from dthreading._system.os_calls import getpid

PARENT_SESSION: Final = 2**63 - 1
"""An id that no session has. A forked child names it when it releases permits that its parent took.

The group then refuses the release, unless the semaphore is a counter, whose permits belong to nobody.
"""

_forks: Final = [getpid()]
"""The ids of the process that imported this module and of its forked descendants, down to this one."""


def generation() -> int:
    """Returns a number that grows by one in each forked child."""
    return len(_forks)


def is_inherited(object_generation: int) -> bool:
    """Whether an object that was made in that `generation` was inherited through a fork.

    The pid is compared too, because other fork hooks, such as those of `logging`, may ask before ours has run.
    """
    return object_generation != generation() or getpid() != _forks[-1]


_forking: Final = unpatched.local()
"""Each thread's attribute `call` here is the `_place` at which that thread last called `fork`."""


def _note_fork() -> None:
    """Records this thread's call of `fork`. That is a C function, so the frame above this hook is that of its caller.

    A flag would not do: a hook of ours would have to clear it, and hooks that were registered later run after that.
    """
    frame = sys._getframe().f_back  # noqa: SLF001 - the only way to see who calls
    if frame is not None:  # None if no Python code has called `fork`
        _forking.call = _place(frame)


def _place(frame: FrameType) -> tuple[int, CodeType, int]:
    """Identifies a call in progress, without keeping its frame alive."""
    return id(frame), frame.f_code, frame.f_lasti  # the id alone may be reused by a later frame


def is_in_fork() -> bool:
    """Whether this thread runs a fork hook: its call of `fork` has not returned yet."""
    frame = sys._getframe().f_back  # noqa: SLF001 - the only way to see who calls
    call = getattr(_forking, "call", None)
    while frame is not None and _place(frame) != call:
        frame = frame.f_back
    return frame is not None


def parent_process() -> BaseProcess | None:
    """The parent process according to `multiprocessing`. It changes when a child of that package starts work."""
    process = sys.modules.get("multiprocessing.process")
    if process is None:
        return None
    parent: BaseProcess | None = process.parent_process()
    return parent


_parents_at_fork: Final[list[object]] = []
"""`parent_process()` at each fork between the process that imported this module and this one."""


def may_return_to_parents_code() -> bool:
    """Whether this forked child may reach the end of its parent's blocks. One of `multiprocessing` never does."""
    return parent_process() is _parents_at_fork[-1]


def _note_child() -> None:
    _forks.append(getpid())
    _parents_at_fork.append(parent_process())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_note_fork, after_in_child=_note_child)
