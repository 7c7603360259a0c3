# SPDX-License-Identifier: Apache-2.0
"""Tells, for deadlock detection, whether a pool's thread has a hold that an earlier job has left behind.

`to_thread(lock.acquire)` and a web framework's `with lock: yield` acquire in one job and release in another, in any
thread. Meanwhile the thread runs other jobs, and whatever those wait for does not delay the release.

So a pool's thread notes the frame and the instruction at which it acquires. The hold belongs to the running job only if
that frame is still on the stack, at another instruction. Threads outside pools note nothing.
"""

# ruff: noqa: SLF001 - there is no other way to see who calls

import sys
import weakref
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, Protocol

from dthreading._client.process.stacks import is_ours
from dthreading._client.process.thread_ids import thread_token
from dthreading._system import unpatched

__all__ = ["is_delegated_call", "is_pool_thread", "left_behind", "note_grant"]

_POOLS: Final = frozenset({
    "anyio._backends._asyncio", "concurrent.futures.thread", "multiprocessing.pool", "trio._threads",
})  # fmt: skip
"""The modules whose code calls a pool's jobs."""

_WRAPPERS: Final = frozenset({"__enter__", "enter_context"})
"""The functions that acquire for their caller's `with` statement."""

_OWNED_KINDS: Final = frozenset({"RLock", "ReadWriteLock"})
"""The kinds that only the acquiring thread can release."""


class _Record(Protocol):
    """The record of a lock or semaphore: a `process_records.Record`, which is in a higher layer."""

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
