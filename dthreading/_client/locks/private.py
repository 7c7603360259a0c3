# SPDX-License-Identifier: Apache-2.0
"""The private Lock, RLock and ReadWriteLock, which work inside one process until another process needs them.

A private Lock or RLock wraps one of the interpreter's own locks, the *local lock*, and is nearly as fast. When it is
pickled or the process forks, it *moves* to the group (see `handles.private`). The move *closes* the local lock. From
then on only the *counterpart* is valid, which is the proxy of the lock in the group.

The race
--------
Other threads go on using the lock while it moves, and a mutex against that would slow down every acquire. Suppose that
the moving thread finds the local lock free, and another thread acquires it a moment later. If the move then closed the
lock as free, another process could acquire the counterpart, and the lock would have two holders.

So the two sides act in opposite orders, which is safe with and without the GIL:

- A user of the lock first acquires or releases the local lock, and *then* calls `confirm_open`.
- The move first publishes a `CloseAttempt`, *then* reads the holder, and then completes the attempt.

`confirm_open` makes an unfinished attempt fail, and the move starts over. So either the move sees what the user did, or
the user learns that the lock has closed, and repeats its step in the group.

Three ways to close
-------------------
- The lock is free. The counterpart need not even exist in the group, since its first user creates it.
- The lock is held. The move acquires the counterpart for the holder, who must still be the same afterwards.
- The lock changes holders faster than the group answers. The move acquires it itself, and closes it as free.

A private ReadWriteLock is simpler: a mutex guards its state, and a move takes that mutex.
"""

# ruff: noqa: B007 - `for taken in ...`: see `process.interpreter`
# ruff: noqa: SLF001 - the private methods of locks: see `process.interpreter`

import _thread
import contextlib
import functools
import itertools
import operator
import weakref
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, ClassVar, Final
lazy from collections.abc import Callable, Iterable

from dthreading._client.handles.private import Local, Monitor, Monitored, Moved, share_timeout_s, sharing
from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.holds import caller_holds
from dthreading._client.holds.forks import generation, is_inherited
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.locks.shared import LockProxy, OwnableProxy, ReadWriteLockProxy, RLockProxy, refuse_upgrade
from dthreading._client.locks.with_statement import Releasable
from dthreading._client.naming.names import Name, Site
from dthreading._client.process import deadlines
from dthreading._client.process.interpreter import NOBODY, Decisions, Exit, LocalHolder, holder_of, wait_for_exits
from dthreading._client.process.threads import token_of, token_of_unknown_holder
from dthreading._client.session.calls import ACQUIRE, RELEASE, RESTORE, TRY_ACQUIRE, Answer
from dthreading._system.os_calls import monotonic
from dthreading.errors import GroupUnreachable

UNKNOWN_HOLDER: Final = LocalHolder(ident=0, depth=1)
"""Stands for the holder of a Lock, since the interpreter does not record which thread has acquired one."""


class CloseAttempt(Decisions):
    """One attempt of a move to close a local lock. It settles two races, without a mutex.

    First, the move and the lock's users race to decide the outcome. If a user calls `settle` before the move calls
    `close`, the attempt fails, since the holder that the move has read may be out of date.

    Second, if the lock was closed while held, the move has acquired the counterpart for the holder. Several threads may
    take that hold for theirs, since a Lock has no owner. Only the first to *claim* it may use or release it.
    """

    __slots__ = ()

    def close(self, holder: LocalHolder) -> bool:
        """Tries to close with that holder, who then holds the group's lock. Returns whether it succeeded."""
        return self.decide("holder", holder) is not None

    def settle(self) -> LocalHolder | None:
        """Makes the attempt fail if it is undecided. Returns the holder that it has closed with; None if it failed."""
        holder: LocalHolder | None = self.decide("holder", None)
        return holder

    def claim(self, claimant: object) -> bool:
        """Returns True to the first claimant only, which takes over the hold that has moved to the group.

        A claimant is a new object that stands for one call.
        """
        return self.decide("claimant", claimant) is claimant


# --- closing the local lock of a Lock or RLock

ACQUIRE_EVERY: Final = 3
"""In one of this many attempts, a move acquires the local lock itself, in case its holder keeps changing."""

ACQUIRE_S: Final = 0.02
"""How long the move then waits for the local lock."""


def _close_lock(local: LocalOwnable[Any]) -> None:
    """Tries to close the local lock until that succeeds. The caller has routed all releases through `_release`."""
    attempts = 0
    while local.confirm_open() and not close_free(local):
        wait_for_exits()  # a release that began before that routing does not check for a closing
        attempts += 1
        if attempts % ACQUIRE_EVERY == 0:
            _acquire_and_close(local)
        else:
            _close_held(local)


def close_free(local: LocalOwnable[Any]) -> bool:
    """Closes the local lock if it is free. Returns whether it did."""
    closing = local.closing = CloseAttempt()
    return local.holder() is NOBODY and closing.close(NOBODY)


def _acquire_and_close(local: LocalOwnable[Any]) -> None:
    """Tries to acquire the local lock, and to close it as free."""
    taken = False
    try:
        for taken in map(local.lock.acquire, (True,), (ACQUIRE_S,)):  # noqa: B912
            break
        # A greater depth means that this thread held the RLock already, so it is not free.
        if taken and local.confirm_open() and local.holder().depth == 1:
            # This thread excludes all others, so the closing is decided before they can see it and make it fail.
            closing = CloseAttempt()
            closing.close(NOBODY)
            local.closing = closing
    finally:
        if taken:
            with contextlib.suppress(RuntimeError):  # a signal handler has released it
                local.lock.release()


def _close_held(local: LocalOwnable[Any]) -> None:
    """Acquires the counterpart for the holder and closes the local lock, unless the holder leaves meanwhile.

    The call to the group takes time, so the holder is read again afterwards. If it has changed, the counterpart is
    released and the lock stays local.
    """
    holder = local.holder()
    if holder is NOBODY:
        return
    counterpart = local.counterpart = local.counterpart or local.make_counterpart()
    token, (fence, session) = local.acquire_for(holder, counterpart)
    if not session or fence is False:  # without an answer, or with a refusal
        raise GroupUnreachable(f"{counterpart.target} is held, so it cannot be shared while the group does not answer")
    try:
        # Any use of the lock makes a closing fail, so each one has the depth that the holder has at that moment.
        while local.confirm_open():
            closing = local.closing = CloseAttempt()
            now = local.holder()
            if now is NOBODY or now.ident != holder.ident:
                break
            counterpart.holds.note(HeldGrant(token, None, session, fence, inner=now.depth - 1))
            caller_holds.note_moved(counterpart.holds, token, session)
            closing.close(now)
    finally:
        if local.confirm_open():  # the hand-over has failed
            counterpart.holds.forget_all()
            counterpart.call("release", counterpart.release_arguments(token, fence), RELEASE)


# --- Lock and RLock

POLL_S: Final = 0.02
"""A thread that waits for the local lock checks after this long whether it has moved, and then doubles the interval.

It has to poll, since nothing wakes it if the lock was shared while held, and is then released in the group.
"""

POLL_S_MAX: Final = 1.0
"""The longest interval between two such checks."""

_NO_TIMEOUT: Final = -1

_NON_BLOCKING: Final = itertools.repeat(False)


class LocalOwnable[P: OwnableProxy](Local[P], Releasable):
    """The base of the private Lock and RLock: the local lock, and its move to the group.

    Every acquire and release of the local lock must be followed by `confirm_open`, as the module's docstring explains.
    An acquire does that in `confirm_acquire`, and a release in `_release`.

    But a release is usually the local lock's C method, which is fast, and which no interrupt can split. That method
    cannot call `confirm_open`. So a move first *routes* releases through `_release`. The handle's `release()` calls
    this object's `__call__` slot, and its `with` statement calls the `__call__` slot of `exit`. Routing assigns to
    both:

    | state | the valid lock | releases go to | set by |
    |---|---|---|---|
    | open | the local one | the local lock's C methods | `_route_directly` |
    | open, of a subclass that overrides a method | the local one | `_release` | `_route_weakly` |
    | moving | the local one, until `_close_lock` closes it | `_release` | `_route_through` |
    | closed by a fork, and not used since | its counterpart, which `follow` makes | `_release` | `_route_weakly` |
    | moved | its counterpart | the counterpart; `_release` for blocks that were running | `finish_move` |
    """

    __slots__ = ("__call__", "attempts", "closing", "exit")  # the handle reads these, and slots are the fastest to read

    __call__: Any
    """The function that releases the lock, as the table above shows."""
    release: Any = property(operator.attrgetter("__call__"))

    make_lock: ClassVar[Callable[[], Any]]
    """Makes the interpreter's own lock."""

    conditions: Any = None
    """The `LockConditions`, if any Condition uses this lock. Naming that class here would make an import cycle."""
    counterpart: P | None = None
    """The proxy in which a move has acquired the lock or queued a waiter, if any."""
    _generation = 0
    """The `generation` of the process whose fork has closed the local lock."""
    _release_count = 0
    """How often `_release` has begun to take effect. `exit_interrupted` uses it to avoid a second release."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, is_plain: bool = True) -> None:
        """`is_plain` is false if the handle's class overrides `acquire` or `release`, which `with` then has to call."""
        Local.__init__(self, handle, chosen)
        self.lock = type(self).make_lock()
        """The local lock."""
        self.attempts: Iterable[bool] = ()
        """The handle's fast path: each step of this iterator tries to acquire the local lock, and gives the result.

        It is empty, which turns the fast path off, until `_begin_use` has run.
        """
        self.closing: CloseAttempt | None = None
        """The latest attempt to close the local lock. None until a move begins, and after a failed one."""
        self._is_plain = is_plain
        self.exit = Exit() if is_plain else None
        self._route_directly()
        self.register()

    # --- implemented differently by Lock and RLock

    def holder(self) -> LocalHolder:
        """Returns the holder of the local lock, or NOBODY."""
        raise NotImplementedError

    def _release_closed(self) -> None:
        """Frees the closed local lock, so that its waiters go on to the group."""
        raise NotImplementedError

    def _release(self, *error: Any) -> None:
        """Releases in a way that is safe during and after a move. `error` has the arguments of `__exit__`, if any."""
        raise NotImplementedError

    def acquire_for(self, holder: LocalHolder, counterpart: P) -> tuple[int, Answer]:
        """Acquires one level of the counterpart. Returns the holder's token, and the answer with its fence."""
        raise NotImplementedError

    # --- its state

    @property
    def label(self) -> str:
        return f"a private {self.cls.__name__}"

    def confirm_open(self) -> bool:
        """Returns whether the local lock is still the valid one. If so, a move sees all that this thread has done.

        This is more than a query. It makes an unfinished `CloseAttempt` fail, so that the move reads the holder again.
        """
        closing = self.closing
        return closing is None or closing.settle() is None

    def follow(self) -> P:
        """Returns the proxy of a closed lock. If a fork has put off the last step of the move, this performs it."""
        if self.moved is None:
            with sharing:
                self.finish_move(self.moved or self.counterpart or self.make_counterpart())  # type: ignore[redundant-expr]
        assert self.moved is not None
        return self.moved

    def locked(self) -> bool:
        is_held = self.holder() is not NOBODY
        return is_held if self.confirm_open() else self.follow().locked()

    def fence(self) -> int | None:
        return self.share().fence()  # only the group has fences

    # --- acquiring and releasing

    def acquire(self, blocking: bool = True, timeout: float = _NO_TIMEOUT) -> bool:
        """Acquires the local lock or, if that closes first, its counterpart with the time that is left."""
        if blocking is not True or timeout != _NO_TIMEOUT:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        if not self.attempts:
            self._begin_use()
        until = monotonic() + timeout if blocking and timeout >= 0 else None
        claimant = object()
        taken: list[bool] = []
        try:
            self._wait(blocking, timeout, until, taken)
            if taken and self.confirm_acquire(claimant):
                return taken[0]  # `return True` would leave the `try` first, where an interrupt leaks the lock
        except BaseException:
            if taken:
                self.undo_acquire(claimant)
            raise
        if self.confirm_open():
            return False
        if until is not None:
            timeout = max(0.0, until - monotonic())
        return self.follow().acquire(blocking, timeout)  # no call may follow, or an interrupt would leak it

    def _begin_use(self) -> None:
        """Issues a pending PrivateNameWarning, and only then turns on the fast path, which would skip the warning."""
        self.warn()
        if self._is_plain:  # otherwise `with` has to call a subclass's `acquire`
            self.attempts = map(self.lock.acquire, _NON_BLOCKING)

    def _wait(self, blocking: bool, timeout: float, until: float | None, taken: list[bool]) -> None:
        """Waits for the local lock in slices (see POLL_S), until the time runs out or the lock closes.

        If it gets the lock, `taken` gets True in the same step, so that the caller can undo that after an interrupt.
        """
        poll_s = POLL_S
        while self.confirm_open():
            wait_s = (poll_s if until is None else min(poll_s, timeout)) if blocking else _NO_TIMEOUT
            taken.extend(filter(None, map(self.lock.acquire, (blocking,), (wait_s,))))  # noqa: B912
            if taken or not blocking:
                return
            if until is not None and not (timeout := max(0.0, until - monotonic())):
                return
            poll_s = min(2 * poll_s, POLL_S_MAX)

    def confirm_acquire(self, claimant: object) -> bool:
        """Must follow each acquire of the local lock. Returns whether this thread now holds the valid lock.

        | the lock | the local lock | result |
        |---|---|---|
        | is open | stays held | True |
        | has closed with this acquire, and the move holds the counterpart for it | is released | True |
        | had closed before or as free, so the acquire must be repeated in the group | is released | False |

        `claimant` is a new object for each acquire. It makes a second call, after an interrupt, give the same result.
        """
        if self.confirm_open():
            return True
        closing = self.closing
        assert closing is not None
        holder = self.holder()  # NOBODY at a second call, which must not match a lock that has closed as free
        was_moved = holder is not NOBODY and closing.settle() == holder
        # An interrupt may have kept an earlier call from getting the result of `claim`.
        has_claimed = closing.get("claimant") is claimant or (was_moved and closing.claim(claimant))
        self._release_closed()
        return has_claimed

    def undo_acquire(self, claimant: object | None) -> None:
        """Undoes an acquire of the local lock after an interrupt. `claimant` is that of its `confirm_acquire`."""
        if self.confirm_acquire(claimant or object()):
            self._release()

    def _release_in_group(self, *error: Any) -> None:
        """Releases the counterpart, by its `__exit__` if `error` has the arguments for that."""
        if error:
            self.follow().__exit__(*error)
        else:
            self.follow().release()

    def before_exit(self) -> int:
        return self._release_count

    def exit_interrupted(self, before: int | None, release: Callable[[], object]) -> None:
        """Completes an interrupted exit, unless `_release` had begun. After a move, the proxy completes its release."""
        if before is None or (before == self._release_count and self.moved is None):
            self.release_quietly(release)

    # --- the move

    def moved_together(self) -> list[Local[Any]]:
        return [self] if self.conditions is None else [*self.conditions.local_conditions(), self]

    def move(self) -> None:
        if self.conditions is None:
            self.move_alone()
        else:
            self.conditions.move(self)

    def move_alone(self) -> None:
        """Moves the lock without its conditions. After an error the lock stays local."""
        try:
            self._route_through(self._release)
            _close_lock(self)
        finally:
            if self.confirm_open():
                self._reopen()
            else:
                self.follow()

    def finish_move(self, counterpart: P) -> None:
        """Gives the handle the counterpart, and routes later releases straight to it."""
        self._route_through(self._release)  # for the `with` blocks that are running, which keep their `exit`
        super().finish_move(counterpart)
        self.exit, self.__call__ = None, counterpart.release  # ends the cycle through `_release`

    def _reopen(self) -> None:
        """Makes the lock local again: after a failed move, or for a forked child that wants one of its own."""
        self._route_directly()
        self.abort_move()
        self.counterpart = self.closing = None

    # --- routing releases, also those of `with` blocks that are already running

    def _route_directly(self) -> None:
        """Routes releases to the local lock. Those of a subclass go through `_release`, which counts them."""
        if self._is_plain:
            self.exit.__call__ = self.lock.__exit__
            self.__call__ = self.lock.release
        else:
            self._route_weakly()

    def _route_through(self, function: Callable[..., None]) -> None:
        """Makes `release()` and the end of each `with` block call that function."""
        self.__call__ = function
        if (block_exit := self.exit) is not None:  # read once: a signal handler may finish the move meanwhile
            block_exit.__call__ = function

    def _route_weakly(self) -> None:
        """Routes releases through `_release` by a weak reference, since a cycle would keep the lock alive for long."""
        self._route_through(functools.partial(_release_by_weakref, weakref.ref(self)))

    # --- forks

    def before_fork(self, seed: str) -> bool:
        """Closes a free lock without a call to the group. Returns False if the lock is in use, and has to move now.

        A free lock has no state, so its first user can create the counterpart. Parent and child only have to agree on
        its name, which they derive from `seed`.
        """
        with contextlib.nullcontext() if self.conditions is None else self.conditions.idle():
            if self.conditions is not None and not self.conditions.before_fork(seed):
                return False
            if not self.confirm_open():
                return True
            self._generation = generation()
            self.set_seed(seed)
            self._route_weakly()
            return close_free(self)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        if self.conditions is not None:
            self.conditions.inherited()

    def at_fork_reinit(self) -> None:
        """Makes the lock free and this process's own, as the standard library does with its locks in a forked child."""
        if self.confirm_open():
            self.lock._at_fork_reinit()
        elif self.moved is None and is_inherited(self._generation):  # the fork has left it to its first user
            self.lock._at_fork_reinit()
            self._reopen()
        else:
            self.follow().at_fork_reinit()


def _release_by_weakref(reference: weakref.ref[LocalOwnable[Any]], *error: object) -> None:
    if (lock := reference()) is not None:
        lock._release(*error)


_ACQUIRE_FOR_MOVE: Final = ACQUIRE._replace(needs_answer=False)
"""The policy by which a move acquires. A fork or a pickle must not wait a whole lease for an unreachable group."""


class LocalLock(LocalOwnable[LockProxy]):
    """A private Lock. Any thread may release it, and a release may race with the lock's move to the group.

    A move that finds the lock held acquires the counterpart for the holder, and the release has to end that hold too.
    The `CloseAttempt` says whether there is such a hold, and which thread has claimed it.
    """

    make_lock = _thread.allocate_lock

    def holder(self) -> LocalHolder:
        return UNKNOWN_HOLDER if self.lock.locked() else NOBODY

    def is_owned(self) -> bool:
        is_held = self.lock.locked()  # by anybody, as in the standard library
        return is_held if self.confirm_open() else self.follow().is_owned()

    def state_for_repr(self) -> str:
        state = "locked" if self.lock.locked() else "unlocked"
        return state if self.confirm_open() else self.follow().state_for_repr()

    def _release(self, *error: Any) -> None:
        """Releases in the group if the lock is closed. Otherwise it releases locally, and then checks for a move."""
        if not self.confirm_open():
            has_claimed = self._claim_ownerless_hold()
            self._release_count += 1
            try:
                self._release_in_group(*error)
            finally:
                if has_claimed:  # so that the local waiters go on to the group
                    self.lock.release()
            return
        self._release_count += 1
        self.lock.release()
        # A move may have closed the lock meanwhile without seeing this release, and acquired the counterpart for it.
        if not self.confirm_open() and self.lock.acquire(blocking=False):
            try:
                if self._claim_ownerless_hold():
                    self.follow().release()
            finally:
                self.lock.release()

    def _claim_ownerless_hold(self) -> bool:
        """Claims the hold that the move has acquired in the group. Returns False if there is none to claim."""
        return self.closing is not None and self.closing.settle() is UNKNOWN_HOLDER and self.closing.claim(object())

    def _release_closed(self) -> None:
        with contextlib.suppress(RuntimeError):  # any thread may release a Lock
            self.lock.release()

    def acquire_for(self, holder: LocalHolder, counterpart: LockProxy) -> tuple[int, Answer]:  # noqa: ARG002 - unknown
        token = token_of_unknown_holder()
        answer = counterpart.call("acquire", (True, token), _ACQUIRE_FOR_MOVE, share_timeout_s())
        counterpart.holds.anybody = token
        return token, answer


class LocalRLock(LocalOwnable[RLockProxy]):
    """A private RLock. A release may race with the lock's move to the group.

    The `CloseAttempt` has the holder and the depth that the move has taken to the group. A release compares those with
    its own, to learn whether the move has seen it.
    """

    make_lock = _thread.RLock

    def holder(self) -> LocalHolder:
        return holder_of(self.lock)

    def is_owned(self) -> bool:
        is_owned = bool(self.lock._is_owned())
        return is_owned if self.confirm_open() else self.follow().is_owned()

    def recursion_count(self) -> int:
        depth = self.holder().depth if self.lock._is_owned() else 0
        return depth if self.confirm_open() else self.follow().recursion_count()

    def state_for_repr(self) -> tuple[str, object, int]:
        owner, depth = self.holder()
        return (
            ("locked" if depth else "unlocked", owner, depth) if self.confirm_open() else self.follow().state_for_repr()
        )

    def release_save(self) -> tuple[int, int]:
        """Releases all levels for a Condition's wait, and returns the state for `acquire_restore`."""
        if self.confirm_open():
            count, owner = self.lock._release_save()
            # Nothing is held in the group, unless a move closed the lock just before that release.
            if self.confirm_open() or self._closed_with().ident != owner:
                return count, owner
        self._release_closed()
        return self.follow().release_save()

    def acquire_restore(self, state: tuple[int, int]) -> None:
        depth, _ = state
        with deadlines.deadline(None):  # the lock may be in the group by now, and a wait must return with it
            for _ in range(depth):
                self.acquire()

    def _release(self, *error: Any) -> None:
        """Releases one level: locally, and in the group if the move has taken that level there."""
        before = self.holder()
        is_open = self.confirm_open()
        self._release_count += 1
        if is_open:
            self.lock.release()
            if self.confirm_open():
                return
        self._release_closed()
        if not is_open or self._closed_with() == before:  # otherwise the move has seen this release
            self._release_in_group(*error)

    def _closed_with(self) -> LocalHolder:
        """Returns the holder that the lock had when it was closed, or NOBODY."""
        return (self.closing is not None and self.closing.settle()) or NOBODY

    def _release_closed(self) -> None:
        if self.closing is not None and self._closed_with().ident == _thread.get_ident():
            self.closing.claim(object())  # or this thread's next local acquire would be taken for the moved hold
        if self.lock._is_owned():
            self.lock._release_save()

    def acquire_for(self, holder: LocalHolder, counterpart: RLockProxy) -> tuple[int, Answer]:
        token = token_of(holder.ident)
        return token, counterpart.call("acquire_restore", (token, 1), RESTORE, share_timeout_s())


# --- ReadWriteLock


class LocalReadWriteLock(Monitored[ReadWriteLockProxy]):
    """A private ReadWriteLock, which follows the same rules as the lock in the group.

    Its holders and waiters are guarded by a `Monitor`, and are identified by the idents of their threads. A *level* is
    one acquire of the reader or the writer that its thread has not released yet. After a move, the waiters queue again
    in the group.

    A signal handler or finalizer, here just called a *handler*, may use the lock in the middle of its thread's own
    call. So the mutex is reentrant. Other threads run while the handler waits, and the interrupted call then has to
    look at the state again.
    """

    def __init__(self, handle: ProxyHandle, chosen: Name | Site) -> None:
        super().__init__(handle, chosen)
        self.monitor = Monitor(_thread.RLock())
        self.levels: dict[int, tuple[bool, ...]] = {}
        """For each holding thread, one flag for each of its levels: true for the writer, and false for the reader."""
        self.wait_queue: dict[int, bool] = {}
        """The waiting threads, in order, each with whether it wants to write."""
        self._acquire_count = 0
        """The number of acquires so far. It changes under a thread that holds the mutex only if a handler runs."""
        self.register()

    def held_levels(self) -> Sequence[bool]:
        if not self.monitor.is_closed:
            return self.levels.get(_thread.get_ident(), ())
        return self.follow().held_levels()

    def acquire_side(self, writes: bool, seconds: float | None) -> bool:
        try:
            return self._acquire(writes, seconds)
        except Moved as moved:
            seconds = moved.left(seconds)
        return self.follow().acquire_side(writes, seconds)

    def own_fence(self, writes: bool) -> int | None:
        return self.share().own_fence(writes)  # only the group has fences

    def _acquire(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one more level for the calling thread. Returns False after `seconds`.

        If the thread is in the wait queue already, the caller is a handler that has interrupted an outer acquire. The
        handler would wait behind that acquire for ever, so the outer one leaves the wait queue, and rejoins it
        afterwards.
        """
        me = _thread.get_ident()
        with self.monitor:
            self._acquire_count += 1
            was_waiting = me in self.wait_queue
            outer_writes = was_waiting and self.wait_queue[me]
            try:
                if was_waiting:
                    self._leave_wait_queue(me)
                self.wait_queue[me] = writes
                granted = self._take_turn(me, writes, seconds)
                self._leave_wait_queue(me)  # inside the `try`, so that it is repeated if it is interrupted
            except BaseException:
                self._leave_wait_queue(me)
                raise
            finally:
                if was_waiting:
                    self.wait_queue[me] = outer_writes
                    self.monitor.notify_all()
        return granted

    def _take_turn(self, me: int, writes: bool, seconds: float | None) -> bool:
        """Waits for the thread's turn, and records the level. Returns False after `seconds`. A holder never waits."""
        until = None if seconds is None else monotonic() + seconds
        while True:
            count_before = self._acquire_count
            levels = self.levels.get(me, ())
            refuse_upgrade(levels, writes)
            if levels or self._is_turn(me, writes):
                levels = (*levels, writes)
                self.monitor.raise_if_closed()  # a handler may have moved the lock
                # If a handler has acquired meanwhile, the checks above are repeated. None can run between this test and
                # the assignment, since no call lies between them.
                if count_before == self._acquire_count:
                    self.levels[me] = levels
                    return True
            elif until is None:
                self._wait(None, count_before)
            elif monotonic() >= until:
                return False
            else:
                self._wait(until - monotonic(), count_before)

    def _wait(self, seconds: float | None, count_before: int) -> None:
        """Waits for a change of the state, unless a handler has made one since `count_before` was read.

        The calls that this one has interrupted also hold the mutex. It is released for them too, or no other thread
        could release the lock.
        """
        mutex = self.monitor.lock
        interrupted_calls = range(holder_of(mutex).depth - 1)
        for _ in interrupted_calls:
            mutex.release()
        try:
            self.monitor.wait(seconds, unless=lambda: count_before != self._acquire_count or self.monitor.is_closed)
        finally:
            for _ in interrupted_calls:
                mutex.acquire()

    def _is_turn(self, me: int, writes: bool) -> bool:
        """Whether no holder or earlier waiter conflicts. It iterates over copies, which no handler can change."""
        wait_queue = self.wait_queue.copy()
        threads_ahead = list(takewhile(me.__ne__, wait_queue))
        if writes:
            return not threads_ahead and not self.levels
        is_writer_ahead = any(map(wait_queue.get, threads_ahead))
        if is_writer_ahead:
            return False
        # A writer is alone, so any one holder tells whether there is one.
        holder_levels = next(iter(self.levels.copy().values()), ())
        return True not in holder_levels

    def status(self) -> tuple[int, int]:
        """Returns how many threads hold the reader, and how many the writer."""
        holders = list(self.levels.values())
        readers = sum(False in levels for levels in holders)
        writers = sum(True in levels for levels in holders)
        # The test comes afterwards, so that the counts are from before any move.
        return self.follow().status() if self.monitor.is_closed else (readers, writers)

    def _leave_wait_queue(self, me: int) -> None:
        self.wait_queue.pop(me, None)
        if self.wait_queue:
            self.monitor.notify_all()

    def release_side(self, writes: bool) -> None:
        """Releases one level."""
        me = _thread.get_ident()
        with contextlib.suppress(Moved), self.monitor:
            rest = list(self.levels.get(me, ()))
            if writes not in rest:
                raise RuntimeError("cannot release un-acquired lock")
            rest.remove(writes)
            if self.wait_queue:
                self.monitor.notify_all()  # first, so that an interrupt after the change leaves nobody asleep
            self.monitor.raise_if_closed()  # a handler may have moved this level to the group
            if rest:
                self.levels[me] = (*rest,)
            else:
                del self.levels[me]
            return
        self.follow().release_side(writes)

    # --- the move

    def is_new(self) -> bool:
        return not self.levels and not self.wait_queue

    def fill(self, counterpart: ReadWriteLockProxy) -> None:
        """Acquires each hold under its thread's token. Nobody else knows the counterpart yet."""
        waits = False
        for ident, levels in self.levels.items():
            thread = token_of(ident)
            # The write side comes first, since a reader cannot upgrade.
            for writes in sorted(set(levels), reverse=True):
                fence, session = counterpart.call("acquire", (waits, thread, writes), TRY_ACQUIRE)
                inner = levels.count(writes) - 1
                counterpart.holds.note(HeldGrant(thread, None, session, fence, inner=inner, writes=writes))
                caller_holds.note_moved(counterpart.holds, thread, session)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        """Keeps this thread's holds, since the child may be inside its parent's `with`. The other threads are gone."""
        self.monitor = Monitor(_thread.RLock())
        self.levels = {ident: levels for ident, levels in self.levels.items() if ident == _thread.get_ident()}
        self.wait_queue = {}
