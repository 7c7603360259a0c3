# SPDX-License-Identifier: Apache-2.0
"""The base of the shared implementations for coroutines.

A shared object for coroutines is the same object in the group as its equivalent for threads. So each has a *twin*: a
handle for threads, whose proxy takes care of the name, the lifetime and pickling. An `AsyncProxy` wraps that proxy, and
makes its calls through the event loop.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final

from dthreading._client.handles.handle import Handle
from dthreading._client.handles.proxy import Proxy
from dthreading._client.holds import fencing
from dthreading._client.holds.async_grants import TaskGrants, task_token
from dthreading._client.holds.records import record_of
from dthreading._client.session import calls
from dthreading._client.session.calls import CallPolicy, Request, Target
from dthreading._client.transport import event_loops, runtime
from dthreading._client.transport.event_loops import SentCall
from dthreading.errors import GroupUnreachable


class AsyncProxy:
    """Wraps the proxy that a thread would use, and makes calls that a task can await.

    Args:
        twin: the handle for threads that has this proxy. A pickle refers to it.

    """

    is_local: Final = False
    proxy: Proxy
    """The proxy for threads. A subclass narrows the type to that of its kind."""
    obsolete: Collection[str] = ()
    """The attributes in which asyncio kept the state before a move. They stay, for the calls that were under way."""
    _record_cache: tuple[Target | None, TaskGrants | None] = None, None
    """The target and the result of the last lookup by `grants`: one tuple, so that both change at once."""

    def __init__(self, twin: Handle) -> None:
        self.twin = twin
        self.proxy = twin._dthreading_impl

    @property
    def name(self) -> str:
        """The name under which the group knows the object."""
        return str(self.proxy.name)

    @property
    def target(self) -> Target:
        """The object as requests name it. Its name is resolved on first use."""
        if not self.proxy.is_resolved:
            self.proxy.resolve()
        return self.proxy.target

    @property
    def label(self) -> str:
        """The object as messages name it. Unlike `target`, this never searches for its group."""
        return repr(self.proxy.target)

    @property
    def grants(self) -> TaskGrants:
        """The record of the holds, permits or items that the tasks of this process have of the object."""
        target, grants = self._record_cache
        # The pytest plugin replaces a proxy's target between tests.
        if grants is None or target is not self.proxy.target:
            target = self.target
            grants = record_of(TaskGrants, target)
            self._record_cache = target, grants
        return grants

    def enter_kept(self, owner: Any) -> bool:  # noqa: ARG002 - for the kinds that can be kept
        """Begins an `async with` block of that handle, if that needs neither a call nor a wait."""
        return False

    def exit_kept(self, owner: Any, found: list[Any]) -> bool:  # noqa: ARG002 - as above
        """Ends a block that `enter_kept` has begun, if that needs no call.

        `found` is as for `AsyncWithBlock.exit_block`, in `locks.async_with`.
        """
        return False

    def request(self, operation: str, policy: CallPolicy, *arguments: object) -> Request:
        """Builds a request. A change is tied to the session of the caller's holds, or raises LockLost."""
        if not self.proxy.is_resolved:  # `target`, inlined
            self.proxy.resolve()
        return fencing.prepare(Request(self.proxy.target, operation, arguments, policy))

    async def _acquire_later(
        self, task: int, acquire: Callable[..., Awaitable[bool]], seconds: float | None, **options: int
    ) -> bool:
        """Waits until an unpickled proxy has found its group, and then calls the method `acquire`.

        `task` is the token of the task that has called `acquire`, and is to get the hold. Only that task can repeat the
        call, since the hold has to fence the changes in its context. Another task may be running this coroutine, as
        after `create_task(lock.acquire())`. It then raises GroupUnreachable at once, since the group is not found yet.
        """
        if task_token() != task:
            raise GroupUnreachable(f"the group of {self.proxy.target} has not answered")
        seconds = await self.proxy.resolve_in_task(seconds)
        return await acquire(self, timeout=seconds, **options)

    def read(self, operation: str) -> Any:
        """Returns the result of a read. It blocks for a round trip, unless the object is known to be unchanged."""
        target = self.target
        cache = runtime.read_cache(target.group)
        if cache is None:
            return event_loops.call_blocking(self.request(operation, calls.READ)).value
        answer = cache.find(target, operation, ())
        if answer is None:
            expected = cache.expect(target, operation, ())
            answer = event_loops.call_blocking(self.request(operation, calls.READ))
            cache.store(expected, answer)
        return answer.value

    def change(self, operation: str, *arguments: object) -> SentCall:
        """Sends a change without waiting for the answer."""
        return event_loops.send_call(self.request(operation, calls.CHANGE, *arguments), self)

    def set_limit(self, limit: int) -> SentCall:
        """Sets the limit. Blocks for the answer, so that the caller gets a refusal."""
        return event_loops.send_blocking(self.request("resize", calls.CHANGE, limit))
