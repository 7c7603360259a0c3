# SPDX-License-Identifier: Apache-2.0
"""The shared Semaphore and BoundedSemaphore for coroutines.

`shared` does the same for threads, so a change is often needed in both. Its docstring explains why a release has to
name the session in which its permits were taken.

Here `grants` records which task has permits, and in which session it took them (see `holds.async_grants`). The record
must agree with the group after a cancellation or an interrupt too: a grant that the caller does not get is returned,
and a release that was not sent goes back on record.

A *counter* is a semaphore whose permits the group never takes back. A *signal* is a permit of a semaphore that began at
0, or that was made with `owned=False`.

`acquire` is a plain function that returns a coroutine, so that a grant belongs to the task that has called it. As in
asyncio, `release` is not a coroutine. It sends its call, and returns an awaitable for the answer. It blocks for that
answer only where `event_loops.send_call` does, or if it may have to raise ValueError.
"""

import functools
from collections.abc import Coroutine
from typing import Any

from dthreading._client.handles.arguments import as_permits, as_several, warn_if_count
from dthreading._client.handles.async_results import DONE, PendingResult
from dthreading._client.holds.async_grants import new_ticket, note_acquiring, note_released, task_token
from dthreading._client.holds.forks import PARENT_SESSION
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.losses import as_lost_permit
from dthreading._client.holds.releases import ReleaseGuard, ReleasePart
from dthreading._client.locks.async_kept import AsyncKeptPrimitive, AsyncKeptSemaphore
from dthreading._client.locks.async_methods import semaphore_timeout
from dthreading._client.locks.async_shared import begin_release, release_unused
from dthreading._client.locks.async_with import KeptWithBlock
from dthreading._client.locks.kept import TIMEOUT_MIN_S
from dthreading._client.process.threads import Ticket, task_of
from dthreading._client.semaphores.calls import PermitCall, release_if_held
from dthreading._client.semaphores.shared import SemaphoreProxy, log_failed_return
from dthreading._client.session import calls
from dthreading._client.session.calls import Request
from dthreading._client.transport import event_loops, runtime
from dthreading._client.transport.async_call import UndoneAtExit
from dthreading._client.transport.event_loops import SentCall
from dthreading.errors import DThreadingError


class SharedSemaphore(KeptWithBlock):
    """A shared Semaphore or BoundedSemaphore. A parameter `task` is the token of a task."""

    proxy: SemaphoreProxy

    def acquire(self, blocking: bool = True, timeout: float | None = None, *, n: int = 1) -> Coroutine[Any, Any, bool]:
        """Notes which task is calling, and returns the coroutine that acquires `n` permits for it."""
        if blocking is not True:
            warn_if_count(blocking)
        seconds = semaphore_timeout(blocking, timeout)
        n = 1 if n == 1 else as_several(n)
        task = task_token()
        if not self.proxy.is_resolved and seconds != 0 and not self.proxy.try_resolve():
            return self._acquire_later(task, SharedSemaphore.acquire, seconds, n=n)
        grants = self.grants
        if not self.proxy.is_owned:
            grants.excludes = False
        if grants.excludes:
            note_acquiring(grants, task)
        kept: AsyncKeptSemaphore | None = grants.kept_for(task)
        if kept is not None and n == 1 and not kept.is_crowded() and self._may_use(kept):
            return kept.acquire(task, seconds, self._ask_after_keeping, self.give_back)
        grants.settle()
        return self._ask_to_acquire(task, new_ticket(), n, seconds)

    def _may_use(self, kept: AsyncKeptPrimitive) -> bool:
        return self.proxy.is_owned and super()._may_use(kept)

    def _ask_after_keeping(self, task: int, seconds: float | None) -> Coroutine[Any, Any, bool]:
        """Asks the group for a task that has waited in vain at the kept semaphore."""
        return self._ask_to_acquire(task, Ticket(task_of(task)), 1, seconds)

    def give_back(self, task: int) -> None:
        release_unused(self.grants, task, self.release)

    def _count_grant(self, n: int) -> None:
        """Counts a grant for the decision to keep the semaphore, as `SemaphoreProxy` does."""
        if n > 1:
            self.grants.uses.restart()
        elif self.grants.excludes:
            AsyncKeptSemaphore.count_grant(self.grants, self.proxy.pin)

    async def _ask_to_acquire(self, task: int, ticket: Ticket, n: int, seconds: float | None) -> bool:
        """Asks the group, and records the grant as that of `task`. Returns whether it came within `seconds`.

        It asks again if the grant is of a session that has ended since, or if the call was undone while its event loop
        was stopped.
        """
        waits = seconds != 0
        clock = runtime.client(self.target.group).clock
        until = clock() + seconds if seconds else None
        while True:
            if until is not None:
                seconds = max(until - clock(), TIMEOUT_MIN_S)
            call = PermitCall(self.target, n, ticket.token, waits=waits, owned=self.proxy.is_owned)
            if waits and call.policy.is_signal:
                # The task confirms the signal itself, since its event loop may be blocked when the grant comes.
                call.policy = call.policy._replace(confirms_late=True)
            request = self.request(call.operation, call.policy, *call.arguments)
            answer = None
            try:
                answer = await event_loops.await_call(request, seconds=seconds)
                if not answer.value:
                    return False
                if call.is_usable(answer):
                    self.grants.note(HeldGrant(task, ticket, answer.session), n)
                    self._count_grant(n)
                    return True
            except BaseException as error:
                if answer is not None:
                    self.grants.forget(HeldGrant(task, ticket, answer.session))
                self._return_permits(call.to_return(answer))
                if isinstance(error, UndoneAtExit):
                    continue
                raise
            self._return_permits(call.to_return(answer))

    def _return_permits(self, release: Request | None) -> None:
        """Gives back permits that the caller of `acquire` will not get. Errors are logged, and not raised."""
        if release is not None:
            # A call that may park has no deadline, so the permits are given back even after a long outage.
            release = release._replace(policy=release.policy._replace(parks=True))
            try:
                event_loops.send_call(release, self).log_ignored = log_failed_return
            except (DThreadingError, ValueError) as error:  # raised here only if the call has to block
                log_failed_return(release, error)

    def release(self, n: int = 1) -> PendingResult:
        """Releases `n` permits: locally if possible, and otherwise by one call for each session that took some."""
        n = 1 if n == 1 else as_several(n)
        grants = self.grants
        task, session = holder = begin_release(grants)
        if n != 1:
            grants.settle()
        elif self._release_kept(grants, holder):
            return DONE
        guard = ReleaseGuard(grants, task, n, session)
        try:
            with guard as parts:
                while parts:  # the last call is for the earliest session, which is the one that may be lost
                    sent = self._release_part(parts[0], is_forker=task == grants.forker)
                    parts.popleft()
        finally:
            for grant, _amount in guard.removed:
                note_released(grants, grant.holder)
        return sent

    def _release_part(self, part: ReleasePart, *, is_forker: bool) -> SentCall:
        """Sends one call of a release. `is_forker` is true if the permits may be those of the parent process."""
        policy = (calls.GIVE_BACK if part.is_beyond_record else calls.RELEASE_PERMITS)._replace(on_sent=part.on_sent)
        if not part.is_beyond_record:
            sent = event_loops.send_call(self.request("release", policy, part.amount, part.session), self)
            sent.explain = self._explain_release
            return sent
        if part.session:
            return self._release_unheld(self.request("release", policy, part.amount, part.session))
        if is_forker:  # it must not release its parent's permit. The group refuses, unless the semaphore is a counter.
            return event_loops.send_call(self.request("release", policy, part.amount, PARENT_SESSION), self)
        return self._release_unheld(self.request("release", policy, part.amount))

    def _explain_release(self, release: Request, error: Exception) -> Exception:
        """Returns the error for a failed release of recorded permits: a LockLost if their session's end freed them."""
        if not self.grants.excludes:
            return error
        _count, session = release.arguments
        assert isinstance(session, int)
        return as_lost_permit(release.target, session, error)

    def _release_unheld(self, request: Request) -> SentCall:
        """Sends a release of more permits than are on record. It waits if the group may refuse that."""
        if self.proxy.is_named_limit():
            n, *_ = request.arguments
            assert isinstance(n, int)
            return release_if_held(n, functools.partial(_send_as, request))
        if self.target.kind == "BoundedSemaphore":
            return event_loops.send_blocking(request)
        return event_loops.send_call(request, self)

    def resize(self, value: int) -> SentCall:
        return self.set_limit(as_permits(value))

    def locked(self) -> bool:
        locked = self.kept_locked()
        return not self.read("value") if locked is None else locked


def _send_as(request: Request, operation: str, arguments: tuple[object, ...]) -> SentCall:
    """Sends the request with another operation and other arguments, and waits for the answer."""
    return event_loops.send_blocking(request._replace(operation=operation, arguments=arguments))
