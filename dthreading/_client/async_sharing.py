# SPDX-License-Identifier: Apache-2.0
"""Gives an object of `dthreading.asyncio` its shared implementation: when it is made, unpickled, or moved.

Each shared implementation wraps a *twin*: a handle for threads of the same object in the group, which takes care of the
name and of pickling. This module knows the implementations of all subjects, so it lies above their folders. A program
with only private objects never loads it.

The *move* of a private object makes the shared object, copies the state to it, and replaces the handle's
implementation. Tasks that wait in asyncio's own code then get `MovedWhileWaiting`, and call the group instead.

The move may begin in another thread, as when an executor pickles its arguments. The loop goes on using the object
meanwhile, and asyncio's objects have no mutex. If a task acquired a lock just after the move had found it free, the
lock would be free in the group while the task holds it. So the move runs as a callback of the loop, between the steps
of its tasks. Only if the loop stalls does the other thread move the object itself, since the loop may be waiting for
it.

The objects are typed as `Any`, since their state is in private attributes that asyncio's type stubs leave out.
"""

# ruff: noqa: SLF001 - the state of asyncio's objects is only in their private fields

import asyncio
import contextlib
import os
from collections.abc import Iterator
from concurrent import futures
from typing import Any, Final

from dthreading._client import loader as _loader  # noqa: F401 - installs the fork hooks
from dthreading._client.events.async_shared import SharedBarrier, SharedEvent
from dthreading._client.handles.arguments import as_count, as_maxsize
from dthreading._client.handles.async_private import LocalState, overrides
from dthreading._client.handles.async_proxy import AsyncProxy
from dthreading._client.handles.async_results import MovedWhileWaiting
from dthreading._client.handles.handle import Handle, handle_for
from dthreading._client.handles.proxy import Proxy
from dthreading._client.handles.proxy_handle import with_name
from dthreading._client.holds.async_grants import NOBODY
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.kinds import KINDS
from dthreading._client.locks.async_shared import SharedCondition, SharedLock, SharedReadWriteLock
from dthreading._client.naming.names import Name, private_name
from dthreading._client.process import deadlines
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.threads import Ticket
from dthreading._client.queues.async_shared import AsyncSharedQueue
from dthreading._client.queues.async_tasks import backlog_of
from dthreading._client.queues.calls import QueueCaller
from dthreading._client.queues.sharing import copy_to_group
from dthreading._client.semaphores.async_shared import SharedSemaphore
from dthreading._client.semaphores.calls import PermitCall
from dthreading._client.session.calls import TRY_ACQUIRE
from dthreading._client.session.replies import QueueState
from dthreading._client.transport.event_loops import running_loop
from dthreading.wire.messages import Lifetime

type _Moved = list[tuple[Any, LocalState]]
"""The handles that have moved, each with the local state that it had."""

_IMPLEMENTATIONS: Final[dict[str, type[AsyncProxy]]] = {
    "Lock": SharedLock,
    "ReadWriteLock": SharedReadWriteLock,
    "Condition": SharedCondition,
    "Semaphore": SharedSemaphore,
    "BoundedSemaphore": SharedSemaphore,
    "Event": SharedEvent,
    "Barrier": SharedBarrier,
    "Queue": AsyncSharedQueue,
    "LifoQueue": AsyncSharedQueue,
    "PriorityQueue": AsyncSharedQueue,
}

_STATE_OF_ASYNCIO: Final = {
    type(sample): {"_loop", *vars(sample)} - {"_lock", "acquire", "locked", "release"}
    for sample in (
        asyncio.Barrier(1), asyncio.BoundedSemaphore(), asyncio.Semaphore(), asyncio.Condition(), asyncio.Event(),
        asyncio.Lock(), asyncio.Queue[object](),
    )
}  # fmt: skip
"""The attributes in which each class keeps its state. A subclass is listed before its base."""

LOOP_STALL_S: Final = 1.0
"""A loop that stalls for this long is taken to wait for the pickling thread, which then moves the object itself."""

_moving: Final = InternalLock()
"""Keeps two threads that pickle the same object from both moving it."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_moving._at_fork_reinit)  # type: ignore[attr-defined]


def twin_for(kind: str, named: Name, *arguments: object, **options: object) -> Any:
    """Makes the shared object that a thread would get from these arguments, under the name `named`."""
    cls = KINDS[kind].load()
    if kind == "Condition":  # its constructor would also name the lock
        twin = with_name(cls, named)
        (twin._dthreading_impl.lock,) = arguments
        return twin
    twin = cls(*arguments, name=kind, **options)  # any name keeps the constructor from choosing one
    proxy = twin._dthreading_impl
    is_explicit_name = named.lifetime is Lifetime.NAMED or bool(named.flags)
    if is_explicit_name:  # keep the constructor's flags, which say which arguments were left out
        named = named._replace(flags=named.flags | proxy.target.flags)
    proxy.set_name(named, proxy.target.arguments)
    return twin


def implementation_for(cls: type[Handle], twin: Handle) -> Any:
    """Wraps `twin` for an instance of `cls`. Refuses an override of a hook that a shared queue never calls."""
    for hook in ("_get", "_put"):
        if overrides(cls, hook):
            raise TypeError(
                f"{cls.__qualname__} has a {hook} of its own, and the items of a shared queue are kept by the servers:"
                " override put, put_nowait, get and get_nowait instead"
            )
    return _IMPLEMENTATIONS[cls._dthreading_kind](twin)


def for_coroutines(cls: Any, twin: Handle) -> Any:
    """Makes an instance of `cls` for the same shared object as `twin`."""
    return handle_for(cls, implementation_for(cls, twin))


def share(instance: Any, named: Name | None = None) -> _Moved:
    """Moves the object, under the name `named` or else a private one. If this raises, the object is unchanged.

    For a Condition, the name goes to its lock. An object that is shared already keeps its name.

    Returns the handles that have moved, each with the local state that it had.
    """
    if instance._dthreading_kind == "Condition":
        if not hasattr(instance._lock, "_dthreading_kind"):
            raise TypeError(f"{instance!r} cannot be shared: its lock is not one of dthreading.asyncio")
        instance = instance._lock  # a lock moves together with all its conditions
    loop = _loop_of(instance)
    if loop is None or loop is running_loop() or not loop.is_running():
        return _move(instance, named)
    return _move_in_loop(loop, instance, named)


def _loop_of(instance: Any) -> asyncio.AbstractEventLoop | None:
    """Returns the loop of the object's waiters, or else the loop in which it was made, if any."""
    loops = (waiter.get_loop() for waiter in _waiters(instance))
    return next(loops, getattr(instance._dthreading_impl, "loop", None))


def _move_in_loop(loop: asyncio.AbstractEventLoop, instance: object, named: Name | None) -> _Moved:
    """Has a loop that runs in another thread move the object. If the loop stalls, the calling thread moves it."""
    moved: futures.Future[_Moved] = futures.Future()

    def move() -> None:
        if moved.set_running_or_notify_cancel():
            try:
                moved.set_result(_move(instance, named))
            except BaseException as error:  # noqa: BLE001 - raised in the pickling thread
                moved.set_exception(error)

    with contextlib.suppress(RuntimeError):  # the loop was closed just now
        loop.call_soon_threadsafe(move)
        futures.wait([moved], LOOP_STALL_S)
    if moved.cancel():  # the callback has not begun, and will now do nothing
        return _move(instance, named)
    return moved.result()


def _move(instance: Any, named: Name | None) -> _Moved:
    """Makes the shared object, copies the state to it, and sends the waiting tasks there."""
    with deadlines.deadline(None), _moving:  # other tasks depend on a move, so it is not cut short
        local = instance._dthreading_impl
        if not local.is_local:
            return []
        kind = instance._dthreading_kind
        twin = twin_for(kind, named or private_name(kind), *local.arguments, **local.options)
        shared = _implementation_after_move(instance, twin)
        for grant, amount in _fill(instance, shared.proxy):
            shared.grants.note(grant, amount)
        waiters = list(_waiters(instance))
        moved = [(each, each._dthreading_impl) for each in (*local.conditions, instance)]
        instance._dthreading_impl = shared
        local.backlog = None  # it refers to the queue, and the cycle would keep the proxy alive
        for condition in local.conditions:
            of_threads = twin_for("Condition", private_name("Condition"), twin)
            condition._dthreading_impl = _implementation_after_move(condition, of_threads)
            for name in ("acquire", "locked", "release"):  # asyncio has bound these, which hides a subclass's
                delattr(condition, name)
        for loop in {waiter.get_loop() for waiter in waiters}:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_redirect_waiters, waiters)
        return moved


def _implementation_after_move(instance: Any, twin: Any) -> Any:
    """Makes the shared implementation, and tells it which of asyncio's attributes the move leaves unused."""
    shared = implementation_for(type(instance), twin)
    shared.obsolete = next(names for cls, names in _STATE_OF_ASYNCIO.items() if isinstance(instance, cls))
    return shared


def _waiters(instance: object) -> Iterator[asyncio.Future[object]]:
    """Yields the futures on which tasks wait for the object or its parts. Each kind has only some of the attributes."""
    for name in ("_waiters", "_getters", "_putters"):
        yield from list(getattr(instance, name, None) or ())
    queue_event = getattr(instance, "_finished", None)
    barrier_condition = getattr(instance, "_cond", None)
    lock_conditions = getattr(getattr(instance, "_dthreading_impl", None), "conditions", ())
    for part in (queue_event, barrier_condition, *lock_conditions):
        if part is not None:
            yield from _waiters(part)


def _redirect_waiters(waiters: list[asyncio.Future[object]]) -> None:
    """Wakes the tasks that are still waiting with `MovedWhileWaiting`, so that they repeat their calls in the group."""
    for waiter in waiters:
        if not waiter.done():
            waiter.set_exception(MovedWhileWaiting)


def _fill(instance: Any, proxy: Any) -> list[tuple[HeldGrant, int]]:
    """Copies the object's state to the group. Returns the holds, permits and tasks that are taken."""
    if isinstance(instance, asyncio.Semaphore):
        return _fill_semaphore(instance, proxy)
    if isinstance(instance, asyncio.Queue):
        return _fill_queue(instance, proxy)
    if instance._dthreading_kind == "Lock" and instance._locked:
        return [_acquire_lock(proxy)]
    if isinstance(instance, asyncio.Event) and instance.is_set():
        proxy.set()
    elif isinstance(instance, asyncio.Barrier) and instance.broken:
        proxy.abort()
    return []


def _fill_semaphore(instance: Any, proxy: Any) -> list[tuple[HeldGrant, int]]:
    """Gives the shared semaphore the same limit and free permits. Returns the permits that are taken."""
    (initial_value,) = proxy.target.arguments
    limit = as_count(instance._dthreading_impl.limit)
    # asyncio counts a permit for each waiter that was woken and has not run yet. These waiters will ask the group.
    woken = [waiter for waiter in _waiters(instance) if waiter.done() and not waiter.cancelled()]
    taken = limit - instance._value + instance._dthreading_impl.excess - len(woken)
    capacity = max(limit, taken)  # after a `resize`, more may be held than the limit allows
    if capacity != initial_value:
        proxy.resize(capacity)
    grants = [_acquire_permit(proxy) for _ in range(taken)]
    if taken < 0:  # it was released more often than acquired
        proxy.release(-taken)
    if capacity != limit:
        proxy.resize(limit)
    return grants


def _fill_queue(instance: Any, proxy: Any) -> list[tuple[HeldGrant, int]]:
    """Copies the items to the shared queue. Returns one grant for all those that are taken and not yet done."""
    backlog = backlog_of(instance)
    ticket = Ticket(task=None)
    marks = proxy.target.deletion_marks
    items = list(backlog.next_items(instance.qsize()))
    is_shutdown = instance._dthreading_impl.is_shutdown
    state = QueueState(len(items), as_maxsize(instance.maxsize), instance._unfinished_tasks, is_shutdown)
    session, count = copy_to_group(QueueCaller(proxy, ticket.token), state, items, backlog, proxy.encode_many)
    return [(HeldGrant(NOBODY, ticket, session, deletion_marks=marks), count)] if count else []


def _acquire_lock(proxy: Proxy) -> tuple[HeldGrant, int]:
    """Takes the new lock. The grant has no task, since asyncio does not record who has acquired."""
    ticket = Ticket(task=None)
    waits = False
    fence, session = proxy.call("acquire", (waits, ticket.token), TRY_ACQUIRE)
    return HeldGrant(NOBODY, ticket, session, fence), 1


def _acquire_permit(proxy: Any) -> tuple[HeldGrant, int]:
    """Takes one permit of the new semaphore, as `_acquire_lock` takes a lock."""
    ticket = Ticket(task=None)
    call = PermitCall(proxy.target, 1, ticket.token, waits=False, owned=proxy.is_owned)
    answer = proxy.call(call.operation, call.arguments, call.policy)
    return HeldGrant(NOBODY, ticket, answer.session), 1
