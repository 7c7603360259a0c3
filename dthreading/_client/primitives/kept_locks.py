# SPDX-License-Identifier: Apache-2.0
"""A shared lock or semaphore while its process keeps it: threads take turns here, without calls to the group.

The whole state is one list, the line. Its first entry holds the lock; for a semaphore of n permits, the first n entries
hold one each. Each change of the list is atomic, so it needs no mutex, and one rule makes closing safe: a thread
changes the line and *then* checks `is_closed`; a closer sets `is_closed` and *then* copies the line. The first copy
decides. Its holders become ordinary holders in the group, and its waiters go on to wait there.

Anything unusual closes the line (an interrupt, a timeout, reading the fence), so only the group's path handles those.

A call of another process on a kept lock ends the session of a keeper that is paused beyond its lease, and all its holds
with it. So nothing is kept while the process holds another lock, unless that one is in constant use too.
"""

from __future__ import annotations

import _thread
import contextlib
import functools
import os
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading._client.calls import runtime
from dthreading._client.calls.keep_protocol import IDLE_S, KeepProtocol
from dthreading._client.primitives.with_statement import WithBlock
from dthreading._client.process import outer_waits
from dthreading._client.process.interpreter import Decisions
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.holds import Hold, Holds, KeptWaiter
from dthreading._client.proxies.process_records import USES, KeepableRecord, Record, all_records, keeping, outliving
from dthreading._client.proxies.proxy import Proxy
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading._client.proxies.holding.permits_and_tasks import Taken
    from dthreading._client.proxies.lifetimes import Pin
    from dthreading._client.session.calls import Target
    from dthreading._client.session.core import ClientSession

__all__ = ["ANYBODY", "Keepable", "Kept", "KeptLock", "KeptSemaphore"]


ANYBODY: Final = 0
"""In place of a thread's number, since a Lock has no owner."""

GAP_S: Final = 0.1
"""Uses count as consecutive if they are no further apart than this, on average."""

USES_MAX: Final = 64 * USES
"""If a lock was refused or recalled before it fell idle, the next attempt needs twice as many uses, up to this."""

OPENING_S: Final = 0.05
"""How long non-blocking acquires, and all acquires of a semaphore, wait for the group's permission to keep. A permit
that is held for long delays that permission, and must not leave the other permits unused.
"""

HOLDERS_MAX: Final = 200
"""A semaphore with more holders than this goes back to the group: each acquire and release scans the holders."""

NOTED_MAX: Final = 1000
"""The most threads that a line remembers. A server may start a new thread for each use."""

_OPENING: Final = KeptWaiter(ANYBODY, _thread.allocate_lock(), 0)
"""Stands first in line until the group answers. Threads that already wait in the group go first; new ones wait here."""

_getpid: Final = os.getpid
_get_ident: Final = _thread.get_ident
_new_tuple: Final = tuple.__new__
"""Skips the Python-level `__new__` of a NamedTuple, for the cost of a pair in `benchmarks/latency/kept_locks.py`."""


class Kept(KeepProtocol):
    """The line of one kept object. All its proxies find it in their common record."""

    _opening_s: ClassVar[float]
    """The longest that a thread waits for the group's permission to keep."""

    def __init__(self, client: runtime.Client, session: ClientSession, record: KeepableRecord, pin: Pin) -> None:
        super().__init__(client, session, pin.target)
        self._places: int = self.target.arguments[0] if self.target.arguments else 1
        """How many may hold it at one time."""
        self.session_id = session.id
        self.record = record
        self._pin: Pin | None = pin
        """Keeps the attachment alive even if its proxy is collected."""
        self._line = [_OPENING]
        self._outcome = Decisions()
        """The outcome of closing, which exactly one thread decides."""
        self._check_holds_at = 0.0
        self.noted: set[int] = set()
        """The threads whose waiters `fencing` need not be told of."""

    @classmethod
    def consider(cls, record: KeepableRecord, pin: Pin) -> None:
        """Counts a grant by the group. After enough consecutive ones, asks to keep the object."""
        if not record.count_use():
            return
        record.reset_use_count()
        client: object = runtime.client()  # the client of `dthreading.testing.local` keeps nothing
        if not isinstance(client, runtime.Client) or pin.target.lifetime == Lifetime.PRIVATE:
            return
        since, record.counted_since = record.counted_since, client._clock()  # noqa: SLF001 - the lease's clock
        if (
            record.counted_since - since <= record.uses_needed * GAP_S
            and (session := client.session_for_keeping()) is not None
        ):
            record.busy_until = record.counted_since + IDLE_S
            client.add_periodic_task(cls(client, session, record, pin).step)

    # --- what locks and semaphores differ in

    def _holds_in(self, line: list[KeptWaiter]) -> tuple[list[KeptWaiter], int, Iterator[Any]]:
        """The waiters of this line that hold the object, the argument for `give_back`, and the holds to record."""
        raise NotImplementedError

    def _forget(self) -> None:
        """Removes the calling thread's hold from the record: it was lost before its acquire could return."""
        raise NotImplementedError

    # --- the process's other holds

    def endangers(self, other: Record) -> bool:
        """Whether that record has a hold beside which this object may not be kept."""
        return other.excludes and not other.is_busy(self.clock()) and other.has(self.session_id)

    def _endangers_other_holds(self, now: float) -> bool:
        """New holds close the line themselves. This finds those of locks that were in constant use at their grant."""
        if now < self._check_holds_at:
            return False
        self._check_holds_at = now + IDLE_S
        return any(map(self.endangers, list(outliving)))

    # --- threads that use it

    def pin_for(self, target: Target) -> Pin | None:
        """The keeper's attachment, if the line is open and `target` is not attached itself."""
        return None if self.is_closed or target in self._session.handles else self._pin

    def _holders(self) -> list[KeptWaiter]:
        """The waiters that hold the object. Valid only if the line is found open after this call."""
        front = self._line[: self._places]
        return [] if front and front[0] is _OPENING else front

    def holder(self, thread: int) -> KeptWaiter | None:
        """The waiter by which that thread holds the lock or a permit; of an RLock, the innermost one."""
        for waiter in self._line[: self._places]:  # `_holders`, inlined for benchmarks/latency/kept_locks.py
            if waiter is _OPENING:
                break
            if not thread or thread == waiter.thread:
                return None if self.is_closed else waiter
        return None

    def is_open(self) -> bool:
        """Whether the line is still open and the lease runs, so that what was just read from the line is valid."""
        if self.clock() >= self._trusted_until or _getpid() != self._pid:
            self._renew()
        return not self.is_closed

    def enter(self, waiter: KeptWaiter, blocking: bool, timeout: float) -> bool | None:
        """Joins the line. As `acquire`, or None if the thread has to `wait_for_turn`."""
        line = self._line
        if (not blocking or timeout == 0) and not waiter.outer and self._is_full():
            return False
        if self.clock() >= self._trusted_until or _getpid() != self._pid or _get_ident() == self._service.ident:
            self._renew()
        if waiter.outer:
            line.insert(0, waiter)
        else:
            line.append(waiter)
        # The first test is only a shortcut, for benchmarks/latency/kept_locks.py.
        if (waiter in line[:1] or waiter in self._holders()) and not self.is_closed:
            return True
        return None

    def wait_for_turn(self, waiter: KeptWaiter, blocking: bool, timeout: float) -> bool:
        """Returns True if the waiter holds. False: the line has closed, and it is this thread's turn to ask the group.
        It calls `remove_waiter` once it has asked, so that the waiters keep their order.
        """
        seconds = 0.0 if not blocking else IDLE_S if timeout < 0 else min(timeout, IDLE_S)
        if not self.fence:
            seconds = min(max(seconds, OPENING_S), self._opening_s)
        if self._wait(waiter, seconds) and self.is_open():
            return True
        if self.hands_over(waiter):
            if waiter.outer or self.is_valid():
                return True
            self._forget()
        elif waiter not in list(self._line):
            return True  # it held the Lock, and another thread has already released it
        self._wait(waiter, IDLE_S)
        return False

    def is_valid(self) -> bool:
        """Whether the holds that were handed over to the group are still valid."""
        return self._client.holds_are_valid(self.session_id)

    def _is_full(self) -> bool:
        return len(self._holders()) == self._places and not self.is_closed

    def _wait(self, waiter: KeptWaiter, seconds: float) -> bool:
        """Sleeps until the waiter holds or, in a closed line, is first. False: it timed out, or the line has closed."""
        line, wake, was_closed = self._line, waiter.wake, self.is_closed
        until = self.clock() + seconds
        wake.acquire(False)
        # Search a copy: without the GIL, a search of the line itself could miss an entry that moves up.
        while waiter not in (line[:1] if was_closed else self._holders()) and waiter in list(line):
            left = until - self.clock()
            if left <= 0 or self.is_closed is not was_closed:
                return False
            self._client.sleep_on(wake, left)
        return True

    def leave(self, waiter: KeptWaiter) -> bool:
        """As `release`, for a waiter from `holder`. False: the hold has passed to the group, and is released there."""
        if self.clock() >= self._trusted_until:
            self._renew()
        has_left = self.remove_waiter(waiter)
        if has_left and not self.is_closed:
            return True
        return not self.hands_over(waiter) and has_left

    def remove_waiter(self, waiter: KeptWaiter) -> bool:
        """Removes the waiter from the line and wakes the next. False: another thread has removed it."""
        line = self._line
        try:
            line.remove(waiter)
        except ValueError:
            return False
        if line:
            self._wake_front()
        return True

    def _wake_front(self) -> None:
        """Wakes all holders, since a thread that leaves cannot know how many others have just left."""
        for _, wake, _ in self._line[: self._places]:
            if wake.locked():  # otherwise its thread is awake, and checks the line before it sleeps
                try:  # noqa: SIM105 - `suppress` would add a tenth in benchmarks/latency/kept_locks.py
                    wake.release()
                except RuntimeError:
                    pass

    # --- the end

    def hands_over(self, waiter: KeptWaiter) -> bool:
        """Closes the line, and returns whether that waiter has become a hold in the group."""
        self.close()
        return waiter in self._outcome["holder"][0]

    def close(self) -> None:
        self.is_closed = True
        keeping.pop(self, None)
        waiters, held, unrecorded = self._outcome.decide("holder", self._holds_in(list(self._line)))
        self._give_back(held)
        self.record.note_once(unrecorded)  # after `give_back`, which a holder's release must not overtake
        for waiter in waiters:
            with contextlib.suppress(ValueError):
                self._line.remove(waiter)
            with contextlib.suppress(RuntimeError):
                waiter.wake.release()
        self._wake_front()

    # --- the service thread, which alone sets `record.kept`

    def _begin(self, now: float) -> bool:
        if self.record.kept is not None:
            return False
        keeping[self] = None  # first: a grant is either found below, or finds this
        self._check_holds_at = now + IDLE_S
        if any(self.endangers(other) for other in all_records() if other is not self.record):
            self.close()
            self._end(idle=False)
            return False
        self.record.kept = self
        return True

    def _open(self) -> None:
        self.remove_waiter(_OPENING)

    def _end(self, *, idle: bool) -> None:
        record = self.record
        self._pin = None
        if record.kept is self:
            record.kept = None
        record.uses_left = record.uses_needed = USES if idle else min(2 * record.uses_needed, USES_MAX)
        record.counted_since = now = self.clock()
        if self.fence:
            record.busy_until = now if idle else now + IDLE_S
        if idle:
            record.stop_keeping_others(self.session_id)  # a thread may still hold it


class KeptLock(Kept):
    """A Lock or RLock."""

    record: Holds
    _opening_s = IDLE_S

    def _holds_in(self, line: list[KeptWaiter]) -> tuple[list[KeptWaiter], int, Iterator[Any]]:
        thread, _, inner = line[0] if line else _OPENING
        holds = [(thread, Hold(self.fence, self.session_id, 1, inner=inner))] if thread else []
        return line[: inner + 1], thread, iter(holds)

    def _forget(self) -> None:
        self.record.forget(Hold(self.fence, self.session_id, 1))

    def _end(self, *, idle: bool) -> None:
        self.record.stay_attached(self._pin)
        super()._end(idle=idle)


class KeptSemaphore(Kept):
    """A semaphore. A thread releases here only what it has acquired here; any other release goes to the group."""

    record: Taken
    _opening_s = OPENING_S

    def _holds_in(self, line: list[KeptWaiter]) -> tuple[list[KeptWaiter], int, Iterator[Any]]:
        waiters = line[: 1 if _OPENING in line else self._places]
        permits = [(thread, self.session_id) for thread, _, _ in waiters if thread]
        return waiters, len(permits), iter(permits)

    def _forget(self) -> None:
        self.record.forget(self.session_id)

    def is_crowded(self) -> bool:
        """Whether too many permits are held to go on keeping it."""
        return self._places > HOLDERS_MAX < len(self._line)


class Keepable(WithBlock, Proxy):
    """The proxy of a lock or semaphore, with the methods that enter and leave the line."""

    __slots__ = ()

    def _ask_to_acquire(self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None) -> bool:
        """Asks the group. `timeout`: as a Lock's. `begun`: as for `Client.call`."""
        raise NotImplementedError

    def _undo_waiter(self, kept: Kept, waiter: KeptWaiter) -> None:
        """Releases a waiter that was handed over to the group while its acquire was interrupted."""
        raise NotImplementedError

    def _for_log(self) -> object:
        return getattr(self, "_proxy_target", self)  # a local object may have none, and its repr makes no call

    def _join_keeping(self, kept: Kept) -> bool:
        """Whether this proxy may use the line: the group would refuse one of another kind or value. An unattached proxy
        adopts the keeper's attachment, since after a `delete` its own would release old holds into a new object.
        """
        target = self._proxy_target
        if target.kind != kept.target.kind or target.arguments != kept.target.arguments:
            return False
        if (pin := kept.pin_for(target)) is not None:
            self._proxy_target, self._proxy_pin = pin.target, pin
        return True

    def _acquire_kept(self, kept: Kept, thread: int, outer: int, blocking: bool, timeout: float) -> bool:
        """Acquires through the line. `outer`: how many levels of the RLock this thread holds already."""
        if self._proxy_target is not kept.target and not self._join_keeping(kept):
            return self._ask_to_acquire(blocking, timeout)
        waiter = _new_tuple(KeptWaiter, (thread, _thread.allocate_lock(), outer))
        since = kept.clock() if timeout > 0 else 0.0
        give_way = None
        try:
            granted = kept.enter(waiter, blocking, timeout)
            if granted is None:
                give_way = functools.partial(self._give_up_waiter, kept, [waiter])
                outer_waits.enter(give_way)
                is_held = kept.wait_for_turn(waiter, blocking, timeout)
                granted = True if outer_waits.leave(give_way) and is_held else None
            if granted is not None:
                if granted and thread not in kept.noted and fencing.note_kept(kept, thread):
                    if len(kept.noted) >= NOTED_MAX:
                        kept.noted.clear()
                    kept.noted.add(thread)
                return granted
            if outer:
                kept.remove_waiter(waiter)
                return self.acquire(blocking, timeout)
            if timeout > 0:
                timeout = max(timeout - (kept.clock() - since), 1e-6)  # 0 would be a call of another policy
            return self._ask_to_acquire(blocking, timeout, functools.partial(kept.remove_waiter, waiter))
        except BaseException:
            if give_way is None:
                self._give_up_waiter(kept, [waiter])
            else:
                outer_waits.leave(give_way)
                give_way()
            raise

    def _give_up_waiter(self, kept: Kept, pending: list[KeptWaiter]) -> None:
        """Undoes the acquire whose waiter is in `pending`, only once: a signal handler may make it give way, and then
        raise.
        """
        while pending:
            waiter = pending.pop()
            is_held = kept.hands_over(waiter)
            kept.remove_waiter(waiter)
            with contextlib.suppress(RuntimeError):
                waiter.wake.release()
            if is_held:
                self._undo_waiter(kept, waiter)

    def _release_kept(self, kept: Kept, thread: int) -> bool:
        """Releases through the line. False: the thread holds nothing there."""
        waiter = kept.holder(thread)
        if waiter is None or (self._proxy_target is not kept.target and not self._join_keeping(kept)):
            return False
        try:
            return kept.leave(waiter)
        except BaseException:
            if kept.hands_over(waiter):
                self._release_quietly()
            raise
