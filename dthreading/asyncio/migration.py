# SPDX-License-Identifier: Apache-2.0
"""How a private lock or queue of asyncio comes to the group: with what is in it, and with those who wait for it.

An executor pickles its arguments in a thread of its own, while the loop goes on with the object. So the loop is asked
to move it, between two of its steps. Whoever waits in asyncio's own code then hears `Moved`, and asks the group.
"""

# ruff: noqa: SLF001 - what is in asyncio's objects is told by their private fields alone

from __future__ import annotations

import _thread
import asyncio
import contextlib
import os
from concurrent import futures
from typing import TYPE_CHECKING, Any, Final

from dthreading.asyncio import async_proxies
from dthreading.asyncio.task_holds import NOBODY, Take
from dthreading.connection import runtime
from dthreading.connection.event_loops import running_loop
from dthreading.connection.thread_ids import Ticket
from dthreading.primitives import queue_items
from dthreading.primitives.naming import Name, mint
from dthreading.session.calls import CHANGE, GET_NOWAIT, PUT_NOWAIT, READ, TRY_ACQUIRE
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import encode_item

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["share"]

STANDS_S: Final = 1.0
"""A loop that does nothing for so long waits for whoever pickles, who moves the object himself then."""

TASKS_MAX: Final = 1000
"""So many tasks that were taken and not done move along, at two calls each: many programs never call `task_done`."""

_moving: Final = _thread.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_moving._at_fork_reinit)  # type: ignore[attr-defined]


def share(made: Any, named: Name | None = None) -> None:
    """From here on the group has it, under that name or one of its own. If this raises, it is as it was."""
    if made._proxy_kind == "Condition":
        if not hasattr(made._lock, "_proxy_kind"):
            raise TypeError(f"{made!r} cannot be shared: its lock is not one of dthreading.asyncio")
        made = made._lock  # and all conditions over it
    loop = next((waiter.get_loop() for waiter in _waiters(made)), made._proxy_loop)
    if loop is None or loop is running_loop() or not loop.is_running():
        _move(made, named)
        return
    moved: futures.Future[None] = futures.Future()

    def move() -> None:
        if moved.set_running_or_notify_cancel():
            try:
                _move(made, named)
                moved.set_result(None)
            except BaseException as error:  # noqa: BLE001 - raised where it was asked for
                moved.set_exception(error)

    with contextlib.suppress(RuntimeError):  # it was closed just now
        loop.call_soon_threadsafe(move)
        futures.wait([moved], STANDS_S)
    if moved.cancel():
        _move(made, named)
    else:
        moved.result()


def _move(made: Any, named: Name | None) -> None:
    with _moving:
        if made._proxy_plain is not None:
            return
        kind = made._proxy_kind
        arguments, options = made._proxy_made
        proxy = async_proxies.proxy_for(kind, named or _private(kind), *arguments, **options)
        takes = list(_fill(made, proxy))
        waiters = list(_waiters(made))
        async_proxies.become(made, proxy)
        for take in takes:
            made._takes.note(take)
        for condition in made._proxy_conditions:
            async_proxies.become(condition, async_proxies.proxy_for("Condition", _private("Condition"), proxy))
            for name in ("acquire", "locked", "release"):  # asyncio's has put those of its lock there
                delattr(condition, name)
        for loop in {waiter.get_loop() for waiter in waiters}:
            with contextlib.suppress(RuntimeError):  # it is closed
                loop.call_soon_threadsafe(_send_on, waiters, made._proxy_moved)


def _private(kind: str) -> Name:
    return Name(mint(kind), Lifetime.PRIVATE)


def _waiters(made: Any) -> Iterator[asyncio.Future[Any]]:
    """The futures in which tasks wait for it."""
    for name in ("_waiters", "_getters", "_putters"):
        yield from list(getattr(made, name, None) or ())
    for part in (
        getattr(made, "_finished", None),
        getattr(made, "_cond", None),
        *getattr(made, "_proxy_conditions", ()),
    ):
        if part is not None:
            yield from _waiters(part)


def _send_on(waiters: list[asyncio.Future[Any]], moved: type[Exception]) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_exception(moved)


def _fill(made: Any, proxy: Any) -> Iterator[Take]:
    """Puts the group's object into the state that the private one has; gives what is taken of it."""
    if made._proxy_kind == "Lock" and made._locked:
        yield _take(proxy, "acquire")
    elif isinstance(made, asyncio.Semaphore):
        # Who was woken and has not run yet has a permit in asyncio's count, and will ask the group for it.
        woken = sum(waiter.done() and not waiter.cancelled() for waiter in _waiters(made))
        taken = proxy._proxy_target.arguments[0] - made._value - woken
        yield from (_take(proxy, "acquire") for _ in range(taken))
        if taken < 0:
            proxy.release(-taken)
    elif isinstance(made, asyncio.Event) and made.is_set():
        proxy.set()
    elif isinstance(made, asyncio.Barrier) and made.broken:
        proxy.abort()
    elif isinstance(made, asyncio.Queue):
        yield from _fill_queue(made, proxy)


def _fill_queue(made: Any, proxy: Any) -> Iterator[Take]:
    items = sorted(made._queue) if made._proxy_kind == "PriorityQueue" else made._queue
    packed = [
        (False, queue_items.send(proxy, encode_item(item, proxy._serializer)), proxy._priority(item)) for item in items
    ]
    for _ in range(min(made._unfinished_tasks - len(packed), TASKS_MAX)):
        proxy._ask("put", (False, b""), PUT_NOWAIT)
        yield _take(proxy, "get")
    if packed:
        proxy._proxy_exist(READ, None)
        runtime.client().call_each(proxy._proxy_target, "put", packed, PUT_NOWAIT)
    if getattr(made, "_is_shutdown", False):
        proxy._ask("shutdown", (False,), CHANGE)


def _take(proxy: Any, operation: str) -> Take:
    ticket = Ticket(None)
    value, session = proxy._ask(operation, (False, ticket.token), GET_NOWAIT if operation == "get" else TRY_ACQUIRE)
    return Take(NOBODY, ticket, session, value if proxy._proxy_kind == "Lock" else 0)
