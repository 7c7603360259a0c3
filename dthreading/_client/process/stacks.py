# SPDX-License-Identifier: Apache-2.0
"""The current stack frames of this process's threads and tasks, for `dthreading why`, deadlock reports and warnings.

Threads and tasks are identified by their tokens (see `thread_ids`). A *place* is a frame as text, "file:line".
"""

import gc
import itertools
import os
import sys
from types import AsyncGeneratorType
from typing import Final
lazy from asyncio import Task
lazy from collections.abc import Iterable, Iterator
lazy from types import FrameType

from dthreading._client.process.thread_ids import block_owners, ident_of, task_of
from dthreading._system.modules.module_names import readable
from dthreading._system.modules.project_root import PACKAGE_FOLDER
from dthreading.wire.admin.deadlocks import shorten_stack
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from dthreading.wire.messages import StackReply, StackRequest

__all__ = ["coroutines_of", "frames_in", "frames_of", "is_entering", "is_ours", "locate", "places"]

PLACES_MAX: Final = 8
"""The most frames that are reported for one thread, innermost first."""

_OURS: Final = PACKAGE_FOLDER + os.sep
"""The path prefix of this package's files. Their frames are of no use to the user, and are left out of reports."""

_STARTING: Final = frozenset({"Thread.run", "Thread._bootstrap_inner", "Thread._bootstrap"})
"""The functions with which `threading` starts every thread. Their frames are left out too."""


def locate(request: StackRequest) -> StackReply:
    """Answers where the requested threads are: files and lines only, none of the program's data."""
    current_frames = sys._current_frames()  # noqa: SLF001 - there is no other way to see other threads
    owners = [block_owners.get(token, token) for token in request.threads]
    return StackReply(request.number, tuple([_stack_of(token, current_frames) for token in owners]))


def _stack_of(token: int, current_frames: dict[int, FrameType]) -> tuple[str, ...]:
    """The places of a thread or task. There are none only if it has ended.

    A task that runs only this package's code, such as an executor's worker, is shown by its outermost frame.
    """
    frames = list(frames_of(token, current_frames))
    if frames and all(map(is_ours, frames)):
        return (_place_of(frames[-1]),)
    return places(frames)


def coroutines_of(task: Task[object]) -> Iterator[object]:
    """The task's chain of coroutines and asynchronous generators, outermost first.

    The last item may be another object that has no frame, such as the iterator of the future that the task awaits.
    """
    awaited: object = task.get_coro()
    while awaited is not None:
        # The result of a generator's `__anext__` has no public type, and no attribute that leads to the generator.
        if type(awaited).__name__ == "async_generator_asend":
            awaited = next((part for part in gc.get_referents(awaited) if type(part) is AsyncGeneratorType), None)
        yield awaited
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)


def frames_in(task: Task[object]) -> list[FrameType]:
    """The frames of the task's coroutines, innermost first."""
    frames = []
    for coroutine in coroutines_of(task):
        frame = getattr(coroutine, "cr_frame", None) or getattr(coroutine, "ag_frame", None)
        if frame is not None:
            frames.append(frame)
    frames.reverse()
    return frames


def frames_of(token: int, current_frames: dict[int, FrameType]) -> Iterator[FrameType]:
    """The frames of the thread or task with that token, innermost first.

    `current_frames` is the result of `sys._current_frames()`: each thread's current frame, by its ident.
    """
    if (task := task_of(token)) is not None:
        yield from frames_in(task)
    ident = ident_of(token)
    if ident is None:
        return
    frame = current_frames.get(ident)
    while frame is not None:
        yield frame
        frame = frame.f_back


def places(frames: Iterable[FrameType]) -> tuple[str, ...]:
    """The places of up to `PLACES_MAX` frames outside this package. `frames` and the result are innermost first."""
    foreign = enumerate(itertools.filterfalse(is_ours, frames))
    # The innermost frame is shown even if it only starts the thread.
    shown = (frame for depth, frame in foreign if depth == 0 or frame.f_code.co_qualname not in _STARTING)
    return shorten_stack(map(_place_of, shown), PLACES_MAX)


def _place_of(frame: FrameType) -> str:
    file = readable(frame.f_code.co_filename)[-PLACE_CHARACTERS_MAX:]
    return f"{file}:{frame.f_lineno}"


def is_entering(frames: Iterable[FrameType]) -> bool:
    """Whether the frames, innermost first, are entering a `with` statement on one of this package's objects."""
    return any(frame.f_code.co_name in {"__enter__", "__aenter__"} for frame in itertools.takewhile(is_ours, frames))


def is_ours(frame: FrameType) -> bool:
    """Whether the frame is of this package, or of the asyncio classes that it extends."""
    return frame.f_code.co_filename.startswith(_OURS) or frame.f_globals.get("__name__") == "asyncio.locks"
