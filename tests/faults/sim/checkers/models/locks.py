# SPDX-License-Identifier: Apache-2.0
"""Models of the locks and Condition: the holder, the waiters for the lock, and the waiters for a notification."""

from dataclasses import dataclass
from typing import Any

from tests.faults.sim.checkers.models.base import Caller, Keepable, Model, Raises, Waiting


class Lock(Keepable):
    """One holder, and waiters served in FIFO order. Any thread may release a Lock."""

    kind = "Lock"
    reads = ("locked", "holder")
    undoable = frozenset({"acquire", "keep"})

    def made(self) -> None:
        self.holder: tuple[int, int] | None = None
        self.depth = 0
        self.fence: Any = 0
        self.waiting = self.line()

    def kept(self) -> bool:
        return super().kept() or self.pins > 0

    @property
    def is_local(self) -> bool:
        return self.holder is not None and not self.depth

    def do_keep(self, caller: Caller, token: int) -> Any:
        if self.is_local or not self.is_known_to(caller.session):
            return False
        if self.holder is None:
            return self.take(caller.session, token, 0)
        return self.park(caller, self.waiting, token, 0)

    def do_give_back(self, caller: Caller, token: int, thread: int) -> None:
        if self.is_local and self.holder == (caller.session, token):
            self._come_back(thread)

    def _come_back(self, thread: int, *, lost: bool = False) -> None:
        assert self.holder is not None
        deferred = self.deferred()
        self.holder, self.depth = (self.holder[0], thread), 1
        if not thread:
            self.pass_on()
        if lost:
            self.fence = 0
        self.replay(deferred)

    def do_acquire(self, caller: Caller, blocking: bool, thread: int) -> Any:
        if self.holder is None:
            return self.answer(caller.operation, self.take(caller.session, thread, 1))
        return self.park(caller, self.waiting, thread, 1) if blocking else False

    def do_release(self, caller: Caller, fence: int | None) -> None:
        self.same(fence)
        if self.holder is None or (self.is_strict and self.holder[0] != caller.session):
            raise Raises("runtime")
        self.pass_on()

    def answer(self, operation: str, fence: Any) -> Any:
        """Return the result of an acquire."""
        return fence

    def take(self, session: int, thread: int, depth: int) -> Any:
        """Make a thread the holder."""
        assert self.holder is None
        self.holder, self.depth = (session, thread), depth
        self.fence = self.reference.pledge(self)
        self.reference.has(session, self)
        return self.fence

    def same(self, fence: int | None) -> None:
        """Raise LockLost if the fence is not that of the latest grant."""
        if fence is not None and fence != self.fence:
            raise Raises("lock_lost")

    def owned(self, session: int, thread: int) -> bool:
        """Return whether a Condition considers it owned. Any thread will do, but with a name only of that session."""
        return self.holder is not None and self.depth > 0 and (self.holder[0] == session or not self.is_strict)

    def pass_on(self) -> None:
        """Free the lock, and grant it to the first waiter if there is one."""
        assert self.holder is not None
        self.reference.has_not(self.holder[0], self)
        self.holder, self.depth = None, 0
        waiting = self.first(self.waiting)
        while waiting is not None and not waiting.data:
            if not self.waiting and self.is_known_to(waiting.caller.session):
                self.told(waiting, self.take(waiting.caller.session, waiting.thread, 0))
                return
            self.told(waiting, False)
            waiting = self.first(self.waiting)
        if waiting is not None:
            self.grant(waiting)

    def grant(self, waiting: Waiting) -> None:
        """Grant the lock to a waiter."""
        fence = self.take(waiting.caller.session, waiting.thread, waiting.data)
        if isinstance(waiting.owner, Condition):
            waiting.owner.has_lock_again(waiting, fence)
        else:
            self.told(waiting, self.answer(waiting.caller.operation, fence))

    def taken_back(self, caller: Caller, value: Any) -> None:
        if value is not False and value == self.fence and self.holder is not None and self.holder[0] == caller.session:
            if self.is_local:
                self._come_back(0)
            elif caller.operation != "keep":
                self.pass_on()

    def ended(self, session: int) -> None:
        if self.is_local and self.holder is not None and self.holder[0] == session:
            self._come_back(0, lost=True)
        elif self.holder is not None and self.holder[0] == session:
            self.pass_on()
            if self.holder is None:
                self.fence = 0

    def initial(self) -> bool:
        return self.holder is None

    def view(self) -> tuple[Any, ...]:
        holding = None if self.holder is None else (*self.holder, self.fence, self.depth)
        return (self.holder is not None, holding)


class RLock(Lock):
    """A lock that its holder may acquire again, and that no other thread may release."""

    kind = "RLock"
    undoable = frozenset({"acquire", "acquire_restore", "keep"})

    def do_acquire(self, caller: Caller, blocking: bool, thread: int) -> Any:
        if self.owned(caller.session, thread):
            self.depth += 1
            return (self.fence, self.depth)
        return super().do_acquire(caller, blocking, thread)

    def do_release(self, caller: Caller, fence: int | None, thread: int = 0) -> Any:
        self._mine(caller, fence, thread)
        if self.depth > 1:
            self.depth -= 1
            return self.depth
        self.pass_on()
        return 0

    def do_release_save(self, caller: Caller, thread: int, fence: int | None = None) -> Any:
        self._mine(caller, fence, thread)
        saved = (self.depth, self.fence)
        self.pass_on()
        return saved

    def do_acquire_restore(self, caller: Caller, thread: int, depth: int) -> Any:
        if self.owned(caller.session, thread):
            raise Raises("runtime")
        if self.holder is None:
            return self.take(caller.session, thread, depth)
        return self.park(caller, self.waiting, thread, depth)

    def _mine(self, caller: Caller, fence: int | None, thread: int) -> None:
        self.same(fence)
        if not self.owned(caller.session, thread):
            raise Raises("runtime")

    def owned(self, session: int, thread: int) -> bool:
        return self.holder == (session, thread) and self.depth > 0

    def answer(self, operation: str, fence: Any) -> Any:
        return fence if operation == "acquire_restore" else (fence, 1)

    def taken_back(self, caller: Caller, value: Any) -> None:
        if caller.operation != "acquire":
            super().taken_back(caller, value)
        elif value is not False and value[0] == self.fence and self.holder and self.holder[0] == caller.session:
            self.depth -= 1
            if not self.depth:
                self.pass_on()


class Condition(Model):
    """A wait releases the lock, and returns once it holds it again after a notification or a timeout."""

    kind = "Condition"
    reads = ("waiters",)
    followed = frozenset({"wait", "resume_wait"})

    def made(self) -> None:
        self.waiting = self.line()
        self.pins = 0
        self.locks: dict[Waiting, Lock] = {}
        """The lock that each waiter released. A deleted lock differs from a new one with the same name."""
        self.unnotified: list[Waiting] = []
        """The waiters in either queue that were not notified."""
        self.unheard: dict[tuple[int, int], bool] = {}
        """The (session, call slot) of "notified" answers that may not have been delivered."""
        self.taken: dict[tuple[int, int], tuple[int, bool]] = {}
        """By session and call slot, the depth of a wait that has lost its place, and whether it was notified."""

    def kept(self) -> bool:
        return super().kept() or self.pins > 0

    def do_wait(self, caller: Caller, handle: int, thread: int, fence: int | None) -> Any:
        lock = self._lock(caller, handle, thread, fence)
        lock.pins += 1
        self.pins += 1
        # A waiter's data is the recursion depth for the lock to restore.
        parked = self.park(caller, self.waiting, thread, lock.depth)
        self.unnotified.append(self.waiting[-1])
        self.locks[self.waiting[-1]] = lock
        lock.pass_on()
        return parked

    def do_resume_wait(self, caller: Caller, handle: int, thread: int, depth: int, is_notified: bool) -> Any:
        lock = self.reference.meant(caller.session, handle)
        assert isinstance(lock, Lock)
        assert self.taken.pop((caller.session, caller.call_slot)) == (depth, is_notified), "it resumes another wait"
        self.reference.seen.append("taken back: a Condition's wait")
        lock.pins += 1
        self.pins += 1
        parked = self.park(caller, self.waiting, thread, depth)
        waiting = self.waiting[-1]
        self.unnotified += [] if is_notified else [waiting]
        self.locks[waiting] = lock
        self.timed_out(waiting)
        return parked

    def taken_back(self, caller: Caller, value: Any) -> None:
        lock = self.reference.objects[self.arguments[:2]]
        assert isinstance(lock, Lock)
        self.reference.touched.add(lock.key)
        self.taken[caller.session, caller.call_slot] = lock.depth, value[0]
        self.heard(caller)
        self.notify(int(value[0]))
        lock.pass_on()

    def do_notify(self, caller: Caller, handle: int, thread: int, n: int, fence: int | None) -> None:
        self._lock(caller, handle, thread, fence)
        self.notify(len(self.waiting) if n == -1 else n)

    def _lock(self, caller: Caller, handle: int, thread: int, fence: int | None) -> Lock:
        lock = self.reference.meant(caller.session, handle)
        assert isinstance(lock, Lock)
        assert (*lock.key, lock.kind) == self.arguments, "the workloads pass a Condition its own lock"
        lock.same(fence)
        if not lock.owned(caller.session, thread):
            raise Raises("runtime")
        return lock

    def notify(self, n: int) -> None:
        """Move the first `n` waiters to the lock's queue."""
        for waiting in self.waiting[:n]:
            waiting.leave()
            self.unnotified.remove(waiting)
            self._to_lock(waiting)

    def _to_lock(self, waiting: Waiting) -> None:
        lock = self.locks[waiting]
        if lock.gone:
            self._unpin(waiting)
            self.unnotified = [other for other in self.unnotified if other is not waiting]
            self.refused(waiting, "gone")
        elif lock.holder is None:
            lock.grant(waiting)
        else:
            lock.waiting.append(waiting)
            waiting.line = lock.waiting

    def has_lock_again(self, waiting: Waiting, fence: Any) -> None:
        """Complete a wait that has reacquired the lock."""
        self._unpin(waiting)
        notified = waiting not in self.unnotified
        if notified:
            self.unheard[waiting.caller.session, waiting.caller.call_slot] = True
            self.reference.has(waiting.caller.session, self)
        else:
            self.unnotified.remove(waiting)
        self.told(waiting, (notified, fence))

    def _unpin(self, waiting: Waiting) -> None:
        self.pins -= 1
        self.locks.pop(waiting).pins -= 1

    def timed_out(self, waiting: Waiting) -> None:
        if waiting.line is self.waiting:
            waiting.leave()
            self._to_lock(waiting)

    def left(self, waiting: Waiting, line: list[Waiting]) -> None:
        self._unpin(waiting)
        self.taken[waiting.caller.session, waiting.caller.call_slot] = waiting.data, waiting not in self.unnotified
        if waiting in self.unnotified:
            self.unnotified.remove(waiting)
        else:
            self.notify(1)  # a notification is never lost to a waiter that has gone

    def heard(self, caller: Caller) -> None:
        self.unheard.pop((caller.session, caller.call_slot), None)
        if not any(session == caller.session for session, _ in self.unheard):
            self.reference.has_not(caller.session, self)

    def ended(self, session: int) -> None:
        gone = [key for key in self.unheard if key[0] == session]
        for key in gone:
            del self.unheard[key]
        self.notify(len(gone))

    def initial(self) -> bool:
        return not self.unheard

    def view(self) -> tuple[Any, ...]:
        return (len(self.waiting),)


@dataclass(eq=False, slots=True)
class Share:
    """One grant of a ReadWriteLock."""

    key: tuple[str, str]
    session: int
    thread: int
    writes: bool
    fence: Any = None


class ReadWriteLock(Model):
    """Many readers or one writer, in FIFO order, except for a thread that already holds the lock."""

    kind = "ReadWriteLock"
    reads = ("state",)
    undoable = frozenset({"acquire"})

    def made(self) -> None:
        self.inside: list[Share] = []
        self.waiting = self.line()

    def do_acquire(self, caller: Caller, blocking: bool, thread: int, writes: bool) -> Any:
        own = [one for one in self.inside if (one.session, one.thread) == (caller.session, thread)]
        if any(one.writes >= writes for one in own) or (not self.waiting and self.has_room(writes)):
            return self.enter(caller.session, thread, writes)
        return self.park(caller, self.waiting, thread, writes) if blocking else False

    def do_release(self, caller: Caller, fence: int) -> None:
        if not any((one.session, one.fence) == (caller.session, fence) for one in self.inside):
            raise Raises("lock_lost")
        self.taken_back(caller, fence)

    def has_room(self, writes: bool) -> bool:
        """Return whether another reader or writer can enter."""
        return not any(writes or one.writes for one in self.inside)

    def enter(self, session: int, thread: int, writes: bool) -> Any:
        """Grant the lock, and return the fence."""
        share = Share(self.key, session, thread, writes)
        share.fence = self.reference.pledge(share)
        self.inside.append(share)
        self.reference.has(session, self)
        return share.fence

    def go_on(self) -> None:
        """Grant the lock to all waiters that can now enter."""
        while self.waiting and self.has_room(self.waiting[0].data):
            waiting = self.waiting[0]
            waiting.leave()
            self.told(waiting, self.enter(waiting.caller.session, waiting.thread, waiting.data))

    def timed_out(self, waiting: Waiting) -> None:
        super().timed_out(waiting)
        self.go_on()

    def left(self, waiting: Waiting, line: list[Waiting]) -> None:
        self.go_on()

    def taken_back(self, caller: Caller, value: Any) -> None:
        self.inside = [one for one in self.inside if one.fence != value]
        if all(one.session != caller.session for one in self.inside):
            self.reference.has_not(caller.session, self)
        self.go_on()

    def ended(self, session: int) -> None:
        self.inside = [one for one in self.inside if one.session != session]
        self.go_on()

    def initial(self) -> bool:
        return not self.inside

    def view(self) -> tuple[Any, ...]:
        writing = sum(one.writes for one in self.inside)
        return ((len(self.inside) - writing, writing),)
