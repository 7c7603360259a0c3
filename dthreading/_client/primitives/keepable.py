# SPDX-License-Identifier: Apache-2.0
"""How the proxy of a lock or semaphore acquires and releases while its process keeps the object.

Threads then take turns in a *line*, without calls to the group: see `kept_locks`. The line may close at any moment. Its
holders are then *handed over* to the group, and its waiters have to ask there.
"""

import _thread
import contextlib
import functools
from typing import Final
lazy from collections.abc import Callable, Iterable

from dthreading._client.primitives.with_statement import Releasable
from dthreading._client.process import deadlines, outer_waits
from dthreading._client.process.deadlines import current_limit
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.holds import KeptWaiter
from dthreading._client.proxies.proxy import Proxy
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.primitives.kept_locks import Kept
lazy from dthreading._client.session.calls import Target

__all__ = ["TIMEOUT_MIN_S", "Keepable"]

TIMEOUT_MIN_S: Final = 1e-6
"""What is left of a timeout that has run out before a call. 0 would turn the acquire into a non-blocking one."""

_new_tuple: Final = tuple.__new__
"""Skips the Python-level `__new__` of a NamedTuple, for the cost of a pair in `benchmarks/latency/kept_locks.py`."""


class Keepable(Releasable, Proxy):
    """The proxy of a lock or semaphore, with the methods that enter and leave the line."""

    attempts: Iterable[bool] = ()
    """Only a local lock has any: see `LocalOwnable`."""

    @property
    def label(self) -> Target:
        return self.target

    def ask_to_acquire(self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None) -> bool:
        """Acquires in the group. `timeout` is -1 for no limit, and `begun` is called once the call is queued."""
        raise NotImplementedError

    def undo_waiter(self, kept: Kept, waiter: KeptWaiter) -> None:
        """Releases a waiter that was handed over to the group while its acquire was interrupted."""
        raise NotImplementedError

    def has_given_name(self) -> bool:
        """Whether it was made with `name=`, so that only a process that holds it may release it."""
        named = self.named
        return named.lifetime == Lifetime.NAMED or bool(named.flags)  # temporary objects and test runs have flags

    def join_keeping(self, kept: Kept) -> bool:
        """Lets this proxy use the line. Returns False if it has another value, which the group would refuse.

        An unattached proxy adopts the line's attachment. If it attached later, after the object was deleted and made
        again, it would release holds of the old object into the new one.
        """
        target = self.target
        if target.arguments != kept.target.arguments:
            return False
        if (pin := kept.pin_for(target)) is not None:
            self.target = pin.target
            self.pin = pin
        return True

    def _acquire_kept(self, kept: Kept, thread: int, outer: int, blocking: bool, timeout: float) -> bool:
        """Acquires through the line, or in the group if the line closes first.

        `outer` is the number of levels of an RLock that this thread holds already. This is one function because it is
        the hot path, and because an interrupt at any step must take the waiter out of the line.
        """
        if self.target is not kept.target and not self.join_keeping(kept):
            return self.ask_to_acquire(blocking, timeout)
        if current_limit() is not None and not outer and deadlines.has_passed():
            return self.ask_to_acquire(blocking, timeout)  # which raises
        # An acquire that may not wait fails without joining the line, whose timeout would end the keeping.
        if (not blocking or timeout == 0) and not outer and kept.is_full():
            return False
        try:
            cell = kept.free_cells.pop()
        except IndexError:
            cell = kept.give_up_cells()
        waiter = _new_tuple(KeptWaiter, (thread, _thread.allocate_lock(), outer, cell))
        began = kept.clock() if timeout > 0 else 0.0  # needed only to shorten a timeout
        give_way = None
        try:
            granted = kept.enter(waiter)
            if not granted:
                # A signal handler that acquires a lock during the wait calls `give_way`: see `outer_waits`.
                give_way = functools.partial(self._give_up_waiter, kept, [waiter])
                outer_waits.enter(give_way)
                is_held = kept.wait_for_turn(waiter, blocking, timeout)
                granted = outer_waits.leave(give_way) and is_held
            if granted:
                # `fencing` must know of the hold, so that changes which are made under it name its session.
                if thread not in kept.fenced_threads and fencing.note_kept(kept, thread):
                    kept.add_fenced_thread(thread)
                return granted
            # The line has closed.
            if outer:  # the outer levels are an ordinary hold now, which `acquire` re-enters
                kept.remove_waiter(waiter)
                return self.acquire(blocking, timeout)
            if timeout > 0:
                timeout = max(timeout - (kept.clock() - began), TIMEOUT_MIN_S)
            return self.ask_to_acquire(blocking, timeout, functools.partial(kept.remove_waiter, waiter))
        except BaseException:
            if give_way is None:
                self._give_up_waiter(kept, [waiter])
            else:
                outer_waits.leave(give_way)
                give_way()
            raise

    def _give_up_waiter(self, kept: Kept, pending: list[KeptWaiter]) -> None:
        """Undoes an acquire, whether it still waits or already holds.

        `pending` is a list of its one waiter, which is popped so that a second call does nothing. There are two calls
        if a signal handler makes the acquire give way, and then raises.
        """
        while pending:
            waiter = pending.pop()
            kept.close()
            kept.remove_waiter(waiter)
            with contextlib.suppress(RuntimeError):
                waiter.wake.release()
            if kept.was_handed_over(waiter):
                self.undo_waiter(kept, waiter)

    def _release_kept(self, kept: Kept, thread: int) -> bool:
        """Releases through the line. Returns False if the caller has to release in the group instead."""
        waiter = kept.holder(thread)
        if waiter is None:
            return False
        if self.target is not kept.target and not self.join_keeping(kept):
            return False
        try:
            return kept.leave(waiter)
        except BaseException:
            kept.close()
            if kept.was_handed_over(waiter):
                self.release_quietly()
            raise
