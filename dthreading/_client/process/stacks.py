# SPDX-License-Identifier: Apache-2.0
"""Inspects the stacks of this process's threads and tasks, for error messages, warnings and deadlock reports.

It answers three questions: where a thread or task is now, as for `dthreading why`; whether a pool's thread has a lock
that one of its earlier jobs acquired; and which public method the program has called.

Threads and tasks are identified by their tokens (see `threads`). A *place* is a frame as text, "file:line".
"""

# ruff: noqa: SLF001 - there is no other way to see who calls

import gc
import itertools
import os
import sys
import weakref
from collections.abc import Iterable, Iterator
from types import AsyncGeneratorType, CodeType, FrameType
from typing import Any, Final, NamedTuple, Protocol
lazy from asyncio import Task

from dthreading._client.process.threads import block_owners, ident_of, task_of, thread_token
from dthreading._system import unpatched
from dthreading._system.modules.module_names import readable
from dthreading._system.modules.project_root import PACKAGE_FOLDER
from dthreading.wire.admin.deadlocks import shorten_stack
from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.kinds.primitives import DELETE
from dthreading.wire.kinds.queue_rules import GET_FIRST
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from dthreading.wire.messages import StackReply, StackRequest
lazy from dthreading._client.session.calls import PendingCall, Target

# --- where threads and tasks are

PLACES_MAX: Final = 8
"""The most frames that are reported for one thread, innermost first."""

_OURS: Final = PACKAGE_FOLDER + os.sep
"""The path prefix of this package's files. Their frames are of no use to the user, and are left out of reports."""

_STARTING: Final = frozenset({"Thread.run", "Thread._bootstrap_inner", "Thread._bootstrap"})
"""The functions with which `threading` starts every thread. Their frames are left out too."""


def locate(request: StackRequest) -> StackReply:
    """Answers where the requested threads are: files and lines only, none of the program's data."""
    current_frames = sys._current_frames()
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


# --- the holds that an earlier job has left behind in a pool's thread, for deadlock detection
#
# `to_thread(lock.acquire)` and a web framework's `with lock: yield` acquire in one job and release in another, in any
# thread. Meanwhile the thread runs other jobs, and whatever those wait for does not delay the release.
#
# So a pool's thread notes the frame and the instruction at which it acquires. The hold belongs to the running job only
# if that frame is still on the stack, at another instruction. Threads outside pools note nothing.

_POOLS: Final = frozenset({
    "anyio._backends._asyncio", "concurrent.futures.thread", "multiprocessing.pool", "trio._threads",
})  # fmt: skip
"""The modules whose code calls a pool's jobs."""

_WRAPPERS: Final = frozenset({"__enter__", "enter_context"})
"""The functions that acquire for their caller's `with` statement."""

_OWNED_KINDS: Final = frozenset({"RLock", "ReadWriteLock"})
"""The kinds that only the acquiring thread can release."""


class _Record(Protocol):
    """The record of a lock or semaphore: a `holds.records.Record`, which is in a higher layer."""

    kind: str


class _Place(NamedTuple):
    """A frame and its instruction. It does not refer to the frame, which would keep the job's variables alive."""

    frame_id: int
    code: CodeType
    instruction: int


class _ThreadPlaces(unpatched.local):
    def __init__(self) -> None:
        self.places = _by_thread[thread_token()] = weakref.WeakKeyDictionary[_Record, _Place]()
        """Where this thread last acquired each lock or semaphore."""


_by_thread: Final = weakref.WeakValueDictionary[int, weakref.WeakKeyDictionary[_Record, _Place]]()
"""The `places` of each live thread, by its token, for the thread that reports deadlocks."""
_own: Final = _ThreadPlaces()


def _runs_jobs(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") in _POOLS


def is_pool_thread() -> bool:
    """Whether a pool has called the running code."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and not _runs_jobs(frame):
        frame = frame.f_back
    return frame is not None


def note_grant(record: _Record, skip: int = 0) -> bool:
    """Notes where the calling thread, which belongs to a pool, has acquired a lock or semaphore.

    Args:
        record: the object's record.
        skip: how many frames, from the caller's outwards, are known to belong to this package.

    Returns:
        False if nothing was noted, because only the acquiring thread can release an object of this kind.

    """
    if record.kind in _OWNED_KINDS:
        return False
    # Find the frame that holds the object: the first that does not merely acquire it for its caller.
    frame = sys._getframe(1 + skip)
    while (caller := frame.f_back) is not None:
        if not _is_wrapper(frame, caller):
            break
        frame = caller
    place = id(frame), frame.f_code, frame.f_lasti
    _own.places[record] = tuple.__new__(_Place, place)  # faster than `_Place(...)`, for the sake of kept locks
    return True


def _is_wrapper(frame: FrameType, caller: FrameType) -> bool:
    """Whether the frame acquires for its caller: it is ours, enters a context manager, or is the generator of one."""
    if is_ours(frame):
        # `locked` wraps a function that is decorated with a lock, and is itself the holder while that runs.
        return frame.f_code.co_name != "locked"
    return frame.f_code.co_name in _WRAPPERS or caller.f_code.co_name == "__enter__"


def left_behind(thread: int, frames: Iterable[FrameType]) -> Iterator[Any]:
    """The records of the objects that the thread last acquired in a function that is not among these frames."""
    if (places := _by_thread.get(thread)) is None:
        return
    instruction_of = {(id(frame), frame.f_code): frame.f_lasti for frame in frames}
    for reference in places.keyrefs():
        record = reference()
        if record is None:
            continue
        place = places.get(record)
        if place is None:
            continue
        instruction = instruction_of.get((place.frame_id, place.code))
        # A frame that is still at the acquiring instruction is not the holder. It is either the pool's loop, which now
        # calls another job, or a new frame of the same function that has reused the id.
        if instruction is None or instruction == place.instruction:
            yield record


def is_delegated_call(frames: Iterable[FrameType]) -> bool:
    """Whether a pool's thread makes this single call on behalf of another, as in `to_thread(queue.join)`."""
    caller = next((frame for frame in frames if not is_ours(frame)), None)
    return caller is not None and _runs_jobs(caller)


# --- which method the program has called

_BLOCK_METHODS: Final = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__"})


def describe(operation: str, target: Target) -> str:
    """Returns a text for an error's message, such as "clear of Dict 'sold'".

    The name of the operation on the wire may differ from that of the method, and methods call each other. So the
    outermost public method is looked up on the stack. That is done only after a failure, and costs successful calls
    nothing. If no method is running, as in the service thread, the text names the operation.
    """
    if operation == TRANSACT:
        return f"the transaction on {target}"
    if operation == GET_FIRST:
        return f"task_from with {target}"
    if operation == DELETE:
        return f"the deletion of {target}"
    method = ""
    # Walk outwards from the caller to the program's first frame. Each public method replaces the one found before.
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and str(frame.f_globals.get("__name__")).startswith("dthreading."):
        name = frame.f_code.co_name
        if name in _BLOCK_METHODS:
            method = method or "the with statement"  # a method that it calls, such as `acquire`, is more precise
        # A lock's handle has no frame for `release`.
        elif name == "release" or (_is_public(name) and hasattr(type(frame.f_locals.get("self")), "_dthreading_kind")):
            method = name
        frame = frame.f_back
    return f"{method or operation} of {target}"


def describe_call(call: PendingCall) -> str:
    """As `describe`, for the operation and the target of `call`."""
    if call.target.kind == "Object" and call.arguments:  # a user's class: the first argument is the method's name
        return describe(call.arguments[0], call.target)
    return describe(call.operation, call.target)


def _is_public(method: str) -> bool:
    """Whether programs call a method of this name. Special methods such as `__setitem__` count."""
    return not method.startswith("_") or method.endswith("__")
