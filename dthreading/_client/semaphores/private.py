# SPDX-License-Identifier: Apache-2.0
"""The private Semaphore and BoundedSemaphore, which work inside one process until another process needs them.

A `Monitor` guards the number of free permits. When the semaphore moves to the group, the monitor closes, and each call
gets `Moved` and is repeated on `follow()`. `handles.private` explains the move.
"""

import contextlib
lazy from collections.abc import Callable

from dthreading._client.handles.arguments import as_count, as_several, check_blocking
from dthreading._client.handles.private import Monitor, Monitored, Moved
from dthreading._client.locks.with_statement import Releasable
from dthreading._client.process.interpreter import Locked
from dthreading._client.semaphores.shared import SemaphoreProxy
from dthreading._system import unpatched
lazy from dthreading._client.handles.proxy_handle import ProxyHandle
lazy from dthreading._client.naming.names import Name, Site


class _Releases(unpatched.local):
    """Counts each thread's releases, so that an interrupted `with` block can tell whether it has released."""

    count = 0
    """How many of this thread's releases have succeeded or were refused."""


class LocalSemaphore(Monitored[SemaphoreProxy], Releasable):
    """As `threading.Semaphore`, except that an interrupt, such as Ctrl-C, never loses a permit."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, value: int, *, is_owned: bool) -> None:
        super().__init__(handle, chosen)
        self.is_owned = is_owned
        self.monitor = Monitor()
        self._free = value
        """The number of free permits. Negative while more are held than a lowered limit allows."""
        self._limit = value
        """The number of permits, free or held."""
        self._initial_limit = value
        """The constructor's value, with which the semaphore is created in the group even after a `resize`."""
        self._is_bounded = handle._dthreading_kind == "BoundedSemaphore"
        self._releases = _Releases()
        self.register()

    @property
    def label(self) -> str:
        return f"a private {self.cls.__name__}"

    def acquire(self, blocking: bool = True, timeout: float | None = None, n: int = 1) -> bool:
        if n != 1:  # only the group serves waiters in order
            n = as_several(n)
            return self.share().acquire(blocking, timeout, n)
        if blocking is not True:
            check_blocking(blocking, timeout)
        taken = False
        try:
            with self.monitor:
                is_free = self._free > 0
                if not is_free and blocking:
                    is_free = self.monitor.wait_for(lambda: self._free > 0, timeout)
                if is_free:
                    self._free -= 1
                    taken = True
            return taken
        except Moved as moved:
            timeout = moved.left(timeout)
        except BaseException:
            # The monitor would raise if it is closed, so its bare lock is used. A closed state must not change.
            with Locked(self.monitor.lock):
                if taken and not self.monitor.is_closed:
                    self._free += 1
                # This thread may have been woken for a permit. A waiter that is woken in vain would lose its place.
                if self._free > 0:
                    self.monitor.notify()
            raise
        return self.follow().acquire(blocking, timeout)  # no call may follow: an interrupt there would lose the permit

    def release(self, n: int = 1) -> None:
        try:
            with self.monitor:
                if self._is_bounded and self._free + n > self._limit:
                    self._releases.count += 1
                    raise ValueError("Semaphore released too many times")
                if self.monitor._waiters:  # noqa: SLF001 - saves a call
                    self.monitor.notify(n)  # first, so that an interrupt after the change leaves nobody asleep
                self._free += n
                self._releases.count += 1
            return
        except Moved:
            pass
        self.follow().release(n)

    def before_exit(self) -> int:
        return self._releases.count

    def exit_interrupted(self, before: int | None, release: Callable[[], object]) -> None:
        has_released_in_group = self.moved is not None and self.moved.is_resolved and self.moved.taken.release_count
        if before is None or (before == self._releases.count and not has_released_in_group):
            self.release_quietly(release)

    def resize(self, limit: int) -> None:
        with contextlib.suppress(Moved), self.monitor:
            added = limit - self._limit
            self.monitor.notify(added)  # first, as in `release`; it wakes nobody if the limit is lowered
            self._free, self._limit = self._free + added, limit  # together, so that their difference is always right
            return
        self.follow().resize(limit)

    def value(self) -> int:
        return max(0, self._free)

    value_for_repr = value

    def bound(self) -> int:
        return self._limit

    bound_for_repr = bound

    # --- the move

    def arguments(self) -> tuple[int]:
        return (self._initial_limit,)

    def is_new(self) -> bool:
        return self._free == self._limit == self._initial_limit

    def fill(self, counterpart: SemaphoreProxy) -> None:
        """Gives the semaphore in the group the same limit and free permits.

        Held permits are acquired in the group as well, so that they return when this process ends.
        """
        taken = as_count(self._limit - self._free)  # a float after `release(4 / 2)`
        capacity = max(self._limit, taken)  # more may be held than a lowered limit allows
        if capacity != self._initial_limit:
            counterpart.resize(capacity)
        for _ in range(taken):
            counterpart.acquire(blocking=False)
            counterpart.taken.note_unknown_takers()
        if taken < 0:  # more permits were released than acquired
            counterpart.release(-taken)
        if capacity != self._limit:
            counterpart.resize(self._limit)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        """Gives the child a semaphore of its own, with the same limit and all permits free."""
        self.monitor = Monitor()
        self._free = self._limit
