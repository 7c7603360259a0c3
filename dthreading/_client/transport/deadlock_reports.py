# SPDX-License-Identifier: Apache-2.0
"""Does the client's part in deadlock detection: it tells the group what this process's threads are waiting for.

Only the group knows who holds each lock, and only a process knows where its threads are blocked. So a replica sends a
`Probe` to ask what certain holders of locks are waiting for, and `answer` replies. If the replica then finds a cycle,
it sends `Deadlocked`, and `report` warns or raises. All this runs in the service thread, and adds no cost to a call.

A `thread` here is the token of a thread or of an asyncio task (see `process.threads`). A *taker* is a thread that has
taken permits of a semaphore or tasks of a queue.

An answer examines every timer of an event loop, so it can take longer than the replica waits between two probes. The
same thread has to renew the lease, so `ProbeBudget` limits the time that it spends on probes.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator
from functools import cache, partial
from types import FrameType
from typing import Final, NamedTuple, Protocol

from dthreading._client.process import stacks, threads
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import JOIN, PendingCall, SessionKey
from dthreading._client.session.core import ClientSession
from dthreading._client.settings import config
from dthreading._client.transport import long_waits
from dthreading._system.os_calls import NEVER
from dthreading.errors import Deadlock
from dthreading.wire.admin.deadlocks import with_name
from dthreading.wire.codec import encode, frame
from dthreading.wire.limits import PROBED_MAX
from dthreading.wire.messages import Deadlocked, Probe, Wait, Waits
lazy from dthreading._client.process.task_waits import endless_calls, timed_future_ids

# The service thread uses the lazy names only for a task, so `event_loops` has loaded their modules by then.


type _CountTaken = Callable[[str, str, SessionKey], dict[int, int]]
"""Maps (namespace, name, session) to the number of that object's permits or tasks that each thread has taken."""

type _TimedFutures = Callable[[object], set[int]]
"""Maps an event loop to the ids of the futures that its timers may cancel."""

taken_counters: Final[list[_CountTaken]] = []
"""The functions that count what each thread has taken. `holds.records` appends one, since it cannot be imported here.
"""


class _HoldRecord(Protocol):
    """A record of the threads that hold a Lock or a semaphore. `holds.records` documents its members."""

    kind: str
    group: str

    def fences(self, thread: int, session: int) -> bool: ...
    def takers(self, session: int) -> dict[int, int]: ...


class _BlockedCall(NamedTuple):
    """A call without a timeout, and the stack of the thread or task that waits for it."""

    call: PendingCall
    frames: list[FrameType]
    is_own_call: bool
    """False for a call that blocks a task only because it blocks the task's whole event loop."""


class _Taker(NamedTuple):
    """A thread that has taken `amount` permits or tasks of the probed object with that number."""

    object_number: int
    thread: int
    amount: int


def answer(probe: Probe, session: ClientSession, check_time: Callable[[], None] = lambda: None) -> Waits:
    """Reports which of the probed threads and tasks are blocked, and on which calls.

    If `check_time` raises TimeoutError, the answer has only the waits that were found until then.
    """
    threads = list(probe.threads)
    threads += [taker.thread for taker in _probed_takers(probe, session)]
    current_frames = sys._current_frames() if long_waits.endless_waits else {}  # noqa: SLF001 - a documented function
    timed_futures = cache(partial(timed_futures_of, check_time))  # a loop may have very many timers
    waits: list[Wait] = []
    with contextlib.suppress(TimeoutError):
        for thread in dict.fromkeys(threads):  # without duplicates, in order
            check_time()
            waits += _waits(thread, session, _blocked_calls(thread, session.key, current_frames, timed_futures))
    if not waits:
        return Waits(session.id, (), ())
    del waits[PROBED_MAX:]
    waiting = {wait.thread for wait in waits}
    # Read again: a thread may have released its permits just before it began to wait.
    taken = [(number, thread, count) for number, thread, count in _probed_takers(probe, session) if thread in waiting]
    return Waits(session.id, tuple(waits), tuple(taken[:PROBED_MAX]))


def timed_futures_of(check_time: Callable[[], None], loop: object) -> set[int]:
    """Calls `task_waits.timed_future_ids`. The wrapper delays that import, which only a program with an event loop
    needs.
    """
    return timed_future_ids(loop, check_time)


def _probed_takers(probe: Probe, session: ClientSession) -> Iterator[_Taker]:
    """Yields the takers of each probed object."""
    for number, namespace, name in probe.objects:
        for count_taken in taken_counters:
            for thread, count in count_taken(namespace, name, session.key).items():
                yield _Taker(number, thread, count)


def _blocked_calls(
    thread: int, session: SessionKey, current_frames: dict[int, FrameType], timed_futures: _TimedFutures
) -> list[_BlockedCall]:
    """Returns the calls on which a thread or task waits without a timeout.

    A thread of a pool is left out if it waits or holds on behalf of others, since its wait proves no deadlock.
    """
    task = threads.task_of(thread)
    calls = []
    key = thread if task is None else task.get_loop()  # a call that blocks the loop blocks all its tasks
    if (blocked := long_waits.endless_waits.get(key)) is not None:
        call, caller = blocked
        frames = list(stacks.frames_of(caller, current_frames))
        if not stacks.is_delegated_call(frames) and not _holds_for_others(thread, frames, session):
            calls.append(_BlockedCall(call, frames, is_own_call=task is None))
    if task is not None:
        for awaited, stack in endless_calls(task, timed_futures):
            calls.append(_BlockedCall(awaited, stack, is_own_call=True))
    return calls


def _waits(thread: int, session: ClientSession, calls: list[_BlockedCall]) -> Iterator[Wait]:
    """Yields a `Wait` for each of the calls that is still pending in this session."""
    for call, frames, is_own_call in calls:
        if call.session is not session or call.call_slot is None:
            continue
        if call.completed or call.abandoned:
            continue
        raises = config.current().on_deadlock == "raise" and _may_raise(call, frames)
        # Outside a `with` statement a Lock may serve as a signal: its holder acquires it again, and expects another
        # thread to release it.
        may_signal = is_own_call and not stacks.is_entering(frames)
        places = with_name(stacks.places(frames), threads.name_of(thread))
        yield Wait(thread, call.call_slot.index, call.number, may_signal, raises, places)


def _holds_for_others(thread: int, frames: list[FrameType], session: SessionKey) -> bool:
    """Whether a pool's thread still holds something that an earlier job acquired. Another thread may release it."""
    return any(_is_held_by(record, thread, session) for record in stacks.left_behind(thread, frames))


def _is_held_by(record: _HoldRecord, thread: int, session: SessionKey) -> bool:
    """Returns whether the thread holds the Lock, or any permit of the semaphore.

    Neither method serves both kinds: a Lock has no takers, and a semaphore's `fences` sees only the calling thread.
    """
    if record.group != session.group:
        return False
    if record.kind == "Lock":
        return record.fences(thread, session.id)
    return thread in record.takers(session.id)


def _may_raise(call: PendingCall, frames: list[FrameType]) -> bool:
    """Returns whether the call may be ended with `Deadlock`.

    A Condition, ours or `threading`'s, must succeed in reacquiring its lock, since the enclosing `with` releases it.
    """
    may_fail = call.policy.is_acquire or call.policy == JOIN
    return may_fail and all(frame.f_code.co_name != "_acquire_restore" for frame in frames)


def report(message: Deadlocked, session: ClientSession) -> None:
    """Warns of a deadlock once, however many replicas report it, and fails the calls that are to raise."""
    calls = []
    for slot_index, number in message.calls:
        call = session.find_waiting_call(slot_index, number)
        if call is None:
            return  # already resolved
        calls.append(call)
    if not all(call.is_deadlocked for call in calls):
        logger.warning("deadlock: %s", message.text)
    for call, call_id in zip(calls, message.calls, strict=True):
        call.is_deadlocked = True
        if call_id in message.raising:
            session.fail(call, Deadlock(message.text))


# --- Limiting the time for probes

ANSWER_S_MAX: Final = 1.0
"""The most time for one answer, during which the thread reads no replies. It is enough for over 50,000 timers."""

LEASE_SHARE_MAX: Final = 0.15
"""The largest part of a lease that one answer may take, so that it does not put the session in jeopardy."""

REUSE_FACTOR: Final = 9
"""An answer is reused for this many times as long as it took, so that probes get at most a tenth of the time."""

REUSE_S_MAX: Final = 15.0
"""The longest reuse. An answer takes any time if the process is suspended during it."""


class ProbeBudget:
    """Answers the probes of one client, within a limit on their time that depends on the lease `lease_s`."""

    def __init__(self, lease_s: float) -> None:
        self._answer_s_max = min(ANSWER_S_MAX, LEASE_SHARE_MAX * lease_s)
        self._frame = b""
        """The latest answer."""
        self._session = 0
        """The id of the session that the latest answer describes."""
        self._reuse_until = -NEVER
        self._has_warned = False

    def answer(self, probe: Probe, session: ClientSession, clock: Callable[[], float]) -> bytes:
        """Returns the frame of a new answer, or of the latest one if the budget is used up.

        Without that repetition, the answers of two slow processes would expire in turn, and a deadlock between them
        would never be found. The replica ignores the waits that have ended meanwhile.
        """
        began = clock()
        if began < self._reuse_until and session.id == self._session:
            return self._frame

        def check_time() -> None:
            if clock() - began > self._answer_s_max:
                self._warn_once()
                raise TimeoutError

        self._frame = frame(encode(answer(probe, session, check_time)))
        self._session = session.id
        ended = clock()
        self._reuse_until = ended + min(REUSE_FACTOR * (ended - began), REUSE_S_MAX)
        return self._frame

    def _warn_once(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the waits and timers of this process could not all be examined within %.2g s, "
                "so a cycle among them may not be reported",
                self._answer_s_max,
            )
