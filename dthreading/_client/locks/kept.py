# SPDX-License-Identifier: Apache-2.0
"""Lets a process keep a busy lock or semaphore, so that its threads take turns without calling the group.

Each acquire of a shared lock normally costs a round trip. A process that uses a lock many times in a row therefore asks
the group to let it *keep* the lock. The group then regards the process's session as the holder, so leases, deaths and
changes of leader need no rules of their own. The process gives the lock back when it falls idle, or when the group
*recalls* it because another process wants it.

`KeptPrimitive` talks to the group, and decides which thread holds the lock meanwhile. `Keepable` is the base of the
proxies that use it. `async_kept` extends it for asyncio's tasks.

The wait queue
--------------
The whole state is one list, the *wait queue*. Its first entry holds the lock, and the others wait. For a semaphore of n
permits, the first n entries hold one each. Each change of a list is atomic, so the wait queue needs no mutex.

To give the lock back, any thread may *close* the wait queue. Its holders are then *handed over*: they become ordinary
holders in the group. Its waiters go on to wait in the group. Anything unusual closes it too, such as an interrupt, a
timeout or a read of the fence, so that only the code in `shared` has to handle those cases.

The race
--------
A thread may acquire just as the lock is recalled. Suppose that it checked `is_closed` first, and joined the wait queue
afterwards. In between, the service thread could close the empty wait queue, and give the lock back as free. The thread
would then be first in the wait queue and enter the lock, while the group grants it to another process.

So the two sides act in opposite orders:

- A thread first changes the wait queue, and *then* checks `is_closed`.
- `close` first sets `is_closed`, and *then* copies the wait queue. If several threads close it, the first copy counts.

Either the copy shows what the thread did, or the thread sees `is_closed`. In the second case the thread asks
`was_handed_over`, which tells it whether the group now counts it as a holder.

Stopped processes
-----------------
Each entry of the wait queue has a *cell*, a byte of shared memory by which the embedded group sees whether a stopped
process is inside the lock (see `wire/shared_memory.py`). A thread sets its cell before it checks the lease, and clears
it only if the wait queue is still open.

Keeping also *endangers* the process's other holds. If the process is paused beyond its lease, another process's call on
the kept lock ends its session, and all its holds are lost. So nothing is kept while the process holds another lock,
unless that lock is in constant use too.
"""

import _thread
import contextlib
import functools
from typing import ClassVar, Final
lazy from collections.abc import Callable, Iterable

from dthreading._client.handles.proxy import Proxy
from dthreading._client.holds import caller_holds
from dthreading._client.holds.grants import Grants, HeldGrant
from dthreading._client.holds.lock_holds import KeptHandover, KeptWaiter, LockHolds
from dthreading._client.holds.records import USES, Record, all_records, keeping, nonempty_records
from dthreading._client.locks.with_statement import Releasable
from dthreading._client.process import deadlines, nested_waits
from dthreading._client.process.deadlines import current_limit
from dthreading._client.process.interpreter import Decisions
from dthreading._client.process.threads import new_token
from dthreading._client.session.calls import ACQUIRE, RELEASE, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.transport import runtime
from dthreading._system.os_calls import getpid
from dthreading.wire.messages import Lifetime, Status
from dthreading.wire.shared_memory import CELLS, KEPT_LOCKS
lazy from dthreading._client.handles.lifetimes import Pin
lazy from dthreading._client.holds.grants import UndoLog
lazy from dthreading._client.holds.thread_grants import ThreadGrants
lazy from dthreading._client.transport.client import Client

IDLE_S: Final = 1.0
"""A lock that nobody has acquired or released for this long is given back.

Then stopping the process does not block a free lock, and the group learns which thread has a long hold.
"""

TRUST_S: Final = 0.001
"""How long one check of the lease is trusted."""


ANYBODY: Final = 0
"""Stands for any thread, or for no particular one, where a thread's token is expected. No real token is 0."""

OUTERMOST: Final = 0
"""The number of outer levels for an acquire that does not re-enter an RLock."""

GAP_S: Final = 0.1
"""Uses of a lock count as consecutive if they are no further apart than this, on average."""

USES_MAX: Final = 64 * USES
"""If a lock was refused or recalled before it fell idle, the next attempt needs twice as many uses, up to this."""

OPENING_S: Final = 0.05
"""How long non-blocking acquires, and all acquires of a semaphore, wait for the group's permission to keep.

A permit that is held for long delays that permission, and must not leave the other permits unused.
"""

HOLDERS_MAX: Final = 200
"""A semaphore with more holders than this goes back to the group: each acquire and release scans the holders."""

FENCED_THREADS_MAX: Final = 1000
"""The largest size of `KeptPrimitive.fenced_threads`. A server may start a new thread for each use."""

_OPENING: Final = KeptWaiter(ANYBODY, _thread.allocate_lock(), OUTERMOST)
"""A placeholder that heads the wait queue until the group agrees, so that no thread can hold before then."""

_get_ident: Final = _thread.get_ident


class KeptPrimitive:
    """One kept lock or semaphore, from the request to keep it until it is given back.

    All proxies of the object find this instance in their common record, as `record.kept`. The service thread calls
    `step` periodically, and any thread may acquire, release and close. Threads change the state without a mutex, so
    each stage is marked by a flag that is set once and never cleared:

    1. Opening (`_is_requested`): `step` has asked the group. `_OPENING` is the first entry of the wait queue, so
       threads may join, but nobody holds.
    2. Open (`is_agreed`): the group has agreed. The first `_permits` entries hold, and the others wait. The holder of
       an RLock has one entry for each level, all at the front, the innermost first. A refusal skips this stage.
    3. Closed (`is_closed`): the lock was refused or recalled, is idle, or is unsafe to keep. This may precede the
       group's answer. `close` moves the holders to `record`, and the remaining entries only order their calls to the
       group.
    4. Given back (`_is_given_back`): the call `give_back` was sent, which is needed only if the group has agreed.
    """

    _opening_s: ClassVar[float]
    """The longest that a thread waits for the group's permission to keep."""

    def __init__(self, client: Client, session: ClientSession, record: Grants, pin: Pin) -> None:
        target = pin.target
        self.is_agreed = False
        """Whether the group has agreed to the keeping."""
        self.fence = 0
        """The fence of the session's hold, once the group has agreed. A semaphore has no fence, and gets `_token`."""
        self.is_closed = False
        """Whether threads may no longer acquire the lock locally."""
        self._client = client
        self._service = client.service
        self.clock = client.clock
        self._session = session
        self.target = target
        self._link = self._service.dialer.link
        """The connection over which the request is made. The lock is kept only as long as this one is in use."""
        self._lapses = session.lapses
        """How many gaps the lease has had. A new gap ends the keeping: the embedded group may have freed the lock."""
        self._pid = getpid()
        self._token = new_token()
        """Identifies this request in the group's recall, and in `give_back`."""
        # `_send_request` may replace the call's target with an older one. `others` has this one attached all the same.
        policy = ACQUIRE._replace(is_ignored=True)  # no caller gets its error, so a deletion is still to be reported
        self._call = PendingCall(target, "keep", (self._token,), policy, others=(target,), wake=self, within=session.id)
        self._is_requested = False
        self._is_given_back = False
        self._trusted_until = self.clock()
        """Until when the lock may be used without `_renew`. This is also about the time of the last use."""

        self._permits = 1
        """How many entries at the front of the wait queue are holders."""
        if self.target.arguments:  # only a semaphore has one: its value
            self._permits = self.target.arguments[0]
        self.session_id = session.id
        self.record = record
        self._pin: Pin | None = pin
        """Keeps the attachment alive even if its proxy is collected."""
        self._wait_queue = [_OPENING]
        """The holders, followed by the waiters in the order of their arrival."""
        self._cells = memoryview(bytearray(CELLS))  # `_begin` replaces them with those that the group can read
        self.free_cells = list(range(_OPENING.cell + 1, CELLS))
        """The numbers of the cells that no entry of the wait queue uses."""
        self._decisions = Decisions()
        """Stores the `KeptHandover` of the first thread that closes the wait queue."""
        self._check_holds_at = 0.0
        """When `_endangers_other_holds` next looks at the process's other holds."""
        self.fenced_threads: set[int] = set()
        """The threads whose further holds need no call of `caller_holds.note_kept`."""

    # --- checking the lease and giving the lock back, in any thread

    def _renew(self) -> None:
        """Checks the lease, and trusts it for another `TRUST_S`.

        Gives the lock back instead if the lease is in doubt, or if the caller does not use this session: in a forked
        child, and in a finalizer that runs in the service thread.
        """
        if self.clock() < self._trusted_until + TRUST_S:  # the lock is in constant use
            # Yield the GIL: busy threads would starve the service thread, and delay a recall, for many switch
            # intervals.
            self._client.yield_to_threads()
        until = self.clock() + TRUST_S
        if self._is_leased(until) and getpid() == self._pid and not self._service.thread.is_served_here():
            self._trusted_until = until
        else:
            self.close()

    def _is_leased(self, now: float) -> bool:
        """Whether the session's lease lasts until `now`, and has had no gap since the request."""
        return self._session.runs(now) and self._session.lapses == self._lapses

    def _give_back(self, held: int) -> None:
        """Sends `give_back`, ahead of the caller's next call.

        `held` is the token of the thread that holds the lock, or the number of held permits. 0 means nothing is held.
        """
        if self._is_given_back or getpid() != self._pid:
            return
        service = self._service
        if self.is_agreed:
            call = PendingCall(self.target, "give_back", (self._token, held), RELEASE, within=self._session.id)
            call.unwaited = True
            try:
                self._session.begin(call)
            except BaseException:
                service.abandon(call)
                raise
            self._is_given_back = True
            link = service.dialer.link
            if link is not None:
                link.flush()
        service.wake()

    # --- the protocol with the group, in the service thread

    def step(self, now: float) -> float | None:
        """Advances the protocol. Returns when to be called again, or None if keeping has ended."""
        is_safe = self._is_safe(now)
        if not self._is_requested:
            if not is_safe or len(self._service.periodic_tasks) > KEPT_LOCKS:
                return None
            has_begun = self._begin(now)
            if not has_begun:
                return None
            self._send_request(now)
        idle_at = self._trusted_until + IDLE_S
        if is_safe and now < idle_at and not self._must_give_back(now):
            return idle_at
        self.close()
        if not self._call.finished:  # the group may still agree, so the request is undone
            self._session.abandon(self._call)
        self._service.closers.discard(self.close)
        self._end(idle=now >= idle_at and self.is_agreed)
        return None

    def _is_safe(self, now: float) -> bool:
        """Whether the session and its connection allow a lock to be kept."""
        dialer = self._service.dialer
        if dialer.link is not self._link:  # a recall may have been lost with the connection
            return False
        if dialer.link_without_keeping is not None and dialer.link_without_keeping is self._link:
            return False  # a replica that cannot see this process die would leave a free lock with it for a lease
        return self._session.ready and self._is_leased(now)

    def _must_give_back(self, now: float) -> bool:
        """Whether a thread has closed the wait queue, the group has recalled the lock, or other holds are at risk."""
        return self.is_closed or self._token in self._service.dialer.recalled or self._endangers_other_holds(now)

    def _send_request(self, now: float) -> None:
        """Asks the group for permission to keep the lock. `release` gets the answer."""
        self._is_requested = True
        self._trusted_until = now
        self._service.closers.add(self.close)
        self._call.target = self._oldest_attachment()
        self._session.submit(self._call)

    def _oldest_attachment(self) -> Target:
        """Returns the session's oldest target for this lock, through which the request is made.

        All proxies of one name share the kept lock, so they must refer to the same object. If the object was deleted
        and created again while a proxy was attached, the oldest target refers to the deleted object, and the group
        refuses the request.
        """
        own = self.target
        description = (own.namespace, own.kind, own.arguments)
        for other in self._session.attachment_ids:
            if other.name == own.name and (other.namespace, other.kind, other.arguments) == description:
                return other
        return own

    # --- the group's answer
    #
    # The service thread wakes the caller of a call by releasing the call's `wake`, which is normally a lock. Here this
    # object is the `wake`, so `locked` and `release` are callbacks, and do not concern the kept lock itself.

    def locked(self) -> bool:
        """Whether an answer to the request is waiting to be handled by `release`."""
        return self._call.completed and not (self._call.finished or self._call.abandoned)

    def release(self) -> None:
        """Handles the group's answer to the request: opens the lock to threads, or ends the keeping."""
        call = self._call
        if call.status == Status.OK and not call.lost:
            self.fence = int(call.value)
            self.is_agreed = self.fence != 0  # last, since other threads then read `fence`
        if call.call_slot is not None:
            self._session.finish(call)
        if self.is_agreed:
            self._open()
        # Not an `else`: a lock that was closed before the group agreed can be given back only now.
        if self.is_closed or not self.is_agreed:
            self.close()

    @classmethod
    def count_grant(cls, record: Grants, pin: Pin) -> None:
        """Counts a grant by the group. After enough consecutive ones, asks to keep the object."""
        if not record.count_use():
            return
        record.uses.restart()
        client: object = runtime.client(record.group)  # the client of `dthreading.testing.local` keeps nothing
        if not isinstance(client, runtime.Client) or pin.target.lifetime == Lifetime.PRIVATE:
            return
        now = client._clock()  # noqa: SLF001 - the lease's clock
        elapsed_s = now - record.uses.since
        record.uses.since = now
        if elapsed_s > record.uses.needed * GAP_S:  # the uses were too far apart
            return
        session = client.session_for_keeping()
        if session is not None:
            record.uses.busy_until = now + IDLE_S
            client.add_periodic_task(cls(client, session, record, pin).step)  # the service thread goes on from here

    # --- implemented differently for locks and semaphores

    def _handover_for(self, wait_queue: list[KeptWaiter]) -> KeptHandover:
        """Returns the holds that pass to the group if this is the final copy of the wait queue."""
        raise NotImplementedError

    def forget_lost_hold(self, waiter: KeptWaiter) -> None:
        """Removes the calling thread's hold from the record: it was lost before its acquire could return.

        After an interrupt it is called again for the same waiter, and must not remove another hold.
        """
        raise NotImplementedError

    def identify_hold(self, thread: int) -> KeptWaiter | None:
        """Returns the waiter that stands for the thread's hold until that ends. None without a hold, or once closed."""
        raise NotImplementedError

    # --- the process's other holds

    def endangers(self, other: Record) -> bool:
        """Whether the process holds the object of `other` without using it constantly, which rules out keeping."""
        return other.excludes and not other.is_busy(self.clock()) and other.has(self.session_id)

    def _endangers_other_holds(self, now: float) -> bool:
        """Whether another held lock has ceased to be in constant use. Looks at most once in IDLE_S.

        A new hold of a rarely used lock needs no such check, since its grant closes the wait queue.
        """
        if now < self._check_holds_at:
            return False
        self._check_holds_at = now + IDLE_S
        return any(map(self.endangers, list(nonempty_records)))

    # --- acquiring and releasing

    def pin_for(self, target: Target) -> Pin | None:
        """Returns the attachment through which the lock is kept, unless `target` has its own or the keeping ended."""
        if self.is_closed or target in self._session.attachment_ids:
            return None
        return self._pin

    def add_fenced_thread(self, thread: int) -> None:
        """Adds the thread to `fenced_threads`, which is emptied when it is full."""
        if len(self.fenced_threads) >= FENCED_THREADS_MAX:
            self.fenced_threads.clear()
        self.fenced_threads.add(thread)

    def give_up_cells(self) -> int:
        """Tells the group to ignore the cells, because a thread has found no free one. Returns an arbitrary cell."""
        if (marker := self._session.marker) is not None:
            marker.disown(self._token)
        return _OPENING.cell

    def _holders(self) -> list[KeptWaiter]:
        """Returns the waiters that hold. The result is valid only if the wait queue is found open afterwards."""
        front = self._wait_queue[: self._permits]
        if front and front[0] is _OPENING:
            return []
        return front

    def holder(self, thread: int) -> KeptWaiter | None:
        """Returns the waiter by which that thread holds the lock or a permit, if any. For an RLock, the innermost."""
        for waiter in self._wait_queue[: self._permits]:  # `_holders`, inlined for benchmarks/latency/kept_locks.py
            if waiter is _OPENING:
                break
            if not thread or thread == waiter.thread:  # 0 is ANYBODY
                if self.is_closed:
                    return None
                return waiter
        return None

    def is_open(self) -> bool:
        """Whether the wait queue is still open, so that whatever the caller has just read from it is valid.

        The wait queue is first closed if the lease is in doubt, or if this process is a forked child.
        """
        if self.clock() >= self._trusted_until or getpid() != self._pid:
            self._renew()
        return not self.is_closed

    def enter(self, waiter: KeptWaiter) -> bool:
        """Joins the wait queue, and returns whether the waiter holds at once. If not, call `wait_for_turn`."""
        wait_queue = self._wait_queue
        self._cells[waiter.cell] = 1
        # `_renew` closes the wait queue if the lease is in doubt, in a forked child, and in the service thread.
        if self.clock() >= self._trusted_until or getpid() != self._pid or _get_ident() == self._service.thread.ident:
            self._renew()
        # The holder of an RLock re-enters it ahead of all waiters.
        if waiter.outer:
            wait_queue.insert(0, waiter)
        else:
            wait_queue.append(waiter)
        # The first test is only a shortcut, for benchmarks/latency/kept_locks.py.
        return (waiter in wait_queue[:1] or waiter in self._holders()) and not self.is_closed

    def wait_for_turn(self, waiter: KeptWaiter, blocking: bool, timeout: float) -> bool:
        """Waits for the waiter's turn, and returns True if it holds. The timeout, or IDLE_S, closes the wait queue.

        Otherwise the wait queue has closed, and it is this thread's turn to ask the group. The caller must call
        `remove_waiter` once it has asked, so that the waiters keep their order.
        """
        if self._wait(waiter, self.seconds_to_wait(blocking, timeout)) and self.is_open():
            return True
        self.close()
        if self.was_handed_over(waiter):  # it was among the holders when the wait queue closed
            # A lost hold with outer levels must stay on record, since the thread has yet to release those.
            if waiter.outer or self.is_valid():
                return True
            self.forget_lost_hold(waiter)
        elif waiter not in list(self._wait_queue):
            return True  # it held the Lock, and another thread has already released it
        self._wait(waiter, IDLE_S)  # lets the earlier waiters ask the group first
        return False

    def seconds_to_wait(self, blocking: bool, timeout: float) -> float:
        """Returns how long an acquire with these arguments waits locally, before it closes the wait queue."""
        if not blocking:
            seconds = 0.0
        elif timeout < 0:
            seconds = IDLE_S
        else:
            seconds = min(timeout, IDLE_S)
        if not self.is_agreed:  # even a non-blocking acquire waits for the group's permission
            seconds = min(max(seconds, OPENING_S), self._opening_s)
        return seconds

    def is_valid(self) -> bool:
        """Whether the holds that were handed over to the group are still valid."""
        return self._client.holds_are_valid(self.session_id)

    def is_full(self) -> bool:
        """Whether the wait queue is open, and a thread that joined it would have to wait for a holder."""
        return len(self._holders()) == self._permits and not self.is_closed

    def _wait(self, waiter: KeptWaiter, seconds: float) -> bool:
        """Sleeps until the waiter holds or has been removed. In a closed wait queue, sleeps until the waiter is first.

        Returns False if the time runs out or the wait queue closes meanwhile.
        """
        was_closed = self.is_closed
        deadline = self.clock() + deadlines.at_most(seconds)
        waiter.wake.acquire(False)  # locks it if need be, so that `sleep_on` blocks until it is released
        while True:
            front = self._wait_queue[:1] if was_closed else self._holders()
            # Search a copy: without the GIL, a search of the wait queue itself could miss an entry that moves up.
            if waiter in front or waiter not in list(self._wait_queue):
                return True
            remaining = deadline - self.clock()
            if remaining <= 0 or self.is_closed is not was_closed:
                return False
            self._client.sleep_on(waiter.wake, remaining)

    def leave(self, waiter: KeptWaiter) -> bool:
        """Releases the hold of a waiter that `holder` has returned.

        Returns False if the caller must release in the group: the hold has passed there, or is no longer in the wait
        queue.
        """
        if self.clock() >= self._trusted_until:
            self._renew()
        has_left = self.remove_waiter(waiter)
        if has_left and not self.is_closed:
            return True
        self.close()
        return has_left and not self.was_handed_over(waiter)

    def remove_waiter(self, waiter: KeptWaiter) -> bool:
        """Removes the waiter from the wait queue and wakes the next. Returns False if it was removed already."""
        wait_queue = self._wait_queue
        try:
            wait_queue.remove(waiter)
        except ValueError:
            return False
        if not self.is_closed:  # otherwise the waiter may have become a holder in the group
            self._cells[waiter.cell] = 0
            self.free_cells.append(waiter.cell)
        if wait_queue:
            self._wake_front()
        return True

    def _wake_front(self) -> None:
        """Wakes all holders, since a thread that leaves cannot know how many others have just left."""
        for waiter in self._wait_queue[: self._permits]:
            if waiter.wake.locked():  # otherwise its thread is awake, and checks the wait queue before it sleeps
                try:  # noqa: SIM105 - `suppress` would add a tenth in benchmarks/latency/kept_locks.py
                    waiter.wake.release()
                except RuntimeError:  # another thread has just woken it
                    pass

    # --- closing

    def was_handed_over(self, waiter: KeptWaiter) -> bool:
        """Whether that waiter has become a hold in the group. The caller must have called `close`."""
        return waiter in self._decisions["handover"].holders

    def close(self) -> None:
        """Ends the keeping: turns the holders into ordinary holders in the group, and wakes the waiters.

        It never waits, and any thread may call it, also repeatedly. Each caller performs all steps, since the first one
        may be interrupted or slow. So once a thread has called it, the record has the holders.
        """
        self.is_closed = True
        keeping.pop(self, None)
        handover = self._decisions.decide("handover", self._handover_for(list(self._wait_queue)))
        self._give_back(handover.holder_or_permits)
        self.record.take_handover(handover.holds)  # after `_give_back`, which a holder's release must not overtake
        for waiter in handover.holders:
            with contextlib.suppress(ValueError):
                self._wait_queue.remove(waiter)
            with contextlib.suppress(RuntimeError):
                waiter.wake.release()
        self._wake_front()

    # --- the steps of the service thread, which alone sets `record.kept`

    def _begin(self, now: float) -> bool:
        """Lets the proxies find this object. Returns False if the lock is kept already, or may not be kept now."""
        if self.record.kept is not None:
            return False
        keeping[self] = None  # first, so that a concurrent grant is either found below or closes this wait queue
        self._check_holds_at = now + IDLE_S
        if any(self.endangers(other) for other in all_records() if other is not self.record):
            self.close()
            self._end(idle=False)
            return False
        if (marker := self._session.marker) is not None:
            self._cells = marker.begin_keeping(self._token) or self._cells
        self.record.kept = self
        return True

    def _open(self) -> None:
        """Lets the first waiters hold, now that the group has agreed."""
        self.remove_waiter(_OPENING)

    def _end(self, *, idle: bool) -> None:
        """Starts a new count of uses. Unless the object fell idle, the next attempt to keep it needs more of them."""
        record = self.record
        self._pin = None
        if (marker := self._session.marker) is not None:
            marker.end_keeping(self._token)
        if record.kept is self:
            record.kept = None
        if idle:
            record.uses.needed = USES
        else:
            record.uses.needed = min(2 * record.uses.needed, USES_MAX)
        record.uses.restart()
        now = self.clock()
        record.uses.since = now
        if self.is_agreed:
            record.uses.busy_until = now if idle else now + IDLE_S
        if idle:
            record.stop_keeping_others(self.session_id)  # a thread may still hold it


class KeptLock(KeptPrimitive):
    """A kept Lock or RLock."""

    record: LockHolds
    _opening_s = IDLE_S

    def _handover_for(self, wait_queue: list[KeptWaiter]) -> KeptHandover:
        first = wait_queue[0] if wait_queue else _OPENING
        holds = []
        if first.thread != ANYBODY:  # otherwise the wait queue is empty or has never opened
            holds.append(HeldGrant(first.thread, None, self.session_id, self.fence, inner=first.outer))
        # Each level of an RLock has an entry, the innermost one first.
        return KeptHandover(wait_queue[: first.outer + 1], first.thread, iter(holds))

    def forget_lost_hold(self, waiter: KeptWaiter) -> None:
        self.record.forget(HeldGrant(waiter.thread, None, self.session_id, self.fence))

    def identify_hold(self, thread: int) -> KeptWaiter | None:
        innermost = self.holder(thread)
        if innermost is None:
            return None
        levels = self._wait_queue[: innermost.outer + 1]
        return levels[-1] if levels and not self.is_closed else None

    def _end(self, *, idle: bool) -> None:
        self.record.stay_attached(self._pin)
        super()._end(idle=idle)


class KeptSemaphore(KeptPrimitive):
    """A kept semaphore. A thread releases here only what it has acquired here; other releases go to the group."""

    record: ThreadGrants
    _opening_s = OPENING_S

    def __init__(self, client: runtime.Client, session: ClientSession, record: ThreadGrants, pin: Pin) -> None:
        super().__init__(client, session, record, pin)
        self._forgotten: dict[KeptWaiter, UndoLog] = {}
        """For each waiter, the permit that `forget_lost_hold` has removed from the record."""

    def _handover_for(self, wait_queue: list[KeptWaiter]) -> KeptHandover:
        places = 1 if _OPENING in wait_queue else self._permits  # nobody behind the placeholder holds a permit
        holders = wait_queue[:places]
        permits = [HeldGrant(holder.thread, None, self.session_id) for holder in holders if holder.thread != ANYBODY]
        return KeptHandover(holders, len(permits), iter(permits))

    def forget_lost_hold(self, waiter: KeptWaiter) -> None:
        removed = self._forgotten.setdefault(waiter, [])
        if not removed:
            self.record.remove(waiter.thread, 1, removed, self.session_id)

    def identify_hold(self, thread: int) -> None:
        """Passes the thread's permits to the group. No waiter would do, since a release removes the oldest one."""
        if self.holder(thread) is not None:
            self.close()

    def is_crowded(self) -> bool:
        """Whether too many permits are held to go on keeping it."""
        return self._permits > HOLDERS_MAX and len(self._wait_queue) > HOLDERS_MAX


# --- the proxy's side

TIMEOUT_MIN_S: Final = 1e-6
"""The timeout for a call whose time has run out already. 0 would turn the acquire into a non-blocking one."""

_new_tuple: Final = tuple.__new__
"""Makes a NamedTuple without its slow Python `__new__`. `benchmarks/latency/kept_locks.py` shows the gain."""


class Keepable(Releasable, Proxy):
    """The base of the proxies of locks and semaphores. It acquires and releases while the process keeps the object.

    The wait queue may close at any moment, so each method here can fall back on a call to the group.
    """

    attempts: Iterable[bool] = ()
    """Always empty, so that the handle skips its fast path for private locks: see `LocalOwnable.attempts`."""

    @property
    def label(self) -> Target:
        return self.target

    def ask_to_acquire(self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None) -> bool:
        """Acquires in the group. `timeout` is -1 for no limit, and `begun` is called once the call is queued."""
        raise NotImplementedError

    def undo_waiter(self, kept: KeptPrimitive, waiter: KeptWaiter) -> None:
        """Releases a waiter that was handed over to the group while its acquire was interrupted."""
        raise NotImplementedError

    def has_given_name(self) -> bool:
        """Whether the object was made with `name=`, so that only a process that holds it may release it."""
        named = self.named
        return named.lifetime == Lifetime.NAMED or bool(named.flags)  # temporary objects and test runs have flags

    def join_keeping(self, kept: KeptPrimitive) -> bool:
        """Lets this proxy use the wait queue. Returns False if it has another value, which the group would refuse.

        An unattached proxy adopts the wait queue's attachment. If it attached later, after the object was deleted and
        made again, it would release holds of the old object into the new one.
        """
        target = self.target
        if target.arguments != kept.target.arguments:
            return False
        if (pin := kept.pin_for(target)) is not None:
            self.target = pin.target
            self.pin = pin
        return True

    def _acquire_kept(self, kept: KeptPrimitive, thread: int, outer: int, blocking: bool, timeout: float) -> bool:
        """Acquires through the wait queue, or in the group if the wait queue closes first.

        `outer` is the number of levels of an RLock that this thread holds already. This is one function because it is
        the hot path, and because an interrupt at any step must take the waiter out of the wait queue.
        """
        if self.target is not kept.target and not self.join_keeping(kept):
            return self.ask_to_acquire(blocking, timeout)
        if current_limit() is not None and not outer and deadlines.has_passed():
            return self.ask_to_acquire(blocking, timeout)  # which raises
        # An acquire that may not wait fails without joining the wait queue, whose timeout would end the keeping.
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
                # A signal handler that acquires a lock during the wait calls `give_way`: see `begin_wait`.
                give_way = functools.partial(self._give_up_waiter, kept, [waiter])
                nested_waits.begin_wait(give_way)
                is_held = kept.wait_for_turn(waiter, blocking, timeout)
                granted = nested_waits.end_wait(give_way) and is_held
            if granted:
                # `fencing` must know of the hold, so that changes which are made under it name its session.
                if thread not in kept.fenced_threads and caller_holds.note_kept(kept, thread):
                    kept.add_fenced_thread(thread)
                return granted
            # The wait queue has closed.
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
                nested_waits.end_wait(give_way)
                give_way()
            raise

    def _give_up_waiter(self, kept: KeptPrimitive, pending: list[KeptWaiter]) -> None:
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

    def _release_kept(self, kept: KeptPrimitive, thread: int) -> bool:
        """Releases the thread's hold locally. Returns False if the caller has to release in the group instead."""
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
