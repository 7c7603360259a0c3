# SPDX-License-Identifier: Apache-2.0
"""Makes a busy queue's plain calls by appending them to a file, instead of sending them to the embedded replica.

The file is the queue's *shared call log*, and `wire/call_log.py` explains it. In short, each client appends a *record*
for its call, and replays the file up to that record to learn the result. A record that could not take effect, such as a
get that another process has beaten to the last item, does not *count*.

`CallLog.attempt` alone decides whether a call is made in the file. If it declines, nothing has happened, and the caller
makes the ordinary call. So a reader who follows the ordinary path can skip this module.

A process now has two ways to the queue, and the file is the faster one. Suppose that a thread sends `task_done()`
without waiting for the answer, and then calls `join()`. If the join were answered from the file, it would overtake the
`task_done`. So no call is made in the file while an earlier one that must come first is in flight: see
`_would_overtake`.

A call that waits in the group closes the file, and a quick worker finds its queue empty all the time. So a call that
would have to wait first tries again for about two milliseconds.
"""

# ruff: noqa: SLF001 - it looks into the session, so that the ordinary path need not know this module

import _thread
import os
import sys
import weakref
from functools import partial
from typing import Any, Final
lazy import asyncio
lazy from collections.abc import Awaitable, Callable

from dthreading._client.discovery import embedded
from dthreading._client.process import pending_writes
from dthreading._client.process.deadlines import current_limit
from dthreading._client.session.calls import CHANGES, GIVE_BACK, Answer
from dthreading._client.transport import runtime
from dthreading._system.descriptors import Descriptor
from dthreading._system.embedded_folder import EmbeddedFolder
from dthreading._system.os_calls import getpid, monotonic, os_access, os_open, os_pread, os_write, sleep
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import from_wire
from dthreading.wire.call_log import (
    DONE,
    GET,
    HEAD,
    MARK,
    OPERATIONS,
    PUT,
    RECORD_ITEM_BYTES_MAX,
    Replay,
    file_name,
    member_key,
)
from dthreading.wire.kinds.queue_items import is_item_ref
lazy from dthreading._client.session.calls import CallPolicy, Request, Target
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading.wire.call_log import Read

type _Receiver = Callable[[Answer], object] | None

WOULD_WAIT: Final = Answer(None, 0)
"""Returned in the place of an answer if the call cannot complete yet, as when a get finds the queue empty."""

RETRY_S: Final = 0.002
"""How long a call tries again before it waits in the group."""

PAUSES_S: Final = (0.00002, 0.00005, 0.0001, 0.0001, *[0.0002] * 8)
"""The sleeps between a thread's attempts during `RETRY_S`. Together they cost about as much CPU time as one round trip.
"""

TASK_PAUSES_S: Final = (0, 0, 0, 0.001, 0.001)
"""The sleeps between a task's attempts. An event loop cannot sleep for less than a millisecond."""

RETRY_TIMEOUT_S_MIN: Final = 0.01
"""A call with a shorter timeout does not try again."""

GIVE_WAY_EVERY_S: Final = 0.005
"""A call in the file never suspends its task or green thread, so the others are given a turn this often."""

LOCK_S: Final = 0.05
"""How long a call waits for another thread that uses the file, and may be held up by a signal handler."""

OPEN_MAX: Final = 16
"""The most files that a process keeps open, since the program may need its descriptors."""

CALLS_SEARCHED_MAX: Final = 256
"""With more calls under way, a process does not use files: it would have to look at each of them for every record."""

_AWAITED_OPERATIONS: Final = OPERATIONS - {"task_done"}
"""The operations that are tried in the file for a caller that waits for the answer.

A `task_done` for which a caller waits may be one too many, which only the group knows. Others go through `finish`.
"""
_TOKEN_BYTES: Final = 8
_answer: Final = partial(tuple.__new__, Answer)

_open_logs: Final[dict[CallLog, None]] = {}
"""An ordered set of the `CallLog` objects that have opened a file, the oldest first."""


class CallLogWriter:
    """Makes one member's calls in one file, through the functions `read` and `write`. One thread uses it at a time.

    Raises:
        ValueError: the file is damaged, or has no member with that `member_key`.

    """

    def __init__(self, read: Read, write: Callable[[bytes], object], key: tuple[int, bytes, int]) -> None:
        self._read = read
        self._write = write
        self.replay = Replay(read)
        self._number = self.replay.start.members.index(key)
        self._session = key[0]

    def call(self, operation: str, arguments: tuple[Any, ...], receiver: _Receiver) -> Answer | None:
        """Returns the answer, or `WOULD_WAIT`, or None if only the group can answer. The replay must be up to date."""
        replay = self.replay
        start = replay.start
        if operation == "get":
            if replay.size and replay.taken < replay.gets_max and (answer := self._append(GET, b"", receiver)):
                return answer
            must_wait = not replay.size
        elif operation == "task_done":
            thread = arguments[0]
            return self._append(
                DONE, thread.to_bytes(_TOKEN_BYTES) if thread in start.unacknowledged else b"", receiver
            )
        elif operation in {"put", "offer"}:
            item = arguments[1 if operation == "put" else 0]
            if len(item) > RECORD_ITEM_BYTES_MAX or is_item_ref(item):
                return None
            if replay.size < replay.size_max and (answer := self._append(PUT, item, receiver)):
                return answer
            must_wait = 0 < start.maxsize <= replay.size
        else:
            return self._answer_without_record(operation)
        # If calls wait in the group, they may be about to change the size.
        return WOULD_WAIT if must_wait and not (replay.is_closed or start.has_getters or start.has_putters) else None

    def _answer_without_record(self, operation: str) -> Answer | None:
        """Answers a call that needs no record."""
        replay, start = self.replay, self.replay.start
        if start.has_putters or (start.has_getters and replay.size):
            return None
        if operation == "qsize":
            return Answer(replay.size, self._session)
        if operation == "state":
            return Answer((replay.size, start.maxsize, replay.unfinished, False), self._session)
        if start.has_joiners:
            return None
        return WOULD_WAIT if replay.unfinished else Answer(True, self._session)

    def _append(self, kind: int, body: bytes, receiver: _Receiver) -> Answer | None:
        """Appends a record, and returns its answer if the record counts. Otherwise it returns None.

        A record cannot be undone. So if an interrupt comes after the write, the file is replayed once more to find the
        outcome, and `receiver` gets the answer anyway, perhaps for the second time.
        """
        head = HEAD.pack(kind, self._number, len(body), MARK)
        replay = self.replay
        before = replay.position
        try:
            try:
                self._write(head + body + head)
            except OSError as error:
                if error.errno is None:  # it is from a signal handler, as a TimeoutError may be
                    raise
            outcome = replay.catch_up(self._number)
            if outcome is None:  # the file is closed, or this record or an earlier one is torn
                replay.is_closed = True
            if outcome is None or outcome is False:
                return None
            answer = _answer((outcome, self._session))
            if receiver is not None:
                receiver(answer)
            return answer  # inside the `try`, so that an interrupt here still reaches the receiver
        except BaseException:
            replay.is_closed = True  # the record may be torn, or be taken for this member's next one
            if receiver is not None:
                fresh = Replay(self._read)
                fresh.catch_up(end=before)
                if (outcome := fresh.catch_up(self._number)) not in {None, False}:
                    receiver(Answer(outcome, self._session))
            raise


def _time_left(timeout: float | None, began: float) -> float | None:
    """Subtracts the time of the retries. The result is never 0, which would mean a call that does not wait."""
    return None if timeout is None else max(timeout - (monotonic() - began), PAUSES_S[0])


def _would_overtake(session: ClientSession, target: Target, operation: str) -> bool:
    """Returns whether a record could take effect before an earlier call of the process that must come first.

    Such a call is an undo, a call whose caller has gone on, or a task's call: those reach the group in their order.
    """
    if len(session._slots_in_use) > CALLS_SEARCHED_MAX:
        return True
    for call_slot in list(session._slots_in_use):
        if call_slot.undo is not None:
            return True
        if (call := call_slot.pending) is None:
            continue
        is_alike = call.target is target and call.operation == operation
        if call.caller_goes_on:
            if not (is_alike and operation == "task_done"):  # the order of two of those does not matter
                return True
        elif call.is_from_coroutine and operation != "task_done":
            # A change that waits at another object, as for room in the next queue of a pipeline, may never end.
            is_change = call.policy.on_lost is CHANGES and (call.target is target or not call.policy.parks)
            if is_alike or is_change:
                return True
    return False


class CallLog:
    """Lets one proxy make its calls in the current file of its queue, whenever there is one."""

    def __init__(self) -> None:
        self._client: Any = None
        self._target: Target | None = None
        self._path = ""
        """The path that the queue's file has whenever it exists. It is empty if the client cannot use such files."""
        self._locks: dict[int, Any] = {}
        """By process id, the lock for all other attributes. In a forked child, the parent's may be held for ever."""
        self._member: CallLogWriter | None = None
        self._close_file: Callable[[], object] = tuple
        """Closes the member's file, at most once. It also runs as a finalizer if the member is dropped.

        A busy queue gets many files, and Python ignores a KeyboardInterrupt in a finalizer. So a call that finds the
        file ended closes it itself.
        """
        self._session: Any = None
        self._joined_slot = 0
        """The `Start.slot` of the last file. A file is joined only once, since it may end with this member's torn
        record.
        """
        self._give_way_at = 0.0
        self._wait_queues: weakref.WeakKeyDictionary[object, dict[str, asyncio.Lock]] = weakref.WeakKeyDictionary()
        """By event loop and operation, the tasks that try again. They keep their order, as in asyncio's queues."""
        self._tasks_waiting = 0
        self._puts_waiting = 0
        """How many of those tasks are putting."""

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        timeout: float | None,
        within: int,
    ) -> tuple[Answer | None, float | None]:
        """Tries a thread's call. Returns its answer or None, and the timeout that is left for the ordinary call."""
        if within or operation not in _AWAITED_OPERATIONS:  # only the group can check a fenced change
            return None, timeout
        if self._member is not None and (now := monotonic()) >= self._give_way_at:
            self._give_way_at = now + GIVE_WAY_EVERY_S
            sleep(0)
        answer = self.attempt(target, operation, arguments, policy, policy.receiver)
        if answer is WOULD_WAIT and (timeout is None or timeout >= RETRY_TIMEOUT_S_MIN):
            began = monotonic()
            for pause_s in PAUSES_S:
                sleep(pause_s)
                answer = self.attempt(target, operation, arguments, policy, policy.receiver)
                if answer is not WOULD_WAIT:
                    break
            timeout = _time_left(timeout, began)
        return None if answer is WOULD_WAIT else answer, timeout

    async def call_in_task(
        self, request: Request, seconds: float | None, give_way: Callable[[], Awaitable[None]] | None
    ) -> tuple[Answer | None, float | None]:
        """Tries a task's call, like `call`. Without an answer, the task must begin the ordinary call without
        suspending.

        `give_way` lets other tasks run, and defers a cancellation. It is None if the caller cannot suspend.
        """
        target, operation, arguments, policy, _, within = request
        if give_way is None:
            return self.call(target, operation, arguments, policy, seconds, within)
        if within or operation not in _AWAITED_OPERATIONS:
            return None, seconds
        began = monotonic()
        is_put = policy.on_lost is CHANGES
        gives_way = self._member is not None and began >= self._give_way_at
        if gives_way:
            self._give_way_at = began + GIVE_WAY_EVERY_S
            if not is_put:
                await asyncio.sleep(0)
        answer: Answer | None = WOULD_WAIT
        if not (self._puts_waiting if is_put else self._tasks_waiting):
            answer = self.attempt(target, operation, arguments, policy, policy.receiver)
            if answer is WOULD_WAIT and is_put and not self._is_full():
                # It waits only for the answers to earlier calls. If it suspended for those, a later sentinel or
                # `shutdown` could overtake a put that has room. So it blocks its loop, for 2 ms at most.
                answer, seconds = self.call(target, operation, arguments, policy, seconds, within)
        if answer is WOULD_WAIT:
            answer = await self._retry_in_turn(request, began + RETRY_S)
            seconds = _time_left(seconds, began)
        if gives_way and answer is not None and is_put:
            await give_way()  # only afterwards, since another task's later call must not overtake a put
        return answer, seconds

    def _is_full(self) -> bool:
        """Returns whether the queue was full at the latest attempt."""
        member = self._member
        return member is not None and 0 < member.replay.start.maxsize <= member.replay.size

    async def _retry_in_turn(self, request: Request, until: float) -> Answer | None:
        """Repeats a call until it is answered or the time `until` has come, behind other tasks with that operation."""
        target, operation, arguments, policy, _, _ = request
        wait_queues = self._wait_queues.setdefault(asyncio.get_running_loop(), {})
        is_put = policy.on_lost is CHANGES
        self._tasks_waiting += 1
        self._puts_waiting += is_put
        try:
            async with wait_queues.get(operation) or wait_queues.setdefault(operation, asyncio.Lock()):
                answer = self.attempt(target, operation, arguments, policy, policy.receiver)
                for pause_s in TASK_PAUSES_S:
                    if answer is not WOULD_WAIT or (pause_s and monotonic() > until):
                        break
                    await asyncio.sleep(pause_s)
                    answer = self.attempt(target, operation, arguments, policy, policy.receiver)
        finally:
            self._tasks_waiting -= 1
            self._puts_waiting -= is_put
            if not self._tasks_waiting:
                self._wait_queues.clear()  # a lock refers to its loop, which would never be collected
        return None if answer is WOULD_WAIT else answer

    def finish(self, target: Target, part: Any, settle: _Receiver) -> bool:
        """Tries a `task_done` in the file, and returns whether it was made there.

        If so, `settle` has been called. It is also called if an interrupt comes after the record has counted.
        """
        if part.amount != 1 or part.is_beyond_record:
            return False
        if pending_writes.sources:
            pending_writes.write(target.group)
        return self.attempt(target, "task_done", (part.token,), GIVE_BACK, settle, part.session) is not None

    def attempt(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        receiver: _Receiver,
        within: int = 0,
    ) -> Answer | None:
        """Returns the answer, or None if the group has to be called. A call that may wait can also get `WOULD_WAIT`."""
        client = runtime.client(target.group)
        is_begun = client is self._client and target is self._target
        # Most queues are not busy. They pay only for one look at the folder, which takes no lock and raises nothing.
        if is_begun and self._member is None and not (self._path and os_access(self._path, os.F_OK)):
            return None
        if current_limit() is not None:
            return None
        lock = self._locks.get(getpid()) or self._locks.setdefault(getpid(), _thread.RLock())
        if lock._is_owned():  # a signal handler or finalizer is calling
            return None
        for is_acquired in map(lock.acquire, (True,), (LOCK_S,)):  # noqa: B912 - no interrupt can come before `try`
            if not is_acquired:
                return None
            try:
                if client is not self._client or target is not self._target:
                    self._begin(client, target)
                member = self._current_member(target)
                if member is None or (within and within != self._session.id):
                    return None
                if client.service.is_behind() or _would_overtake(self._session, target, operation):
                    client.service.wake()  # it reads the answers to the earlier calls
                    return WOULD_WAIT if policy.parks else None
                answer = member.call(operation, arguments, receiver)
                if answer is WOULD_WAIT and not policy.parks:
                    raise from_wire("empty" if operation == "get" else "full", "")
                return answer
            finally:
                lock.release()
        return None

    def _begin(self, client: Any, target: Target) -> None:
        """Starts afresh: at the first call, in a forked child, and when a test has given the proxy a new target."""
        self._member, self._joined_slot, self._path = None, 0, ""
        if IS_LINUX and client.settings.embedded and not runtime.is_in_process():
            folder = EmbeddedFolder(embedded.directory()).call_logs
            self._path = f"{folder}/{file_name(target.namespace, target.name)}"
        self._client, self._target = client, target

    def _current_member(self, target: Target) -> CallLogWriter | None:
        """Returns the member of the open file, with its replay up to date, or None."""
        if (member := self._member) is not None:
            try:
                member.replay.catch_up()
            except OSError as error:  # the program has closed the descriptor
                if error.errno is None:
                    raise
            else:
                if not (member.replay.is_closed or self._session.over):
                    return member
        self._member = None  # an interrupt in `_join` leaves it so
        self._close_file()
        self._member = self._join(target)
        return self._member

    def _join(self, target: Target) -> CallLogWriter | None:
        """Opens the queue's current file. Returns None if there is none, or if this proxy may not use it."""
        session = self._client.service.session if self._path else None
        if session is None or session.over or sys.is_finalizing():
            return None
        if (handle := session.attachment_ids.get(target)) is None:  # only once, since the service thread may drop it
            return None
        file = None
        try:
            file = Descriptor(os_open(self._path, os.O_RDWR | os.O_APPEND))
            key = member_key(session.id, session.opening.nonce, handle)
            member = CallLogWriter(partial(os_pread, file.number), partial(os_write, file.number), key)
            if member.replay.start.slot == self._joined_slot:
                return None
            self._close_file = finalizer = weakref.finalize(member, file.close)
            finalizer.atexit, file = False, None  # exit handlers and daemon threads may still use the queue
        except (OSError, ValueError) as error:  # there is no file, or this handle is no member
            if isinstance(error, OSError) and error.errno is None:
                raise
            return None
        finally:
            if file is not None:
                file.close()
        self._session, self._joined_slot = session, member.replay.start.slot
        _open_logs.pop(self, None)
        _open_logs[self] = None
        for oldest in list(_open_logs)[:-OPEN_MAX]:
            _open_logs.pop(oldest, None)
            oldest._member = None  # a thread that is using the file keeps it open
        member.replay.catch_up()
        if member.replay.is_closed:
            self._close_file()
            return None
        return member
