# SPDX-License-Identifier: Apache-2.0
"""The code for a shared queue that threads and coroutines have in common: making calls, and putting items.

An operation that takes several calls is written once, as a coroutine function whose first argument is a `QueueCaller`.
For a thread, the caller's methods block and the coroutine never suspends, so `run_blocking` executes it without an
event loop. An asyncio task awaits the same coroutine with an `AsyncQueueCaller`, whose methods do suspend. `gets.py`,
`inspection.py` and `jobs.py` are written in the same way.

A *body* is an encoded item. A body that is too large for one call is sent ahead in parts, and a short *item reference*
is put in its place. The group stores those parts until the put succeeds, the client gives them up, or the session ends.
So each path that fails after an upload has to give the parts up, unless the item may have been put after all:
`_clean_up_put` explains that case.
"""

import math
import operator
from contextlib import suppress
from itertools import starmap
from queue import Full
from typing import Any, Final, NamedTuple, Self
lazy from collections.abc import Callable, Coroutine, Sequence

from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.proxy import Proxy
from dthreading._client.naming.diagnostics import TOP_LEVEL
from dthreading._client.process import deadlines
from dthreading._client.queues.roles import SendAhead
from dthreading._client.queues.unnamed import state_of
from dthreading._client.session.calls import (
    ANY_SESSION,
    CALL,
    GIVE_BACK,
    NO_SESSION,
    OFFER,
    PUT,
    PUT_NOWAIT,
    Answer,
    CallPolicy,
    Request,
)
from dthreading._client.transport import runtime
from dthreading._client.transport.call_log import CallLog
from dthreading._client.transport.life_cycle import explained
from dthreading._system.os_calls import monotonic, urandom
from dthreading.errors import (
    DeadlineExceeded,
    DThreadingError,
    GroupUnreachable,
    LimitExceeded,
    OutcomeUnknown,
    ShutDown,
    from_wire,
)
from dthreading.wire.codec import pack
from dthreading.wire.kinds.queue_items import (
    BATCH_BYTES_MAX,
    BATCH_ITEMS_MAX,
    LABELLED_BATCH_MAX,
    PUT_LABELLED,
    PUT_MANY_LABELLED,
    RANDOM_BYTES,
    WireLabel,
    count_fitting,
    is_item_ref,
    item_ref_of,
    joined,
)
from dthreading.wire.kinds.queue_rules import QueueOptions
from dthreading.wire.limits import ITEM_BYTES_MAX, PART_BYTES
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import encode_item, numbered
lazy from dthreading._client.handles.origins import Origin
lazy from dthreading._client.holds.grants import UndoLog
lazy from dthreading.wire.values import Priority, Serializer

# --- timeouts, proxies and callers

TIMEOUT_MIN_S: Final = 1e-6
"""The timeout of a call that begins when the time is up. Unlike 0, it still makes an outage end a put in Full."""

_PROBE: Final = CALL._replace(gives_back=True)
"""The policy of the call that finds out whether a large item was put. Unlike GIVE_BACK, it always gets its answer."""


class Timer:
    """The timeout of an operation that takes several calls. The time counts from the first call.

    Args:
        seconds: 0 not to wait, None to wait for ever.

    """

    __slots__ = ("_seconds", "_until", "waits")

    def __init__(self, seconds: float | None) -> None:
        self.waits = seconds != 0
        """Whether the operation may wait at all."""
        self._seconds = seconds or None  # a call that does not wait needs no timeout
        self._until: float | None = None
        """The deadline, once `next_timeout` has started the timer."""

    @classmethod
    def of(cls, block: bool, timeout: float | None) -> Timer:
        """Returns the timer for the standard library's two arguments. Raises ValueError for a negative timeout."""
        if not block:
            return cls(0)
        if timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        return cls(timeout_in_seconds(timeout))

    def next_timeout(self, minimum_s: float = TIMEOUT_MIN_S) -> float | None:
        """Starts the timer unless it is running, and returns the timeout for the next call, or None for no timeout."""
        if self._seconds is None:
            return None
        if self._until is None:
            self._until = monotonic() + self._seconds
            return max(minimum_s, self._seconds)
        return max(minimum_s, self._until - monotonic())

    @property
    def is_endless(self) -> bool:
        """Whether the caller waits without a timeout."""
        return self.waits and self._seconds is None

    @property
    def is_over(self) -> bool:
        """Whether the caller may not wait any longer."""
        if not self.waits:
            return True
        return self._until is not None and monotonic() >= self._until


class QueueProxy(Proxy):
    """The base class of `SharedQueue` and `SharedSimpleQueue`. The functions of this module work with either."""

    probe = ("qsize", ())
    options: tuple[str, ...] = ("serializer",)
    serializer: Serializer | None = None
    fetches_jobs = False
    """Whether `current_job` has blocked an event loop. Later blocks then fetch their job before their body runs."""
    cached_state: tuple[object, object, object] = None, None, None
    """The result of `unnamed.state_of`, as (service, target, state). It is valid only for that service and target."""
    open_blocks: Any = None
    """The record of the queue's open `task()` blocks, once `tasks.py` has looked it up."""

    def pickled_group(self) -> Origin:
        """Returns the group for a pickle. Pickling also shows that the queue is meant to be shared (see `roles.py`)."""
        origin = super().pickled_group()
        if (roles := state_of(self).roles) is not None and roles.add_sharing():
            with suppress(DThreadingError):  # the next put or get declares it again
                run_blocking(roles.declare, QueueCaller(self), Timer(0))
        return origin

    def find_record(self) -> None:
        """Prepares the call log, a faster path to the embedded group that only some queues have (see `call_log.py`)."""
        self.open_blocks = None  # it was that of a former target
        if self.kind in {"Queue", "SimpleQueue"} and self.target.lifetime != Lifetime.NAMED:
            self.call_log = vars(self).setdefault("call_log", CallLog())  # two threads may get here at once

    def priority(self, item: Any) -> Priority | None:  # noqa: ARG002 - used by a PriorityQueue
        return None

    def encode(self, item: object) -> tuple[bytes, Priority | None]:
        """Returns the item's bytes, and its priority if this is a PriorityQueue."""
        try:
            body = encode_item(item, self.serializer)
        except TypeError as error:
            self.add_advice(error)
            raise
        return body, self.priority(item)

    def add_advice(self, error: TypeError) -> None:
        """Adds advice to the error for an item that cannot be pickled, if the program has not asked for sharing."""
        options = QueueOptions(*self.target.arguments)
        if self.named.attribute and self.serializer is None and not (options.redeliver or options.max_deliveries):
            why = f"The queue is in the group because {TOP_LEVEL.cause}. {TOP_LEVEL.advice}"
            error.args = (f"{str(error).rstrip('.')}. {why}",)

    def note_taken(self, session: int, n: int, log: UndoLog) -> None:
        """Records `n` items for this thread's `task_done`, and in `log`. A SimpleQueue has nothing to record."""

    def forget_taken(self, session: int, n: int) -> None:
        """Undoes `note_taken`, after an interrupted get."""

    def size_for_repr(self) -> int | None:
        size: int | None = self.peek("qsize")
        return size


class QueueCaller:
    """Makes the calls of one queue operation, by blocking the thread. Subclasses await the calls instead.

    Args:
        queue: the proxy of a Queue or a SimpleQueue.
        token: identifies the caller in the group. The default is the thread's.

    """

    __slots__ = ("queue", "token")

    def __init__(self, queue: QueueProxy, token: int | None = None) -> None:
        self.queue = queue
        self.token = token or runtime.thread_token()

    async def call(
        self,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        seconds: float | None = None,
        within: int = ANY_SESSION,
    ) -> Answer:
        """Calls an operation with a timeout of `seconds`, in the session `within`."""
        return self.queue.call(operation, arguments, policy, seconds, within=within)

    async def change(
        self, operation: str, arguments: tuple[object, ...], policy: CallPolicy, seconds: float | None = None
    ) -> Answer:
        """Makes a call whose change cannot be undone. An asyncio task that is cancelled waits for the outcome."""
        return await self.call(operation, arguments, policy, seconds)

    @property
    def send_ahead(self) -> SendAhead | None:
        """The function by which a task sends a call without awaiting it. It is None for a caller that blocks."""
        return None

    def note_answer(self, answer: Answer) -> bool:  # noqa: ARG002 - used for several queues
        """Returns whether this answer to a get has items. `SeveralQueues` also notes which queue has given them."""
        return True

    def give_back(self, operation: str, arguments: tuple[object, ...], session: int) -> None:
        """Makes a call that cleans up, in that session. An asyncio task does not wait for the answer."""
        self.queue.call(operation, arguments, GIVE_BACK, within=session)

    def give_up(self, item_ref: bytes, session: int = ANY_SESSION) -> None:
        """Drops the parts of an item that was not put, or puts the item back if a getter of the session has it."""
        with suppress(DThreadingError):  # if this fails, the group cleans up when the session ends
            self.give_back("give_up", (item_ref,), session)

    def give_up_if_accepted(self, item_ref: bytes, probe: Request) -> None:
        """Makes the call `probe` after all earlier calls and undos. If the call succeeds, gives the item up."""
        client = runtime.client(probe.target.group)
        with suppress(DThreadingError, ShutDown):
            client.call_ordered(probe, client.answer_s())
            self.give_up(item_ref)

    def note_taken(self, session: int, n: int, log: UndoLog) -> None:
        """Records `n` items for the caller's `task_done`. `log` gets the same entry, so that a get can undo it."""
        self.queue.note_taken(session, n, log)

    def forget_taken(self, session: int, n: int) -> None:
        """Undoes `note_taken`, because an interrupted get is putting its items back."""
        self.queue.forget_taken(session, n)


def run_blocking[*Ts, T](steps: Callable[[*Ts], Coroutine[object, None, T]], *arguments: *Ts) -> T:
    """Runs `steps(*arguments)`, a coroutine that never suspends, and returns its result."""
    try:
        # No signal handler runs between starmap() and this body. After a plain call, an interrupt could leave the
        # coroutine unstarted, which causes a warning.
        for coroutine in starmap(steps, (arguments,)):
            coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking call has suspended")


def try_resolve(queue: QueueProxy, timer: Timer) -> bool:
    """Resolves the proxy, which means finding its group and its full name. Returns whether that has succeeded.

    It returns False only if the proxy was unpickled, its group is down, and the caller may wait for the group.
    """
    if timer.waits:
        return queue.try_resolve()
    queue.resolve()
    return True


def resolve(queue: QueueProxy, timer: Timer, expired: type[Exception] | None = None) -> None:
    """Resolves the proxy for a thread's operation. If its time runs out, raises `expired` or GroupUnreachable."""
    if not try_resolve(queue, timer):
        queue.resolve_within(timer.next_timeout(), may_time_out=expired is not None)
        if expired is not None and not queue.is_resolved:
            raise expired


def delayed(operation: str, arguments: tuple[object, ...], delay_us: int) -> tuple[str, tuple[object, ...]]:
    """Turns a put's operation and arguments into those of its delayed variant, unless `delay_us` is 0."""
    if delay_us:
        return (f"{operation}_later", (*arguments, delay_us))
    return (operation, arguments)


# --- putting one item


async def declare_put(caller: QueueCaller, bodies: Sequence[bytes], timer: Timer, *, is_plain: bool) -> None:
    """Tells the group that this process puts into an unnamed queue, unless the group knows (see `roles.py`).

    A put is plain unless it has an id, a lane or a delay.
    """
    if (roles := state_of(caller.queue).roles) is not None and roles.add_put(bodies, is_plain=is_plain):
        await roles.declare(caller, timer)


async def put(
    caller: QueueCaller,
    body: bytes,
    priority: Priority | None,
    timer: Timer,
    delay_us: int = 0,
    label: WireLabel | None = None,
    policy: CallPolicy | None = None,
) -> Answer:
    """Puts an encoded item, whatever its size. With a `label`, the answer is false if the item was a duplicate.

    `policy` replaces PUT or PUT_NOWAIT. OFFER is for a task's `put`, which a cancellation takes back.
    """
    policy = policy or (PUT if timer.waits else PUT_NOWAIT)
    await declare_put(caller, (body,), timer, is_plain=not delay_us and label is None)
    item = body
    if len(body) > ITEM_BYTES_MAX:
        item = await _send_parts(caller, body, timer)
    try:
        if label is not None:
            labelled = (timer.waits, item, priority, caller.token, delay_us, label)
            return await caller.change(PUT_LABELLED, labelled, policy, timer.next_timeout())
        if policy is OFFER:
            operation, arguments = delayed("offer", (item, priority, caller.token), delay_us)
        else:
            operation, arguments = delayed("put", (timer.waits, item, priority, caller.token), delay_us)
        return await caller.call(operation, arguments, policy, timer.next_timeout())
    except BaseException as error:
        _clean_up_put(caller, item, len(body), error)
        raise


def put_blocking(
    queue: QueueProxy, item: object, seconds: float | None, delay_us: int = 0, nowait: CallPolicy = PUT_NOWAIT
) -> None:
    """Puts a thread's item that has no id or lane. `nowait` is the policy to use if `seconds` is 0.

    Most puts are a single call. They bypass the coroutine `put`, which would add a tenth to their cost.
    """
    body, priority = queue.encode(item)
    waits = seconds != 0
    policy = PUT if waits else nowait
    roles, originals = state_of(queue)
    # An unnamed queue remembers the object, so that a get in this process can return that very object.
    original = None
    if originals is not None and (original := originals.make(item, body)) is not None:
        body = numbered(body, original.number)
        originals.begin_put((original,))
    try:
        if delay_us or len(body) > ITEM_BYTES_MAX or (roles is not None and roles.add_put((body,), is_plain=True)):
            run_blocking(put, QueueCaller(queue), body, priority, Timer(seconds), delay_us, None, policy)
        else:
            queue.call("put", (waits, body, priority, runtime.thread_token()), policy, seconds or None)
    except BaseException:
        if originals is not None and original is not None:
            originals.end_put({0: original}, stored=0, item_id=b"")
        raise
    if original is not None:
        original.is_stored = True


# --- large items


def send(queue: QueueProxy, body: bytes, within: int = ANY_SESSION) -> bytes:
    """Returns the bytes to put, as `_send_parts` does, for a thread that does not wait through an outage."""
    if len(body) <= ITEM_BYTES_MAX:
        return body
    return run_blocking(_send_parts, QueueCaller(queue), body, Timer(0), within)


async def _send_parts(caller: QueueCaller, body: bytes, timer: Timer, within: int = ANY_SESSION) -> bytes:
    """Returns the bytes to put: the item itself or, after sending its parts, their item reference.

    The group drops the parts when their session ends. A put that may wait then starts again in the next session.
    If `within` names a session, the parts are sent only in that one, and `timer` must not wait.
    """
    if len(body) <= ITEM_BYTES_MAX:
        return body
    if not caller.queue.is_resolved:  # a task that waits has resolved it already
        resolve(caller.queue, timer, Full)
    while True:
        client = runtime.client(caller.queue.target.group)
        policy = PUT if timer.waits else CALL
        item_ref = item_ref_of(urandom(RANDOM_BYTES))
        session = NO_SESSION  # until the first part is stored
        try:
            for index, start in enumerate(range(0, len(body), PART_BYTES)):
                part = (item_ref, index, body[start : start + PART_BYTES])
                # The timeout limits the wait for room, not the upload, so each part gets at least `patience`.
                seconds = timer.next_timeout(client.settings.patience)
                _, session = await caller.call("add_part", part, policy, seconds, within)
        except BaseException as error:
            if isinstance(error, OutcomeUnknown) and deadlines.has_passed():  # parts alone put nothing
                caller.give_up(item_ref, session)
                raise GroupUnreachable(f"{caller.queue.target}: the deadline passed during the upload") from None
            if isinstance(error, OutcomeUnknown) and timer.waits:
                continue  # the session has ended
            is_first_part_refused = session == NO_SESSION and isinstance(error, Full)
            if not is_first_part_refused:  # the group may have stored parts
                caller.give_up(item_ref, session)
            raise
        if not timer.waits or client.holds_are_valid(session):  # otherwise the parts have ended with their session
            return item_ref


def _clean_up_put(caller: QueueCaller, item: bytes, size: int, error: BaseException) -> None:
    """Drops the parts of a large item of `size` bytes whose put has raised `error`, unless it was put all the same.

    If it was put, a getter in this process may have it already, and `give_up` would take it from that getter. So unless
    the group has refused the put, this first adds an empty part, which succeeds only if the item was not put. If that
    fails for another reason, the parts stay until the session ends.
    """
    if not is_item_ref(item):
        return
    if isinstance(error, Full | ShutDown | LimitExceeded | DeadlineExceeded):
        caller.give_up(item)
    else:
        empty_part = (item, math.ceil(size / PART_BYTES), b"")
        caller.give_up_if_accepted(item, Request(caller.queue.target, "add_part", empty_part, _PROBE))


# --- batches: `put_many` and `task_done(n)`

PRIORITY_WEIGHT: Final = 16
"""One byte of a priority counts as this many bytes of a batch.

Replicas only copy an item's bytes, but they check each element of a priority, and an element may be a single byte.
"""

PRIORITIES_MAX: Final = 256
"""The most items with priorities in one command.

Replicas store a long PriorityQueue in packed blocks. At worst each new item makes them unpack or split a block, which
takes two milliseconds, and the whole command must take less than an election timeout.
"""


def as_item_count(number: int, name: str, minimum: int) -> int:
    """Returns the argument `name` as an int. Raises if it is no integer, or is below `minimum`."""
    count = operator.index(number)
    if count < minimum:
        raise ValueError(f"{name!r} must be at least {minimum}, not {count}")
    return count


class EncodedItems(NamedTuple):
    """The bytes of several items and, for a PriorityQueue, their priorities."""

    bodies: list[bytes]
    priorities: list[Priority | None] | None = None


class Progress:
    """Counts the items that a `put_many` has put. An error that leaves the `with` statement gets the count as `put`."""

    put = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception):
            vars(error)["put"] = self.put  # bypasses `__setattr__`, which the exception's class may forbid


async def put_many(
    caller: QueueCaller,
    encoded: EncodedItems,
    timer: Timer,
    progress: Progress,
    delay_us: int = 0,
    label: WireLabel | None = None,
) -> None:
    """Puts the encoded items from `progress.put` on, in order, in as few commands as their sizes allow."""
    bodies, priorities = encoded
    if bodies:
        await declare_put(caller, bodies, timer, is_plain=not delay_us and label is None)
    weights = list(map(len, bodies))  # what each item counts against `BATCH_BYTES_MAX`
    max_items = BATCH_ITEMS_MAX if label is None else LABELLED_BATCH_MAX
    if priorities:
        weights = [size + PRIORITY_WEIGHT * len(pack(key)) for size, key in zip(weights, priorities, strict=True)]
        max_items = PRIORITIES_MAX
    while progress.put < len(bodies):
        first = progress.put
        end = first + count_fitting(weights[first : first + max_items], BATCH_BYTES_MAX)
        if end == first + 1:  # a single item, which may have to be sent in parts
            priority = priorities[first] if priorities else None
            await put(caller, bodies[first], priority, timer, delay_us, label)
            progress.put += 1
            continue
        keys = tuple(priorities[first:end]) if priorities else None
        batch = (timer.waits, *joined(bodies[first:end]))
        if label is None:
            operation, arguments = delayed("put_many", (*batch, keys, caller.token), delay_us)
        else:
            operation, arguments = PUT_MANY_LABELLED, (*batch, caller.token, delay_us, label)
        policy = PUT if timer.waits else PUT_NOWAIT
        answer = await caller.call(operation, arguments, policy, timer.next_timeout())
        # A batch may be put in part, so the group returns its error beside the count instead of raising it.
        count, error_code = answer.value
        progress.put += count
        if error_code == "type":
            raise from_wire(error_code, "a priority cannot be compared with those in the queue")
        if error_code == "full" and timer.waits and deadlines.has_passed():
            raise DeadlineExceeded(f"put_many of {caller.queue.target} was still waiting at the deadline")
        if error_code:
            raise explained(from_wire(error_code, ""), caller.queue.target, "put_many")


async def tasks_done(caller: QueueCaller, taken_in: int, n: int) -> None:
    """Ends `n` tasks, and waits for the answer. `taken_in` is the session that took the items, or 0 if unknown."""
    if n:
        await caller.call(*done_request(caller.token, taken_in, n), GIVE_BACK)


def done_request(token: int, taken_in: int, n: int) -> tuple[str, tuple[int, ...]]:
    """Returns the operation that marks `n` tasks as done, and its arguments. `taken_in` is as for `tasks_done`."""
    if n > 1:
        return "tasks_done", (token, taken_in, n)
    if taken_in:
        return "task_done", (token, taken_in)
    return "task_done", (token,)
