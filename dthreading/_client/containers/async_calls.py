# SPDX-License-Identifier: Apache-2.0
"""Runs the operations of a container from a coroutine.

An operation is a generator that yields `Step`s, each of which is one call to the group (see `operations.py`). The
containers for threads use the same generators, and block for each step. `AwaitedProxy` awaits the steps instead.
"""

import asyncio
import weakref
from typing import Any, Final, NoReturn

from dthreading._client.containers.base import ContainerProxy
from dthreading._client.containers.nested_values import lost_changes
from dthreading._client.containers.operations import Step, Steps
from dthreading._client.holds import fencing
from dthreading._client.process import pending_writes
from dthreading._client.process.coroutines import require_loop
from dthreading._client.process.deadlines import current_limit
from dthreading._client.session.calls import READ, Answer, Request
from dthreading._client.transport import event_loops, runtime
from dthreading.errors import DeadlineExceeded

_NO_THREAD: Final = 0
"""Replaces the thread's token in a call that may wait.

The group uses that token to search for deadlocks, and a coroutine blocks no thread.
"""

type _ChangedEntry = tuple[asyncio.AbstractEventLoop, int, object]
"""The event loop, the id of the container, and the key or index (None for a Value)."""

_change_locks: Final = weakref.WeakValueDictionary[_ChangedEntry, asyncio.Lock]()
"""The locks at which calls of `change` take turns. A lock exists only while some call uses it.

Without them, a thousand tasks that changed one entry at once would conflict, and make half a million attempts.
"""


class AwaitedProxy(ContainerProxy):
    """The base of the containers' implementations for coroutines."""

    def request(self, step: Step) -> Request:
        """Builds the request for one step of an operation."""
        if lost_changes.watched:  # tested here to save a call
            lost_changes.check()  # warns of values that were read, changed and dropped without being stored
        if not self.is_resolved:
            self.resolve()
        target = self.target
        operation, arguments, policy, _ = step
        if policy.parks:
            arguments = _without_thread(arguments)
        return Request(target, operation, arguments, policy, within=fencing.session_for(target, operation, policy))

    def step(self, step: Step) -> Any:
        """Makes a call that blocks the loop, for a change that cannot be awaited, such as `(await d[k]).append(1)`."""
        return event_loops.call_blocking(self.request(step)).value

    async def run_async[T](self, work: Steps[T]) -> T:
        """Runs an operation and returns its result: awaits each step that `work` yields, and sends the outcome back."""
        if pending_writes.sources:  # tested here to save a call
            pending_writes.write(self.group_key())  # earlier changes to nested values must precede this operation
        try:
            step = next(work)
            while True:
                try:
                    answer = await _call(self.request(step), step.timeout)
                except BaseException as error:  # noqa: BLE001 - the operation cleans up, and raises it again
                    step = work.throw(error)
                else:
                    step = work.send(answer)
        except StopIteration as done:
            result: T = done.value
            return result

    async def run_change(self, place: object, work: Steps[Any]) -> Any:
        """Runs a `change` of the key or index `place`, after those that other tasks of this loop have begun."""
        lock = _change_locks.setdefault((require_loop(), id(self), place), asyncio.Lock())
        async with event_loops.in_turn(lock, self.target) if current_limit() else lock:
            return await self.run_async(work)

    def caller(self) -> object:
        """Identifies who is looping over the container: the task, since all tasks of a loop share one thread."""
        try:
            return asyncio.current_task()
        except RuntimeError:  # a thread's transaction has appended to it
            return None

    def refuse(self, what: str, instead: str) -> NoReturn:
        """Raises TypeError for the syntax `what`, which cannot be awaited, and suggests the code `instead`."""
        raise TypeError(f"{what} cannot be awaited: write `{instead}` for a {self.cls.__name__} of coroutines")


def _without_thread(arguments: tuple[object, ...]) -> tuple[object, ...]:
    """Returns the arguments of a step that may wait, with `_NO_THREAD` in place of the event loop's thread."""
    *others, _thread = arguments
    return (*others, _NO_THREAD)


async def _call(request: Request, seconds: float | None) -> Any:
    """Makes one call, and returns its result. A wait that takes longer than `seconds` returns False.

    `seconds` applies only to a call that may wait in the group (it *parks*). None means no limit.
    """
    if request.policy is READ:
        return (await _read(request)).value
    if not request.policy.parks:
        return (await event_loops.await_change(request)).value
    try:
        async with asyncio.timeout(seconds):
            return (await event_loops.await_call(request)).value
    except DeadlineExceeded:
        raise
    except TimeoutError:
        return False


async def _read(request: Request) -> Answer:
    """Makes a call that only reads. With the embedded group, a cached answer is used while the object is unchanged."""
    cache = runtime.read_cache(request.target.group)
    if cache is None:
        return await event_loops.await_call(request)
    answer = cache.find(request.target, request.operation, request.arguments)
    if answer is None:
        expected = cache.expect(request.target, request.operation, request.arguments)
        answer = await event_loops.await_call(request)
        cache.store(expected, answer)
        if ahead := cache.plan_read_ahead(expected):
            entries = await event_loops.await_call(Request(request.target, "entries_after", ahead, READ))
            cache.store_entries(expected, entries)
    else:
        require_loop()
        await asyncio.sleep(0)  # a loop of reads lets other tasks run, and can be cancelled
    return answer
