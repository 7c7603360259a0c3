# SPDX-License-Identifier: Apache-2.0
"""Semaphore and BoundedSemaphore: the free permits, those that each session has taken, and their return when it ends.

The class `Semaphore` explains when permits return. `keepable.py` explains kept semaphores, and `resizable.py` how the
limit changes.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Iterable
from typing import Any, Final

from dthreading.wire import refusal_texts
from dthreading.wire.admin.answers import ShownHolder
from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS, HOLD, SIGNAL, UNOWNED
from dthreading.wire.messages import Lifetime
from replicas.objects.base import PARKED, Blockers, Caller, Parked, Refused, Services, Waiter, WaitQueue, operation
from replicas.objects.keepable import KEEP, RELEASE, Keepable
from replicas.objects.resizable import LIMIT, Resizable

_DEFAULT_VALUE: Final = 1
"""The limit that a client assumes if its program leaves `value` out."""


def _permits_in(grant: Any) -> int:
    """Returns how many permits an answer of `acquire` or `acquire_permits` stands for."""
    if isinstance(grant, bool):
        return int(grant)
    n, _use = grant
    return int(n)


def _grant_for(waiter: Waiter) -> object:
    """Returns the answer that a waiting call gets in its turn. An `acquire_permits` has that as its payload."""
    return waiter.payload or True


class Semaphore(Keepable, Resizable):
    """`threading.Semaphore`.

    A session's permits (acquired minus released) return when it ends. But a semaphore may be a *counter* of things that
    one program produces and another consumes, and a dead consumer's permits must not come back as things that nobody
    produced. So once any session has released more than it acquired, no permits return. A client of a named limit
    avoids that with `release_held`. The permits of a private semaphore also stay taken at a normal exit: see `disown`.

    All calls share one wait queue, so that small requests cannot starve a large one, nor a high limit a low one.

    A session that is attached alone may *keep* the semaphore: it takes all permits, and hands them to its threads.
    """

    kind = "Semaphore"
    parameters = (int,)
    parameter_names = ("value",)
    parameters_text = "its initial value"

    _grants = 0
    """Counts the grants for `hold_id`, since permits have no fences. It is not replicated."""

    footprint = 2000  # with its records of holders and waiters

    def __init__(self, machine: Services, *arguments: int) -> None:
        super().__init__(machine, *arguments)
        (value,) = arguments
        if value < 0:
            raise Refused("value", "semaphore initial value must be >= 0")
        # Invariants: while permits are available no call waits, except one `keep`, or a call that needs more of them
        # and those behind it. A keeper has all permits.
        self.available = value
        """The number of free permits. It is negative while more are held than a lowered limit allows."""
        self.taken: dict[int, int] = {}
        """The number of permits of each live session that has any. It is empty for a counter."""
        self.is_counter = value == 0  # then every permit is produced by a release
        self.undone = 0
        """The permits of earlier grants that were undone while the semaphore is kept. They return with `give_back`."""

    @operation(undo=True, takes=True)
    def acquire(self, call: Caller, blocking: bool, thread: int = 0) -> bool | Parked:
        """Answers True, or False if no permit is free and the caller is not `blocking`."""
        free = self._free_for(call.session) if self.has_own_limits else self.available
        if free > 0 and not self._is_reserved():
            self._take(call.session, 1)
            return True
        if not blocking:
            return False
        return call.park(self.waiting, thread=thread)

    @operation(undo=True, takes=True)
    def acquire_permits(self, call: Caller, blocking: bool, thread: int, n: int, use: int) -> object:
        """Takes `n` permits together, or none. `kinds.primitives` describes `use` and the answer."""
        if n < 1:
            raise Refused("value", "n must be one or more")
        if use not in {HOLD, SIGNAL, UNOWNED}:
            raise Refused("value", f"{use} is not a use of permits")
        if use == UNOWNED and not self.is_counter:
            self._become_counter()
            self._grant_waiting()  # declines a waiting `keep`
        if self._is_too_many(n, call.session):
            raise self._too_many_error(n, call.session)
        if self._free_for(call.session) >= n and not self._is_reserved():
            self._take(call.session, n)
            return (n, use)
        if not blocking:
            return False
        call.park(self.waiting, (n, use), thread)
        self._grant_waiting()  # a `keep` that waits ahead has to give way
        return PARKED

    @operation
    def release(self, call: Caller, n: int, taken_in: int = 0) -> None:
        """Adds `n` permits, whether or not they were acquired.

        `taken_in` is the session that acquired them, or 0 for the caller's. If that session has ended, its permits have
        returned already and the call is refused, unless the semaphore is a counter. So is a release that names the
        caller's own session for permits of a named semaphore which a child has returned already.
        """
        if n < 1:
            raise Refused("value", "n must be one or more")
        owner = taken_in or call.session
        if not self.is_counter and self.taken.get(owner, 0) < n:
            if owner != call.session:
                outcome = "taken went back when that was over"
                raise Refused("lock_lost", refusal_texts.TAKEN_BY_SESSION.format(session=owner, outcome=outcome))
            if taken_in and self.is_only_for_holders:
                raise self._not_held_error(n)
            self.machine.note_foreign_release(call.session, self)
        if self._would_exceed_bound(n):
            raise Refused("value", "Semaphore released too many times")
        self._count_release(owner, n)
        self._add_permits(n)

    @operation
    def release_held(self, call: Caller, n: int, parent: str) -> None:
        """As `release`, but unless it is a counter, the caller or its `parent` must have taken the permits."""
        own = self.taken.get(call.session, 0)
        if self.is_counter or own >= n:
            self.release(call, n)
            return
        session = self._holder_called(parent, n - own)
        if session is None or session == call.session:
            raise self._not_held_error(n)
        self._count_release(session, n - own)
        if own:
            self._count_release(call.session, own)
        self._add_permits(n)

    def _holder_called(self, host_and_pid: str, n: int) -> int | None:
        """Returns the session of the process with this host and id, if it has at least `n` permits."""
        for session, count in self.taken.items():
            if host_and_pid and count >= n and self.machine.label_of(session).endswith(f" {host_and_pid}"):
                return session
        return None

    def _not_held_error(self, n: int) -> Refused:
        permits = "a permit" if n == 1 else f"{n} permits"
        return Refused(
            "value",
            f"Semaphore released too many times: this process does not hold {permits} of {self.kind} {self.name!r}."
            " Release only after acquire() has returned True. If one process acquires and another releases, pass"
            " owned=False in both",
        )

    def disown(self, session: int) -> None:
        """Leaves the session's permits taken, but by nobody. Those of other sessions still return."""
        if not self.kept:  # our clients keep no private semaphore, and a keeper must stay its holder
            self._count_release(session, self.taken[session])

    def _has_disowned_permits(self) -> bool:
        return self.available + sum(self.taken.values()) < self.limit

    @operation(reads=True)
    def value(self, call: Caller) -> int:
        """Answers how many permits are free for the caller."""
        return max(0, self._free_for(call.session))

    @property
    def limit(self) -> int:
        """The total number of permits, free or taken."""
        if self.resized:
            return self.resized[-1]
        limit: int = self.arguments[LIMIT]
        return limit

    # --- changing the limit: see `Resizable`

    def _set_limit(self, limit: int) -> None:
        if limit < 0:
            raise Refused("value", "semaphore value must be >= 0")
        self.available += limit - self.limit

    def _is_comparable(self, limit: int) -> bool:
        return bool(limit) == bool(self.arguments[LIMIT])  # 0 makes it a counter

    def _limit_for(self, session: int) -> int:
        return self.limit_of(session) if self.has_own_limits else self.limit

    def _free_for(self, session: int) -> int:
        """How many permits are free by that session's limit. It is negative while more are held."""
        if self.has_own_limits:
            return self.available - self.limit + self.limit_of(session)
        return self.available

    def _serve_waiters(self) -> None:
        if not self.kept:  # otherwise the waiters are deferred calls, which run after `give_back`
            self._refuse_too_large()
            self._grant_waiting()

    def _refuse_too_large(self) -> None:
        for waiter in list(self.waiting):
            n = _permits_in(_grant_for(waiter))
            if self._is_too_many(n, waiter.session):
                waiter.leave()
                waiter.refuse(self._too_many_error(n, waiter.session))

    def _take_over(self, arguments: tuple[int, ...]) -> None:
        """Adopts a program's arguments.

        For an unused semaphore it decides anew whether that is a counter, as `__init__` does, unless programs with both
        limits can run side by side.
        """
        is_deployed = self._has_own_options and self._is_comparable(arguments[LIMIT])
        # A negative limit is refused below, and must change nothing.
        if not is_deployed and self.is_initial() and arguments[LIMIT] >= 0:
            self.machine.touch(self)
            self.is_counter = arguments[LIMIT] == 0
        super()._take_over(arguments)

    # --- counting permits

    def _would_exceed_bound(self, n: int) -> bool:
        """Whether `n` more free permits would be too many. Only a `BoundedSemaphore` has a bound."""
        return False

    def _is_too_many(self, n: int, session: int) -> bool:
        """Whether a call for `n` permits would hold up all others for ever. A limit of 0 only pauses the calls."""
        return 0 < self._limit_for(session) < n and not self.is_counter

    def _too_many_error(self, n: int, session: int) -> Refused:
        limit = self._limit_for(session)
        return Refused("value", f"{self.kind} {self.name!r} has a limit of {limit}, so {n} permits are never free")

    def _is_reserved(self) -> bool:
        """Whether any free permits are held back for the first waiter, which needs more or has a lower limit."""
        return bool(self.waiting) and self._may_hold_back(next(iter(self.waiting)))

    def _may_hold_back(self, waiter: Waiter) -> bool:
        """Returns whether the waiter may have to wait although permits are free."""
        name = waiter.operation.name
        return name == ACQUIRE_PERMITS or (self.has_own_limits and name != KEEP)

    def _add_permits(self, n: int) -> None:
        self.available += n
        if self.waiting:
            self._grant_waiting()

    def _grant_waiting(self) -> None:
        """Gives the free permits to the waiters in order.

        A waiting `keep` must not hold up other calls, so it is answered False if any are queued behind it.
        """
        while self.available > 0 and self.waiting:
            waiter = next(iter(self.waiting))
            if waiter.operation.name != KEEP:
                grant = _grant_for(waiter)
                n = _permits_in(grant)
                if n > self._free_for(waiter.session):
                    return
                self._take(waiter.session, n)
                waiter.leave()
                waiter.answer(grant)
            elif len(self.waiting) > 1 or not self._may_keep(waiter.session):
                waiter.leave()
                waiter.answer(False)
            elif self.taken:
                return  # the `keep` waits until all permits are free
            else:
                waiter.leave()
                waiter.answer(self._begin_keeping(waiter.session, token=waiter.thread))

    def _take(self, session: int, n: int) -> None:
        self.available -= n
        if self.is_counter:
            return
        self._grants += 1
        count = self.taken.get(session, 0)
        if not count:
            self.machine.add_holder(session, self)
        self.taken[session] = count + n

    def _count_release(self, session: int, n: int) -> None:
        """Takes `n` permits off the session's count. If it has fewer, the semaphore becomes a counter."""
        if self.is_counter:
            return
        left = self.taken.pop(session, 0) - n
        if left < 0:
            self.machine.remove_holder(session, self)
            self._become_counter()
        elif left:
            self.taken[session] = left
        else:
            self.machine.remove_holder(session, self)

    def _become_counter(self) -> None:
        self.is_counter = True
        for session in self.taken:
            self.machine.remove_holder(session, self)
        self.taken.clear()

    def _undo_grant(self, session: int, n: int) -> None:
        """Takes back `n` permits whose caller has gone before it received the answer."""
        if self._would_exceed_bound(n):
            n = self.limit - self.available  # another caller has released the rest
        if n > 0:
            self._count_release(session, n)
            self._add_permits(n)

    # --- keeping: see `Keepable`

    @operation(undo=True, takes=True)
    def keep(self, call: Caller, token: int) -> int | Parked:
        """Waits until all permits are free, without blocking others, and answers the token.

        Answers False if other sessions are attached, or if it is a counter, whose permits must outlive the keeper.
        """
        if not token or not self._may_keep(call.session):
            return False
        if self.available > 0 and self.waiting:
            return False  # another `keep` is waiting already
        if self.taken:
            return call.park(self.waiting, thread=token)  # a `keep` has no thread, so that field carries its token
        return self._begin_keeping(call.session, token)

    def _may_keep(self, session: int) -> bool:
        """Whether the session may keep the semaphore.

        A keeper admits as many threads as the `value` in its own program, so that value must be the limit in force.
        """
        if self.is_counter or self.resized or self._has_disowned_permits():
            return False
        if self._omissions[LIMIT] and self.limit != _DEFAULT_VALUE:
            return False  # the program has left `value` out, and would assume the default
        return self.machine.is_alone(session, self)

    def _begin_keeping(self, session: int, token: int) -> int:
        """Gives all permits to the session, and returns the answer to its `keep`."""
        self._take(session, self.available)
        self.kept = token
        return token

    def _take_back(self, held: int, *, lost: bool) -> None:
        ((keeper, permits),) = self.taken.items()  # the keeper is the only holder
        free = permits - max(held, 0)  # `held` comes from the client, unchecked
        if free > 0:
            self._count_release(keeper, free)
            self._add_permits(free)
        undone = self.undone
        self.undone = 0
        self._undo_grant(keeper, undone)

    # --- hooks of `Replicated`

    def predict_answer(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[None] | None:
        """Predicts only a release of the session's own permits: if the call is lost, the session's end returns them."""
        if operation != RELEASE or self.kept:
            return None
        if len(arguments) != 2:
            return None  # `taken_in` is left out, so the client does not say whose permits they are
        n, taken_in = arguments
        if taken_in == session and 0 < n <= self.taken.get(session, 0):
            return (None,)
        return None

    def would_park(self, session: int, arguments: tuple[object, ...]) -> bool:
        if self.kept or len(self.waiting) <= 1:  # a release that is not applied yet may serve one waiter
            return False
        return arguments[:1] == (True,)  # the first argument of `acquire` is `blocking`

    def undo(self, operation: str, session: int, call_slot: int, answer: object) -> None:
        """Takes back a granted `keep` or `acquire`. A keeper has all permits, so it must give them back first."""
        if operation == KEEP:
            # The answer is the token, or False. That keeping may have ended, and another may have begun.
            if self.kept and self.kept == answer and session in self.taken:
                self._stop_keeping(held=0)
        elif answer and self.kept:
            self.undone += _permits_in(answer)
            self._recall()
        elif answer:
            self._undo_grant(session, _permits_in(answer))

    def withdrawn(self, waiter: Waiter) -> None:
        super().withdrawn(waiter)
        self.abandoned(waiter, self.waiting)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if self._may_hold_back(waiter) and not self.kept:
            self._grant_waiting()  # the permits that were held back may be enough for those behind it

    def session_ended(self, session: int) -> None:
        if self.kept and session in self.taken:
            self._stop_keeping(held=0)
        elif count := self.taken.pop(session, 0):
            self._add_permits(count)

    def hold_id(self) -> int | None:
        blocks_calls = self.available <= 0 or self._is_reserved()
        return self._grants if self.taken and blocks_calls else None

    def title(self, waiter: Waiter) -> str:
        if waiter.operation.name != ACQUIRE_PERMITS:
            return super().title(waiter)
        *_, n, _use = waiter.payload  # a deferred call has all its arguments there
        return f"{self.kind}.acquire" if n == 1 else f"{self.kind}.acquire(n={n})"

    def holders(self) -> tuple[int, ...]:
        return tuple(self.taken)

    def shown_holders(self) -> Iterable[ShownHolder]:
        if self.kept:  # only the keeper knows how many permits its threads have
            return super().shown_holders()
        return ({"session": session, "permits": count} for session, count in self.taken.items())

    def blockers(self, waiter: Waiter) -> Blockers:
        if self.kept:
            return Blockers()
        if self._is_reserved() and _permits_in(_grant_for(waiter)) <= self._free_for(waiter.session):
            first = next(iter(self.waiting))  # nothing else holds it up
            return Blockers(threads=((first.session, first.thread),))
        if self.lifetime == Lifetime.PRIVATE and not self.is_counter and self._has_disowned_permits():
            return Blockers()  # any process may release those
        return Blockers(takers=self.taken, one_will_do=True)

    def is_initial(self) -> bool:
        return self.available == self.limit == self.arguments[LIMIT] and not self.taken

    def summary(self) -> dict[str, int]:
        summary = {"value": max(0, self.available), "initial": self.limit, "counter": self.is_counter}
        if self.kept:
            summary["kept"] = True
        return summary

    def dump(self) -> tuple[object, ...]:
        if self.kept or self.resized:
            return (self.available, self.is_counter, self.kept, self.undone, *self._dump_limits())
        return (self.available, self.is_counter)  # as in stored snapshots, and in the audits of release 0.15.0

    def load(self, state: tuple[Any, ...]) -> None:
        self.available, self.is_counter, *rest = state
        if rest:
            self.kept, self.undone, *limits = rest
            self._load_limits(tuple(limits))

    def dump_rows(self) -> Iterable[tuple[int, int]]:
        return list(self.taken.items())

    def load_row(self, row: tuple[int, int]) -> None:
        session, count = row
        self.taken[session] = count


class BoundedSemaphore(Semaphore):
    """`threading.BoundedSemaphore`: never more free permits than its limit."""

    kind = "BoundedSemaphore"

    def _would_exceed_bound(self, n: int) -> bool:
        return self.available + n > self.limit

    def _is_too_many(self, n: int, session: int) -> bool:
        return 0 < self._limit_for(session) < n  # the bound applies to a counter too
