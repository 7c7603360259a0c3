# SPDX-License-Identifier: Apache-2.0
"""Defines the leader's records of its workers, and of the objects and watchers that have work for them.

`class_runner.py` uses these records, and explains the terms. None of them is part of the replicated state.
"""

from typing import Final, NamedTuple

from dthreading.wire.classes.call_formats import FOLLOW, FOLLOW_PREFIX, without_marks
from dthreading.wire.classes.program import without_version
from dthreading.wire.messages import Call
from replicas.classes.worker_messages import AT, MAKING, CallOutcome, Done, Due, Key, WorkerFailed, by_clock, leaver_of
from replicas.machine.sessions import Session
from replicas.objects.base import Waiter
from replicas.objects.user_object import UserObject, is_at_guard, key_of
lazy from replicas.replica.leases.leader_tasks import PendingRead


class UnloggedWatcher(Waiter):
    """The call of a client's `follow` loop, which waits in the leader's worker without a log entry.

    If all such calls were logged, each change would add an entry for every loop. The leader lists a watcher at its
    object and its session, where reports and quotas count it as a waiter. It is counted from its creation in slot
    `since` until `end`, and is in no wait queue. It is no part of the replicated state, so no entry's outcome may
    depend on it.

    Such a call is logged like any other in three cases:

    - Its client is connected to another replica than the leader.
    - The leader steps down while it waits.
    - An object has yet to learn that the previous answer in the same call slot has arrived. Only a logged call tells it
      so.
    """

    __slots__ = ("_session_record", "_usage", "is_restored")
    owner: UserObject

    def __init__(self, obj: UserObject, session: Session, call: Call, since: int) -> None:
        method, arguments, seen = call.arguments
        payload = (FOLLOW_PREFIX + method, seen + arguments)
        super().__init__(obj, obj.operations[FOLLOW], session.id, call.call_slot, call.number, 0, payload, since=since)
        self.is_restored = False
        """Whether the call began before the object's last reset or change of class. It then waits on if the load fails.
        """
        self._session_record = session
        self._usage = obj.usage  # remembered, since a dropped object forgets its namespace's usage
        self._usage.watchers += 1
        session.follows[self.call_slot, self.number] = self
        obj.watchers[self] = None

    def end(self) -> None:
        """Removes the watcher from its object and session."""
        self._usage.watchers -= 1
        del self._session_record.follows[self.call_slot, self.number]
        del self.owner.watchers[self]


BACKOFF_MS: Final = 60_000
"""How long an object's own work is not retried after it has killed a worker."""

LARGE_STATE_BYTES: Final = 1024 * 1024
"""An object with a state of this size may fail to load merely because other objects have filled its worker."""

IDLE_RINGS_MAX: Final = 50
"""How often in a row an object's timer rings on time without ending a caller's wait. Each ring costs an entry.

That suffices for a caller who needs several rings, as for a large amount of a `RateLimiter`. But a rapid timer beside a
caller who waits for something else adds only as many entries as the periodic tasks do in one second.
"""

type StateName = tuple[int, ...]
"""Identifies a `Ran` entry and the state that it leaves: the leader's ballot, and a serial number."""


class UnappliedCall(NamedTuple):
    """A call that is meant for a worker and not applied yet."""

    body: bytes
    arguments: tuple[object, ...]
    reading: PendingRead | None
    """Set if the call is a confirmed read, whose answer needs no log entry."""
    watcher: UnloggedWatcher | None
    """Set if the call is a read that waits for a change."""


class CallRefusal(NamedTuple):
    """The error with which a call is to be refused."""

    code: str
    """An error code from `dthreading.errors`."""
    message: str


class SlowCall(NamedTuple):
    """A call that has kept its worker busy for long."""

    key: Key
    since_ms: int


class WorkerRecord:
    """One worker process. `records` has the objects that are loaded in it, by `load_id`."""

    def __init__(self, worker_id: int, environment: tuple[str, ...]) -> None:
        self.worker_id = worker_id
        self.environment = environment
        self.records: dict[int, ObjectTracker] = {}
        self.capacity_due_ms = 0
        """From this time on, the worker's next message is preceded by the group's free capacity."""


class ObjectTracker:
    """The leader's record of one object, which is in one of three phases.

    - Loaded: `worker` is set, and lists this record under `load_id`. Only then can `recheck_ms` and `slow` be set.
    - Unloaded, with entries `in_flight`: it is not loaded before they are applied, since they may change its state.
    - Unloaded, with none: it is loaded from the applied state as soon as it `needs_worker`.
    """

    def __init__(self, obj: UserObject) -> None:
        self.obj = obj
        self.worker: WorkerRecord | None = None
        """The worker in which the object is loaded, if any."""
        self.load_id = 0
        """Identifies the object to its worker. Each load draws a new id, so that outdated results are ignored."""
        self.state: StateName = ()
        """The name of the last state that was proposed."""
        self.calls: dict[Key, UnappliedCall] = {}
        self.in_flight: dict[StateName, list[tuple[Key, object]]] = {}
        """For each entry that is not applied yet, the (key, answer) of the reads that have seen its state."""
        self.refusals: dict[Key, CallRefusal] = {}
        """The error for each call to refuse, because it has killed a worker or cannot be run."""
        self.due: Due = None
        """When the `@at` methods are due, as the worker or the log has last said."""
        self.due_ms: int | None = None
        """The earlier of those times, on the steady clock."""
        self.idle_rings = 0
        """How often the timer has rung while callers waited, since it last ended a wait."""
        self.recheck_ms: int | None = None
        """When the guards are to be evaluated again."""
        self.backoff_until_ms = 0
        """The object's own work is not run before this time."""
        self.used_ms = 0
        """When the object was last loaded, called or found busy."""
        self.slow: SlowCall | None = None
        self.is_reloading = False
        """Whether the object's last load has killed a worker that had other objects too, and was not blamed for that.
        """
        self.fatal_upgrade = ""
        """Why upgrading the object to its present class has killed a worker, or "". The next worker gets this in
        `Stored`.
        """
        self.last_watcher_answer: object = None
        """The last answer to a watcher."""

    def pop_call(self, key: Key) -> UnappliedCall | None:
        """Removes and returns one of `calls`, if it is there."""
        call = self.calls.pop(key, None)
        if call is not None and call.watcher is not None:
            call.watcher.end()
        return call

    def watchers(self) -> dict[Key, UnloggedWatcher]:
        """Returns the watchers among `calls`."""
        return {key: call.watcher for key, call in self.calls.items() if call.watcher is not None}

    def is_watcher(self, key: Key) -> bool:
        """Whether `key` names a watcher among `calls`."""
        return key in self.calls and self.calls[key].watcher is not None

    def set_due(self, due: Due, wall_ahead_ms: int) -> None:
        """Sets `due` and `due_ms`, given how far the time of day is ahead of the steady clock."""
        self.due = due
        self.due_ms, wall_ms = by_clock(due)
        if wall_ms is not None and (self.due_ms is None or wall_ms - wall_ahead_ms < self.due_ms):
            self.due_ms = wall_ms - wall_ahead_ms

    def is_due(self, now_ms: int) -> bool:
        """Whether an `@at` method should run now."""
        return self.due_ms is not None and max(self.due_ms, self.backoff_until_ms) <= now_ms

    def needs_worker(self, now_ms: int) -> bool:
        """Whether there are calls to run or refuse, or the object's own work is due."""
        obj = self.obj
        if self.calls:
            return True
        if obj.fault is not None:
            return False
        if obj.waiting or self.refusals or self.is_due(now_ms):
            return True
        has_own_work = bool(obj.missed or obj.journal)
        return has_own_work and self.backoff_until_ms <= now_ms

    def alarm_ms(self, now_ms: int) -> int | None:
        """When to schedule the object again; None if no timer is needed."""
        times = []
        if self.worker is not None:
            if self.recheck_ms is not None:
                times.append(self.recheck_ms)
        elif self.in_flight:
            return None  # the object is scheduled again when those entries are applied
        elif self.backoff_until_ms > now_ms:
            times.append(self.backoff_until_ms)
        if self.due_ms is not None:
            times.append(max(self.due_ms, self.backoff_until_ms))
        return min(times, default=None)

    @property
    def is_awaited(self) -> bool:
        """Whether a caller waits at a guard, or for a change."""
        return bool(self.obj.waiting or self.obj.watchers)

    def awaited_alarm_ms(self, now_ms: int) -> int | None:
        """When to ring for a waiting caller; None if the timer can wait for the periodic tasks.

        The time is always in the future, so that the replica cannot spin if the worker's clock is a little behind.
        """
        if self.due_ms is None or self.worker is None or not self.is_awaited or self.idle_rings >= IDLE_RINGS_MAX:
            return None
        return max(self.due_ms, self.backoff_until_ms, now_ms + 1)

    def count_ring(self, done: Done) -> None:
        """Updates `idle_rings` from a worker's results, before they are applied."""
        if not any(key == AT for _, key, _ in done.steps):
            return
        has_ended_wait = any(
            outcome == CallOutcome.ANSWERED and self.obj.waiting.find(*key) is not None
            for outcome, key, _ in done.steps
        )
        if done.due_ms == self.obj.due_ms:  # the method has not moved its time on, so it is always due
            self.idle_rings = IDLE_RINGS_MAX
        elif has_ended_wait:  # a pause between waits does not reset it, or a caller who polls would flood the log
            self.idle_rings = 0
        elif self.is_awaited:
            self.idle_rings += 1

    def title(self, key: Key) -> str:
        """Returns a name for the code that runs under `key`, for error messages and reports."""
        cls = self.obj.short_class_name
        waiter = self.obj.waiting.find(*key)
        if waiter is not None:
            method, *_ = waiter.payload
            return f"{cls}.{without_marks(without_version(str(method)))}()"
        if key in self.calls:
            method, *_ = self.calls[key].arguments
            return f"{cls}.{without_marks(without_version(str(method)))}()"
        if key == MAKING:
            return f"{cls}()"
        if key == AT:
            return f"a method of {cls} with @at"
        return f"a method of {cls} with @left"

    # --- refusals

    def is_own_work(self, key: Key) -> bool:
        """Whether `key` names the constructor, an `@at` method, or a `@left` method that has yet to run."""
        return key in {MAKING, AT} or leaver_of(key) in self.obj.missed

    def may_load_in_new_worker(self, failure: WorkerFailed) -> bool:
        """Whether the first attempt to load this large object has failed. A new worker has no idle objects."""
        was_loading = failure.load_id == self.load_id and failure.key == MAKING
        return was_loading and self.obj.pickled.footprint >= LARGE_STATE_BYTES and not self.is_reloading

    def blame(self, failure: WorkerFailed, now_ms: int) -> None:
        """Marks for refusal what has caused the worker's failure. An `@at` method is retried after `BACKOFF_MS`."""
        key = failure.key
        if key == MAKING and failure.load_id and not self.fatal_upgrade and self.obj.may_stay_with_served_class:
            self.fatal_upgrade = f"its upgrade {failure.why}"
            self.refusals[key] = CallRefusal(failure.code, self.fatal_upgrade)  # the calls go to the next worker
            return
        if key == MAKING:  # without an instance, no call can run
            self.refuse_all(failure.code, failure.why, now_ms)
            return
        self.refusals[key] = CallRefusal(failure.code, f"{self.title(key)} {failure.why}")
        if key == AT:
            self.backoff_until_ms = now_ms + BACKOFF_MS

    def refuse_all(self, code: str, why: str, now_ms: int) -> None:
        """Marks all calls of the object for refusal, and postpones its own work."""
        # The log has no key for a whole object, so the object's last error is recorded under its constructor's.
        keys = [MAKING, *self.calls, *map(key_of, self.obj.waiting)]
        self.refusals |= dict.fromkeys(keys, CallRefusal(code, f"{self.title(MAKING)} {why}"))
        self.backoff_until_ms = now_ms + BACKOFF_MS

    def refuse_unstarted(self, refusal: CallRefusal) -> None:
        """Marks all calls for refusal, except those that already wait at a guard or for a change."""
        logged = [key_of(waiter) for waiter in self.obj.waiting if not is_at_guard(waiter)]
        unlogged = [key for key, call in self.calls.items() if call.watcher is None or not call.watcher.is_restored]
        self.refusals |= dict.fromkeys([*unlogged, *logged], refusal)

    def drop_obsolete_refusals(self) -> None:
        """Forgets the refusals of calls that were answered or withdrawn meanwhile."""
        for key in list(self.refusals):
            is_pending = self.is_own_work(key) or key in self.calls or self.obj.waiting.find(*key) is not None
            if not is_pending:
                del self.refusals[key]
