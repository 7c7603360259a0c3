# SPDX-License-Identifier: Apache-2.0
"""The methods of asyncio's locks and queues once they are shared. They override those in `classes`.

Each object wraps the proxy that a thread would use, which has its name and lifetime and is what gets pickled. Only the
calls differ: they go through `connection.event_loops`.

A grant belongs to the task that calls `acquire` or `get`, even if another task runs the coroutine, as under `wait_for`.
So these two are plain functions that return a coroutine.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import types
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn

from dthreading import queue
from dthreading._client.calls import event_loops, runtime
from dthreading._client.kinds import KINDS
from dthreading._client.primitives import queue_items
from dthreading._client.primitives.read_write_lock import without_last
from dthreading._client.primitives.signals import CHANGE_IN_TURN
from dthreading._client.process.logger import logger
from dthreading._client.proxies.permits_and_tasks import PARENTS
from dthreading._client.proxies.process_records import record_of
from dthreading._client.session import calls
from dthreading._client.session.calls import Question
from dthreading.asyncio.task_holds import Grant, Grants, new_ticket, task_token
from dthreading.errors import LockLost
from dthreading.wire.values import encode_item
from dthreading.wire.vouchers import is_voucher

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from dthreading._client.calls.event_loops import SentCall
    from dthreading._client.naming.names import Name
    from dthreading._client.process.thread_ids import Ticket
    from dthreading._client.session.calls import Answer, CallPolicy, Target

__all__ = ["become", "proxy_for"]

_ERRORS: Final[dict[type[Exception], type[Exception]]] = {
    queue.Empty: asyncio.QueueEmpty,
    queue.Full: asyncio.QueueFull,
    queue.ShutDown: getattr(asyncio, "QueueShutDown", queue.ShutDown),
    threading.BrokenBarrierError: asyncio.BrokenBarrierError,
}
"""asyncio's counterparts of the exceptions of `threading` and `queue`."""

_NOT_PICKLED: Final = frozenset({
    *vars(asyncio.Lock()), *vars(asyncio.BoundedSemaphore()), *vars(asyncio.Barrier(1)), *vars(asyncio.Queue()),
    "_loop", "_proxy", "_proxy_conditions", "_proxy_loop", "_proxy_arguments", "_proxy_grants",
})  # fmt: skip
"""The attributes that belong to this process. The others are a Condition's lock, and what a subclass has added."""


@contextlib.contextmanager
def _as_asyncio() -> Iterator[None]:
    try:
        yield
    except tuple(_ERRORS) as error:
        raise _ERRORS[type(error)] from None


class Shared:
    """The base of all shared objects."""

    _proxy: Any
    _proxy_grants: tuple[Target, Grants] | None = None
    _proxy_public: ClassVar[type[Any]]
    """The class that the user instantiated."""
    _proxy_moved_error: ClassVar[type[Exception]]

    @property
    def name(self) -> str:
        """The name under which the group knows it."""
        return str(self._proxy.name)

    @property
    def _shared_target(self) -> Target:
        if not self._proxy._proxy_settled:
            self._proxy._proxy_settle()
        target: Target = self._proxy._proxy_target
        return target

    @property
    def _proxy_granted(self) -> Grants:
        target, known = self._shared_target, self._proxy_grants
        if known is None or known[0] is not target:  # the pytest plugin gives a proxy a new object between tests
            known = self._proxy_grants = target, record_of(Grants, target)
        return known[1]

    def _proxy_question(self, operation: str, policy: CallPolicy, *arguments: Any) -> Question:
        return Question(self._shared_target, operation, arguments, policy)

    def _proxy_read(self, operation: str) -> Any:
        return event_loops.ask_now(self._proxy_question(operation, calls.READ)).value

    def _proxy_change(self, operation: str, *arguments: Any) -> SentCall:
        return event_loops.say(self._proxy_question(operation, calls.CHANGE, *arguments), self)

    def _get_loop(self) -> NoReturn:
        """Called by asyncio's own code just before it waits: a call that began before the move must go to the group."""
        raise self._proxy_moved_error

    def __repr__(self) -> str:
        cls = type(self)
        return f"<{cls.__module__}.{cls.__qualname__} object {self._proxy._proxy_place()}>"  # without a round trip

    __str__ = __repr__

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        own = {name: value for name, value in vars(self).items() if name not in _NOT_PICKLED}
        return _revive, (self._proxy_public, self._proxy), own or None


async def _ask_with_fallback(
    question: Question, fallback: Question, unheard: Callable[[Answer], object] | None = None
) -> Answer:
    """Asks `question`; or `fallback`, if the group is below machine version 3 and lacks that operation."""
    with _as_asyncio():
        try:
            return await event_loops.ask(question, unheard)
        except TypeError as error:
            if question.operation not in str(error):
                raise
        return await event_loops.ask(fallback, unheard)


class AsyncWithBlock(Shared):
    """The exit of `async with`. An error of the release never hides an error of the body."""

    if TYPE_CHECKING:

        def release(self) -> SentCall | None: ...  # a subclass's may return None

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if (released := self.release()) is not None:
                await event_loops.wait_at_exit(released, kind)
        except Exception:
            if kind is None:
                raise
            if kind is not GeneratorExit:
                logger.warning("%r was not released properly after an error in its body", self, exc_info=True)


class Lock(AsyncWithBlock):
    """A Condition's own lock is an RLock in the group, as for threads. It never recurses: each hold has its token."""

    def acquire(self) -> Coroutine[Any, Any, bool]:
        return self._proxy_acquire(task_token(), new_ticket())

    async def _proxy_acquire(self, task: int, ticket: Ticket) -> bool:
        value, session = await event_loops.ask(self._proxy_question("acquire", calls.ACQUIRE, True, ticket.token))
        self._proxy_granted.note(Grant(task, ticket, session, value if type(value) is int else value[0]))
        return True

    def release(self) -> SentCall:
        grants = self._proxy_granted
        hold = grants.latest(task_token())
        if hold is None:
            raise RuntimeError("Lock is not acquired.")
        grants.forget(hold)
        self._proxy._check_valid(hold)
        return self._proxy_release(hold)

    def _proxy_release(self, hold: Grant) -> SentCall:
        target = self._shared_target
        arguments = (hold.fence,) if target.kind == "Lock" else (hold.fence, hold.token)
        return event_loops.say(Question(target, "release", arguments, calls.RELEASE, (), hold.session), self)

    def locked(self) -> bool:
        return bool(self._proxy_read("locked"))

    @property
    def fence(self) -> int | None:
        hold = self._proxy_granted.latest(task_token())
        if hold is None:
            return None
        self._proxy._check_valid(hold)
        return hold.fence


class Side(AsyncWithBlock):
    """The `reader` or the `writer` of a ReadWriteLock. It belongs to the task that has acquired it."""

    def __init__(self, lock: ReadWriteLock, *, writes: bool) -> None:
        self._lock, self._proxy, self._writes = lock, lock._proxy, writes

    async def __aenter__(self) -> None:
        await self.acquire()

    def acquire(self) -> Coroutine[Any, Any, bool]:
        """Acquire this side. Raises RuntimeError if it is the writer and the task holds only the reader."""
        return self._proxy_acquire(task_token())

    async def _proxy_acquire(self, task: int) -> bool:
        question = self._proxy._begin_acquire(task, self._writes, waits=True)
        try:
            return question is None or bool(
                self._proxy._note_answer(task, self._writes, await event_loops.ask(question))
            )
        except TypeError as error:
            self._proxy._explain_refusal(error)
            raise

    def release(self) -> SentCall:
        """Release one level of recursion. Returns at once, and can be awaited."""
        task = task_token()
        level, rest = without_last(self._proxy._levels_of(task), self._writes)
        self._proxy._proxy_holds.note(task, rest)
        self._proxy._check_valid(level)
        question = Question(self._shared_target, "release", (level.fence,), calls.RELEASE, (), level.session)
        return event_loops.SentCall(question, None) if level in rest else event_loops.say(question, self)

    def locked(self) -> bool:
        """Whether anybody holds this side, in any process."""
        return bool(self._proxy_read("state")[self._writes])

    @property
    def fence(self) -> int | None:
        """The fencing token of this task's hold, as for threads."""
        fence: int | None = self._proxy._fence_of(task_token(), self._writes)
        return fence

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        return getattr, (self._lock, "writer" if self._writes else "reader")


class ReadWriteLock(Shared):
    """Its proxy treats each task as a thread."""

    @property
    def reader(self) -> Side:
        return Side(self, writes=False)

    @property
    def writer(self) -> Side:
        return Side(self, writes=True)


class Condition(AsyncWithBlock):
    """`wait` is one call, as for threads."""

    _lock: Lock

    def acquire(self) -> Coroutine[Any, Any, bool]:
        return self._lock.acquire()

    def release(self) -> SentCall:
        return self._lock.release()

    def locked(self) -> bool:
        return self._lock.locked()

    async def wait(self) -> bool:
        hold = self._require_held("cannot wait on un-acquired lock")
        grants, lock = self._lock._proxy_granted, self._lock._shared_target
        arguments = (lock, hold.token, hold.fence)
        question = Question(self._shared_target, "wait", arguments, calls.WAIT_CONDITION, (lock,), hold.session)
        async_call = event_loops.AsyncCall(question, functools.partial(self._proxy_abandoned, hold))
        grants.forget(hold)
        try:
            grants.note(hold._replace(fence=(await async_call.answer()).value[1]))
        except asyncio.CancelledError:
            with contextlib.suppress(Exception):  # the hold is lost, which its release will report
                if (answer := await async_call.verdict()) is not None:
                    hold = self._after_cancel(hold, answer)
            grants.note(hold)
            raise
        except Exception:
            grants.note(hold)  # the wait never began; or the hold is lost, which must stay on record
            raise
        except GeneratorExit:
            # The coroutine is being destroyed. The release that follows must not end another task's hold.
            grants.note(Grant(task_token(), hold.ticket, session=0))
            raise
        finally:
            async_call.leave()
        return True

    def _after_cancel(self, hold: Grant, answer: Answer) -> Grant:
        """The hold that a cancelled wait has reacquired. If it was notified, the next waiter is notified instead."""
        notified, fence = answer.value
        hold = hold._replace(fence=fence)
        if notified:
            self._notify_under(hold, 1)
        return hold

    def _proxy_abandoned(self, hold: Grant, answer: Answer) -> None:
        """Releases the lock for a waiter whose event loop has closed."""
        self._lock._proxy_release(self._after_cancel(hold, answer))

    def notify(self, n: int = 1) -> SentCall:
        return self._notify_under(self._require_held("cannot notify on un-acquired lock"), max(0, n))

    def notify_all(self) -> SentCall:
        return self._notify_under(self._require_held("cannot notify on un-acquired lock"), -1)

    def _notify_under(self, hold: Grant, n: int) -> SentCall:
        lock = self._lock._shared_target
        arguments = (lock, hold.token, n, hold.fence)
        return event_loops.say(
            Question(self._shared_target, "notify", arguments, calls.RELEASE, (lock,), hold.session), self
        )

    def _require_held(self, message: str) -> Grant:
        hold = self._lock._proxy_granted.latest(task_token())
        if hold is None:
            raise RuntimeError(message)
        self._lock._proxy._check_valid(hold)
        return hold


class Semaphore(AsyncWithBlock):
    """Semaphore and BoundedSemaphore."""

    def acquire(self) -> Coroutine[Any, Any, bool]:
        return self._proxy_acquire(task_token(), new_ticket())

    async def _proxy_acquire(self, task: int, ticket: Ticket) -> bool:
        answer = await event_loops.ask(self._proxy_question("acquire", calls.ACQUIRE, True, ticket.token))
        self._proxy_granted.note(Grant(task, ticket, answer.session))
        return True

    def release(self) -> SentCall:
        task = task_token()
        permit = self._proxy_granted.give_back(task)
        if permit is not None:
            return event_loops.say(self._proxy_question("release", calls.RELEASE_PERMITS, 1, permit.session), self)
        if task == self._proxy_granted.forker:
            return self._proxy_change("release", 1, PARENTS)  # refused, unless the semaphore is a counter
        if self._shared_target.kind == "Semaphore":
            return self._proxy_change("release", 1)
        return event_loops.say_now(
            self._proxy_question("release", calls.CHANGE, 1)
        )  # waits, since it may raise ValueError

    def locked(self) -> bool:
        return not self._proxy_read("value")


class Event(Shared):
    """An Event."""

    async def wait(self) -> bool:
        ticket = new_ticket()
        await event_loops.ask(self._proxy_question("wait", calls.WAIT_EVENT, ticket.token))
        return True

    def is_set(self) -> bool:
        return bool(self._proxy_read("is_set"))

    def set(self) -> SentCall:
        return self._proxy_change("set")

    def clear(self) -> SentCall:
        return self._proxy_change("clear")


class Barrier(Shared):
    """A cancelled party is withdrawn. (Undoing its call would break the barrier, as the end of a process does.)"""

    async def wait(self) -> int:
        ticket = new_ticket()
        meet = self._proxy_question("meet", calls.WAIT_BARRIER, ticket.token)
        wait = self._proxy_question("wait", calls.WAIT_BARRIER, False, ticket.token)
        answer = await _ask_with_fallback(meet, wait, unheard=lambda _: None)
        return int(answer.value[0])

    async def reset(self) -> None:
        await event_loops.say(self._proxy_question("reset", CHANGE_IN_TURN), self)

    async def abort(self) -> None:
        await event_loops.say(self._proxy_question("abort", CHANGE_IN_TURN), self)

    @property
    def parties(self) -> int:
        return int(self._proxy.parties)

    @property
    def n_waiting(self) -> int:
        return int(self._proxy_read("state")[1])

    @property
    def broken(self) -> bool:
        return bool(self._proxy_read("state")[2])


class Queue(Shared):
    """Queue, LifoQueue and PriorityQueue."""

    async def put(self, item: Any) -> None:
        ticket = new_ticket()
        body, priority = self._proxy_encode(item)
        packed, parts = queue_items.split(body)
        with self._proxy_transfer(packed):
            try:
                for part in parts:
                    await event_loops.ask(self._proxy_question("add_part", calls.CALL, *part))
            except TypeError:
                raise queue_items.too_large(body) from None
            put = self._proxy_question("put", calls.PUT, True, packed, priority, ticket.token)
            await _ask_with_fallback(self._proxy_question("offer", calls.OFFER, packed, priority, ticket.token), put)

    def put_nowait(self, item: Any) -> None:
        body, priority = self._proxy_encode(item)
        with _as_asyncio():
            packed = queue_items.send(self._proxy, body)
        with self._proxy_transfer(packed):
            event_loops.ask_now(self._proxy_question("put", calls.PUT_NOWAIT, False, packed, priority))

    @contextlib.contextmanager
    def _proxy_transfer(self, packed: bytes) -> Iterator[None]:
        """Wraps the sending or fetching of an item. If that fails, a large item is not left half transferred."""
        try:
            with _as_asyncio():
                yield
        except BaseException:
            if is_voucher(packed):
                event_loops.say(self._proxy_question("give_up", calls.CHANGE, packed), self)
            raise

    def _proxy_encode(self, item: Any) -> tuple[bytes, Any]:
        return encode_item(item, self._proxy._serializer), self._proxy._proxy_priority(item)

    def get(self) -> Coroutine[Any, Any, Any]:
        return self._get_for(task_token(), new_ticket())

    async def _get_for(self, task: int, ticket: Ticket) -> Any:
        while True:
            with _as_asyncio():
                answer = await event_loops.ask(self._proxy_question("get", calls.GET, True, ticket.token))
            body = await self._proxy_receive(answer.value) if is_voucher(answer.value) else answer.value
            if body is not None:
                return self._proxy_decode(task, ticket, answer._replace(value=body))

    async def _proxy_receive(self, voucher: bytes) -> bytes | None:
        """As `queue_items.receive`. The confirmation blocks: a task that was cancelled there would lose the item."""
        parts: list[bytes] = []
        with contextlib.suppress(LockLost), self._proxy_transfer(voucher):
            while (
                part := (await event_loops.ask(self._proxy_question("part", calls.READ, voucher, len(parts)))).value
            ) is not None:
                parts.append(part)
            if queue_items.has_arrived(self._proxy, voucher):
                return b"".join(parts)
        return None

    def get_nowait(self) -> Any:
        ticket = new_ticket()
        while True:
            with _as_asyncio():
                answer = event_loops.ask_now(self._proxy_question("get", calls.GET_NOWAIT, False, ticket.token))
            body = queue_items.receive(self._proxy, answer.value) if is_voucher(answer.value) else answer.value
            if body is not None:
                return self._proxy_decode(task_token(), ticket, answer._replace(value=body))

    def _proxy_decode(self, task: int, ticket: Ticket, answer: Answer) -> Any:
        self._proxy_granted.note(Grant(task, ticket, answer.session))
        return queue_items.decode(self._proxy, answer.value, self._proxy._serializer)

    def task_done(self) -> SentCall:
        grant = self._proxy_granted.give_back(task_token())
        if grant is None:
            return event_loops.say_now(
                self._proxy_question("task_done", calls.CHANGE)
            )  # waits, since it may raise ValueError
        if not runtime.client().holds_are_valid(grant.session):
            raise LockLost(
                f"{self._shared_target}: the item went back, or was lost, when session {grant.session} ended"
            )
        return self._proxy_change("task_done", grant.token, grant.session)

    async def join(self) -> None:
        ticket = new_ticket()
        await event_loops.ask(self._proxy_question("join", calls.JOIN, ticket.token))

    def shutdown(self, immediate: bool = False) -> SentCall:
        return self._proxy_change("shutdown", bool(immediate))

    def qsize(self) -> int:
        return int(self._proxy_read("qsize"))

    def empty(self) -> bool:
        return not self.qsize()

    def full(self) -> bool:
        size, maxsize, _, _ = self._proxy_read("state")
        return bool(0 < maxsize <= size)

    @property
    def maxsize(self) -> int:
        return int(self._proxy_read("state")[1])


# --- how an object gets these methods -------------------------------------------------------------------------------

_METHODS: Final[dict[str, type[Shared]]] = {
    "Lock": Lock,
    "RLock": Lock,
    "ReadWriteLock": ReadWriteLock,
    "Condition": Condition,
    "Semaphore": Semaphore,
    "BoundedSemaphore": Semaphore,
    "Event": Event,
    "Barrier": Barrier,
    "Queue": Queue,
    "LifoQueue": Queue,
    "PriorityQueue": Queue,
}
"""The methods of each kind."""


def proxy_for(kind: str, named: Name, *arguments: Any, **options: Any) -> Any:
    """The proxy that a thread would get from these arguments."""
    cls = KINDS[kind].load()
    if kind == "Condition":  # its constructor would also name the lock
        proxy = cls._proxy_with_name(named)
        (proxy._lock,) = arguments
    else:
        proxy = cls(*arguments, name=kind, **options)
        proxy._proxy_set_name(named, proxy._proxy_target.arguments)
    return proxy


def become(instance: Any, proxy: Any) -> None:
    """Turns the instance into a shared one, with that proxy."""
    cls: type = instance._proxy_public or type(instance)
    cls = _shared_class(cls)
    instance._proxy = proxy
    instance.__class__ = cls


@functools.cache
def _shared_class(cls: type[Any]) -> type[Any]:
    """The class that instances of `cls` have when shared. A user's overrides stay first, so `super()` leads here."""
    ours: Any = next(base for base in cls.__mro__ if "_proxy_kind" in vars(base))
    methods = _METHODS[ours._proxy_kind]
    own = [name for name in ("_get", "_put") if getattr(cls, name, None) is not getattr(ours, name, None)]
    if own:
        raise TypeError(
            f"{cls.__qualname__} has a {own[0]} of its own, and the items of a shared queue are kept by the servers:"
            " override put, put_nowait, get and get_nowait instead"
        )
    body = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__doc__": cls.__doc__}
    bases = (methods, cls) if cls is ours else (cls, _shared_class(ours))
    known = {"_proxy_public": cls, "_proxy_methods": methods}
    return types.new_class(cls.__name__, bases, exec_body=lambda names: names.update(body, **known))


def _revive(cls: Any, proxy: Any) -> Any:
    instance = cls.__new__(cls)
    become(instance, proxy)
    return instance
