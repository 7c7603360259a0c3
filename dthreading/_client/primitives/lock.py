# SPDX-License-Identifier: Apache-2.0
"""A shared Lock. It has no owner, so a release has to find out which hold it means. It takes the first of:

1. the calling thread's hold, even a lost one;
2. any thread's hold of a lock that this process keeps (see `keepable`);
3. the latest hold of another thread;
4. a task's hold or, if the lock has no name, another process's. Only the group knows of these.
"""

import _thread
from typing import Any, Final
lazy from collections.abc import Callable

from dthreading._client.primitives.answers import HolderAnswer
from dthreading._client.primitives.kept_locks import ANYBODY, OUTERMOST, KeptLock
from dthreading._client.primitives.ownable import OwnableProxy, state_word
from dthreading._client.process import deadlines, pending_writes
from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.proxies.holding.holds import ConditionWait
from dthreading._client.proxies.process_records import fence_on_record
from dthreading._client.session.calls import READ, RELEASE
lazy from dthreading._client.session.calls import Answer

__all__ = ["LockProxy"]

_GATE_ADVICE: Final = "If one process acquires and another releases, write BoundedSemaphore(1, owned=False)"


class LockProxy(OwnableProxy):
    """A shared Lock."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        if not self.is_resolved:  # the process may keep it through another proxy
            timeout = self._resolve_for_acquire(blocking, timeout)
        kept: KeptLock | None = self.holds.kept
        if kept is not None:
            thread = thread_token()
            if thread not in self.holds.by_holder:  # a hold from the group, even a lost one, has to be released first
                return self._acquire_kept(kept, thread, OUTERMOST, blocking, timeout)
        return self.ask_to_acquire(blocking, timeout)

    def release(self) -> None:
        # The next holder must see the changes to shared containers. The test saves a call on the hot path.
        if pending_writes.sources:
            pending_writes.write(self.group_key())
        if not self.is_resolved:
            self.resolve()  # this process may hold it through another proxy
        kept: KeptLock | None = self.holds.kept
        # While a lock is kept, `by_holder` is usually empty, and its test saves a call.
        if kept is not None and not (self.holds.by_holder and thread_token() in self.holds.by_holder):  # noqa: SIM102
            if self._release_kept(kept, ANYBODY):
                return
        hold = self.holds.of_anybody(thread_token())
        if hold is not None:
            self._release_hold(hold)
        elif self._was_held_at_fork():
            self._refuse_parents_release()
        else:
            self._release_unrecorded()

    __call__: Any = release  # which the handle calls: see `public.locks`

    def _release_level(self, hold: HeldGrant) -> None:
        self._release_once(hold)
        self.holds.forget(hold)

    def _note_failed_release(self, hold: HeldGrant, *, is_lost: bool) -> None:  # noqa: ARG002 - used by RLock
        self.holds.note_left(hold)  # it stays on record, so that a second release cannot free another holder's lock

    def _release_unrecorded(self) -> None:
        """Releases a hold that no thread of this process has: a task's, or without a name, another process's."""
        if self.has_given_name():
            # A deadline could end the read, and the lock must not stay held.
            fence = fence_on_record(self.target) if deadlines.current_limit() else self.fence_of_process()
            if fence is None:
                raise RuntimeError(
                    f"release unlocked lock: this process does not hold {self.target}. Release only after"
                    f" acquire() has returned True. {_GATE_ADVICE}"
                )
            self.call("release", (fence,), RELEASE)
            return
        try:
            self.call("release", (None,), RELEASE)
        except RuntimeError as error:
            if type(error) is RuntimeError:  # "release unlocked lock"
                error.add_note(f"{self.target} is also released when the process that acquired it ends. {_GATE_ADVICE}")
            raise

    def fence_of_process(self) -> int | None:
        """Asks the group for the fence of this process's hold; None if it has none. Tasks have their own record."""
        fields, session = self.call("holder", (), READ)
        holder = None if fields is None else HolderAnswer(*fields)
        return holder.fence if holder is not None and holder.session == session else None

    def _take_over(self, waiting: ConditionWait) -> bool:
        thread = thread_token()
        fields, session = self.call("holder", (), READ)
        if fields is None:
            return False
        holder = HolderAnswer(*fields)
        if (holder.session, holder.thread) != (session, thread):
            return False
        if holder.fence == waiting.fence:  # the wait has not released the lock yet
            return False
        if waiting.is_taken_over:  # the handler holds it already
            return False
        waiting.is_taken_over = True
        self.holds.note(HeldGrant(thread, None, session, holder.fence))
        return True

    def exit_interrupted(self, before: HeldGrant | None, release: Callable[[], object]) -> None:  # noqa: ARG002 - used by RLock
        # Any hold on record belongs to this `with`.
        if not self.is_resolved:
            return
        hold = self.holds.of(thread_token())
        if hold is not None:
            self._finish_release(hold)

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:  # noqa: ARG002 - used by RLock
        return (fence,)

    def _hold_from(self, thread: int, answer: Answer) -> HeldGrant:
        return HeldGrant(thread, None, answer.session, answer.value)  # the value is the fence

    def is_owned(self) -> bool:
        if self.has_given_name():
            return self.is_kept_and_held() or self.fence_of_process() is not None
        return self.locked()  # by anybody, as in the standard library

    def state_for_repr(self) -> str:
        return state_word(self.peek("locked"))
