# SPDX-License-Identifier: Apache-2.0
"""Runs the methods of users' classes on the leader: sends calls to worker processes, and proposes their results.

A user's method may be slow or not deterministic, so the replicas cannot each run it. Only the leader does, in a
separate process called a *worker*. A call goes to the worker on arrival, and into the log together with its outcome.
One `Ran` entry has all that the worker has run in one batch. Results are *in flight* from their proposal until their
entry is applied.

A worker continues from its own last state, ahead of the log. Suppose that it has run a call A and then a call B, and
that the entry of A is rejected. The result of B rests on a state that never came to be. So each entry names the state
that it follows, and `UserObject` rejects an entry that does not fit. The object is then loaded again from the applied
state. That check alone keeps the state correct. This module adds one rule: a read is answered only once the state that
it has seen is chosen.

An object has an `ObjectTracker` while it has work to do. Each time it is loaded into a worker, it gets a new `load_id`,
so that results from an earlier load are ignored.

These terms occur below:

- An object's *own work* is code that no client has called: its constructor, and its `@at` and `@left` methods. It has
  special keys, such as `MAKING` for the constructor.
- A *guard* is a condition that a method's callers wait for.
- A *watcher* is the call of a client's `follow` loop. It waits in the worker without a log entry (`UnloggedWatcher`).
- An object's timer *rings* when its `@at` methods are run, which may cost an entry. So timers ring with the replica's
  periodic tasks, where many share a sync and none can flood the log. Only a timer for which a caller waits rings on
  time.

Classes have two clocks. The time of day is the leader's. The *steady* clock begins at a time of day, and from then on
keeps its distance from the group's clock (`proposer.py`), so setting a host's clock does not move it. Below
TWO_CLOCKS_SINCE both are one, the latest time of day that any leader has had, as in release 0.14.0.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Final, cast

from dthreading.wire.classes.call_formats import DIGEST_BYTES, FOLLOW
from dthreading.wire.limits import COMMAND_BYTES_MAX, ELEMENTS_MAX
from dthreading.wire.versions import OLDEST_SERVED
from replicas.classes.worker_messages import MAKING, CallOutcome, Done, Key, Step, Tag, WorkerFailed
from replicas.machine.log_commands import codec
from replicas.migration.versions import TWO_CLOCKS_SINCE
from replicas.objects.base import Refused, Waiter
from replicas.objects.clock import Timers
from replicas.objects.fence_floors import election_floor
from replicas.objects.owners import expects_permanence
from replicas.objects.ready_made import payload_with_rate
from replicas.objects.user_object import Ran, UserObject, key_of
from replicas.replica.class_runner_records import (
    CallRefusal,
    ObjectTracker,
    SlowCall,
    StateName,
    UnappliedCall,
    UnloggedWatcher,
    WorkerRecord,
)
from replicas.replica.output import StartWorker, StopWorker, WorkerRequest
lazy from dthreading.wire.messages import Call
lazy from replicas.machine.core import Effects, Machine
lazy from replicas.objects.clock import HostClocks
lazy from replicas.replica.clients.quotas import Quotas
lazy from replicas.replica.leases.leader_tasks import PendingRead

# --- Encoding results as `Ran` entries

PART_BYTES: Final = 4 * 1024 * 1024
"""The most bytes of a change of state in one entry, and about the most of refused calls. More are split."""

REFUSALS_MAX: Final = 4096
"""The most refusals in one entry, so that it is quickly applied, and far below `ELEMENTS_MAX`."""


def encode_results(
    record: ObjectTracker, done: Done, new_name: Callable[[], tuple[int, int, int]]
) -> dict[StateName, bytes]:
    """Returns the results as encoded `Ran` entries, in order, by the name of the state that each leaves.

    A large change takes several entries. Each names the state that it follows, and the last has the calls.
    `new_name` returns an unused name for a state.
    """
    # `record.calls` has the calls that went straight to the worker. Each is logged here once, whatever its steps.
    bodies = {key: record.calls[key].body for _, key, _ in done.steps if key in record.calls}
    entries: dict[StateName, bytes] = {}
    after = record.state
    for start in range(0, max(len(done.change), 1), PART_BYTES):  # one entry even without a change
        name = new_name()
        is_last = start + PART_BYTES >= len(done.change)
        calls = tuple(bodies.values()) if is_last else ()
        steps = tuple(done.steps) if is_last else ()
        ran = Ran(
            object=record.obj.number,
            after=after,
            name=name,
            calls=calls,
            steps=steps,
            change=done.change[start : start + PART_BYTES],
            part=len(entries),
            is_whole=is_last,
            now_ms=done.now_ms,
            due_ms=done.due_ms,
            listens=done.listens,
            last_error=done.last_error,
        )
        entries[name] = codec.encode(ran)
        after = name
    return entries


def refusals_as_results(record: ObjectTracker, now_ms: int) -> Done:
    """Returns as many pending refusals as fit one entry, in the form of a worker's results with no change of state."""
    steps: list[Step] = []
    last_error = record.obj.last_error
    size = 0
    for key, refusal in record.refusals.items():
        if len(steps) >= REFUSALS_MAX or size >= PART_BYTES:
            break
        size += len(refusal.message)
        if key in record.calls:  # the entry also carries the call
            size += len(record.calls[key].body)
        if record.is_own_work(key):  # it has no caller, so the object records the error
            steps.append((CallOutcome.UNCALLED, key, None))
            last_error = refusal.message
        else:
            steps.append((CallOutcome.REFUSED, key, (refusal.code, refusal.message)))
    return Done(
        load_id=record.load_id,
        steps=steps,
        change=b"",
        seen=(),
        now_ms=now_ms,
        due_ms=record.obj.due_ms,
        asks_again=False,
        listens=False,  # applies to these steps only: a refused caller is not registered for `@left`
        last_error=last_error,
    )


# --- The worker processes

WORKERS_MAX: Final = 8
"""While there are fewer workers than this, an object with a slow call gets its worker to itself. Each worker takes 15
MB, and whatever its classes import.
"""


class WorkerPool:
    """Starts and stops a leader's workers.

    Each Python environment has at most one *open* worker, into which its objects are loaded. Any other worker of that
    environment is *reserved* for one object, which has had a slow call.

    Args:
        send_to_worker: takes a worker's id and a request.
        ids: yields the ids of new workers.

    """

    def __init__(self, send_to_worker: Callable[[int, WorkerRequest], None], ids: Iterator[int]) -> None:
        self._send_to_worker = send_to_worker
        self._ids = ids
        self.by_id: dict[int, WorkerRecord] = {}
        self._open: dict[tuple[str, ...], WorkerRecord] = {}  # by environment; each is also in `by_id`

    def loaded_records(self) -> list[ObjectTracker]:
        """The records of the objects in all workers."""
        return [record for worker in self.by_id.values() for record in worker.records.values()]

    def get_or_start(self, environment: tuple[str, ...]) -> WorkerRecord:
        """Returns the open worker of this environment, starting one if necessary."""
        worker = self._open.get(environment)
        if worker is None:
            worker = WorkerRecord(next(self._ids), environment)
            self._open[environment] = worker
            self.by_id[worker.worker_id] = worker
            self._send_to_worker(worker.worker_id, StartWorker(environment))
        return worker

    def is_open(self, worker: WorkerRecord) -> bool:
        """Whether the worker takes more objects."""
        return self._open.get(worker.environment) is worker

    def try_to_reserve(self, worker: WorkerRecord) -> bool:
        """Closes an open worker to further objects, if there is room for another worker. Returns whether it did."""
        if len(self.by_id) >= WORKERS_MAX or not self.is_open(worker):
            return False
        del self._open[worker.environment]
        return True

    def stop(self, worker: WorkerRecord) -> None:
        """Stops the worker. The caller updates the records of its objects."""
        del self.by_id[worker.worker_id]
        if self.is_open(worker):
            del self._open[worker.environment]
        self._send_to_worker(worker.worker_id, StopWorker())

    def stop_all(self) -> None:
        """Stops all workers."""
        for worker in list(self.by_id.values()):
            self.stop(worker)


# --- The runner

CARRIED_BYTES_MAX: Final = 64 * 1024
"""The largest call that is logged together with its outcome. A larger call is logged first, in an entry of its own, so
that the entry with the outcome has room for the answer.
"""

RECHECK_MS: Final = 1_000
"""How often a guard that may read the clock is evaluated again."""

CAPACITY_MS: Final = 20
"""How often a busy worker is told the group's free capacity. In between, it counts the growth of its own objects."""

IDLE_MS: Final = 600_000
"""An object that nobody has called for this long is unloaded. A worker exits with its last object."""

WALL_STEP_MS: Final = 20
"""The timers that go by the time of day are set anew when that has moved so far against the steady clock."""

WALL_LEAD_MARGIN_MS: Final = 1_000
"""How much further than necessary `wall_lead_ms` is raised, since each new value takes an entry."""


def _excess(entry: bytes, done: Done) -> str:
    """Returns the limit of an entry that these results exceed, or "". Replicas would ignore an entry with too many
    steps.
    """
    if len(entry) > COMMAND_BYTES_MAX:
        return f"{COMMAND_BYTES_MAX} bytes"
    if len(done.steps) > ELEMENTS_MAX:
        return f"{ELEMENTS_MAX} calls"
    return ""


class ClassRunner:
    """Runs the objects of users' classes while its replica leads. Times are milliseconds on the steady clock.

    Args:
        propose: puts a command into the log.
        send_to_worker: takes a worker's id and a request.
        answer: replies to a read. The answer None means that the read has to go through the log.
        quotas: say how much the objects may grow.

    """

    def __init__(
        self,
        propose: Callable[[bytes], None],
        send_to_worker: Callable[[int, WorkerRequest], None],
        answer: Callable[[PendingRead, object], None],
        quotas: Quotas | None = None,
    ) -> None:
        self._propose = propose
        self._send_to_worker = send_to_worker
        self._answer = answer
        self._quotas = quotas
        self.now_ms = 0
        """The time on the steady clock of users' classes."""
        self.steady_ahead_us: int | None = None
        """How far the steady clock of classes is ahead of the host's steady clock. None while classes have one clock.
        """
        self.wall_lead_ms = 0
        """An upper bound on how far the time of day has been ahead of `now_ms`. The `SteadyClock` entry logs it."""
        self._wall_ahead_ms = 0  # how far the time of day is ahead of `now_ms`
        self._alarms_wall_ahead_ms = 0  # the same, when all alarms were last set
        self.ahead_ms = 0
        """How far `now_ms` is ahead of the replica's monotonic clock."""
        self._logged_ahead_ms = 0  # the most that a time in the log was ahead of that clock
        self.alarms = Timers()
        """By object number, when `tick` has to wake or load the object. The replica wakes up for the earliest."""
        self.awaited_alarms = Timers()
        """The alarms for which a caller waits. `ring_awaited` rings them on time, without waiting for `tick`."""
        self._idle_checks = Timers()
        """When to check whether an object still needs its worker. These cause no wake-up."""
        self._machine: Machine | None = None
        """The replicated state; None unless this replica leads."""
        self._ballot = (0, 0)  # part of each state's name, so that no two leaders use the same name
        self.leaders_floor = 0
        """The floor that this leader has proposed for fences, or 0. A method may run before that is applied."""
        self._fence_floor = 0  # the group's, when the objects were loaded
        self._ids = count(1)  # one sequence for workers, loads and states
        self._records: dict[int, ObjectTracker] = {}  # by object number
        self._workers = WorkerPool(send_to_worker, self._ids)
        self._entry_bytes: dict[tuple[int, ...], int] = {}  # of each entry in flight, by its state's name
        self.unapplied_bytes = 0
        """The size of the results that are on their way through the log."""

    def set_clock(self, monotonic_ms: int, host: HostClocks, logged_ms: int) -> None:
        """Advances `now_ms`, at least to `logged_ms`, the latest time that a method has seen."""
        wall_ms = host.wall_us // 1000
        if self.steady_ahead_us is None:
            self._logged_ahead_ms = max(self._logged_ahead_ms, logged_ms - monotonic_ms)
            self.now_ms = max(self.now_ms, wall_ms, monotonic_ms + self._logged_ahead_ms)
        else:
            self.now_ms = (host.steady_us + self.steady_ahead_us) // 1000
            if self.now_ms < logged_ms:
                self.now_ms = logged_ms
                self.steady_ahead_us = logged_ms * 1000 - host.steady_us
        self.ahead_ms = self.now_ms - monotonic_ms
        self._wall_ahead_ms = wall_ms - self.now_ms

    def split_clocks(self, machine: Machine, host: HostClocks, group_us: int) -> None:
        """Gives classes their two clocks, once the machine version allows. Call `set_clock` before and after.

        `group_us` is how far the group's clock is ahead of the host's steady one.
        """
        if self.steady_ahead_us is not None or machine.limits.machine_version < TWO_CLOCKS_SINCE:
            return
        logged = machine.clock.steady
        if logged is None:  # it goes on from the one clock, so stored deadlines keep their meaning
            self.steady_ahead_us = self.now_ms * 1000 - host.steady_us
        else:
            self.steady_ahead_us = group_us + logged.ahead_us
            self.wall_lead_ms = logged.wall_lead_ms
        for worker_id in self._workers.by_id:
            self._send_steady_clock(worker_id)

    def _send_steady_clock(self, worker_id: int) -> None:
        if self.steady_ahead_us is not None:
            self._send_to_worker(worker_id, (Tag.STEADY, 0, self.now_ms, (self.steady_ahead_us,)))

    # --- changes of role

    def start_leading(self, machine: Machine) -> None:
        """Resumes the objects with pending work. The replica must lead, and have applied all earlier entries."""
        if machine.limits.fence_floor != self._fence_floor:  # with a database, fences may leap after the LEADS entry
            self._fence_floor = machine.limits.fence_floor
            for record in list(self._workers.loaded_records()):
                self._unload(record)
                self._schedule(record)
        if self._machine is not None or machine.limits.machine_version < OLDEST_SERVED:
            return
        self._machine = machine
        self._ballot = machine.ballot_in_force
        for obj in machine.registry.numbers.values():
            if not isinstance(obj, UserObject):
                continue
            has_own_work = obj.missed or obj.journal or obj.due_ms
            if obj.waiting or has_own_work:
                self._schedule(self._get_or_add_record(obj))

    def stop_leading(self) -> list[PendingRead]:
        """Stops all workers. Returns the unanswered reads; calls stay pending at their clients' replicas."""
        readings = []
        for record in self._records.values():
            readings += [call.reading for call in record.calls.values() if call.reading is not None]
            for key in record.watchers():
                record.pop_call(key)
        self._workers.stop_all()
        self._machine = self.steady_ahead_us = None
        self._records = {}
        self._entry_bytes = {}
        self.unapplied_bytes = 0
        self.alarms = Timers()
        self.awaited_alarms = Timers()
        self._idle_checks = Timers()
        return readings

    # --- input

    def try_take(self, body: bytes, call: Call, reading: PendingRead | None = None) -> bool:
        """Hands `call` to a worker if possible, and returns whether it has. If not, the caller proposes it as it is.

        `body` is the encoded call. `reading` is given for a confirmed read, whose answer may bypass the log.
        """
        if self._machine is None or len(body) > CARRIED_BYTES_MAX:
            return False
        session = self._machine.sessions.get(call.session)
        if session is None:
            return False
        obj = session.handles.get(call.handle)
        if not isinstance(obj, UserObject) or obj.fault is not None:
            return False
        if obj.is_temporary and call.operation == "call" and expects_permanence(obj, call.handle):
            return False  # the machine marks it
        call_slot = session.call_slots.get(call.call_slot)
        if call_slot is not None and (call_slot.number >= call.number or call_slot.waiter is not None):
            return False  # a copy of an applied call, or its call slot is busy: the machine handles both
        if obj.operations[call.operation].argument_error(call.arguments) is not None:
            return False
        follows = call.operation == FOLLOW
        if follows and len(call.arguments[-1]) != DIGEST_BYTES:
            return False
        if follows and (first := session.follows.get((call.call_slot, call.number))) and first.owner is not obj:
            return False  # a faulty client has used the number twice
        record = self._get_or_add_record(obj)
        key = (call.session, call.call_slot, call.number)
        if key in record.calls:
            if follows and record.is_watcher(key):  # its client has a new connection
                record.calls[key] = record.calls[key]._replace(reading=reading)
                return True
            return reading is None  # a repeated call is under way already; a repeated read goes through the log
        watcher = UnloggedWatcher(obj, session, call, self._machine.applied) if follows else None
        arguments = call.arguments if watcher is None else watcher.payload
        record.calls[key] = UnappliedCall(body, arguments, reading, watcher)
        if record.worker is None:
            self._schedule(record)
        else:
            self._send_call(record, key, arguments, is_read=reading is not None)
        return True

    def is_running(self, call: Call) -> bool:
        """Whether `try_take` has accepted the call, and it is neither answered nor applied yet. A watcher does not
        count.
        """
        record = self._record_for(call)
        key = (call.session, call.call_slot, call.number)
        return record is not None and key in record.calls and not record.is_watcher(key)

    def count_running(self, call: Call) -> int:
        """Returns how many calls of the same object are running, in the sense of `is_running`."""
        record = self._record_for(call)
        return 0 if record is None else len(record.calls) - len(record.obj.watchers)

    def _record_for(self, call: Call) -> ObjectTracker | None:
        session = None if self._machine is None else self._machine.sessions.get(call.session)
        obj = None if session is None else session.handles.get(call.handle)
        return self._records.get(obj.number) if isinstance(obj, UserObject) else None

    def load(self, obj: UserObject) -> None:
        """Loads an object that has no call, so that its present class rewrites its state."""
        if self._machine is None:
            return
        record = self._get_or_add_record(obj)
        if record.worker is None and not record.in_flight:
            self._load(record)
        self._schedule(record)

    def on_applied(self, effects: Effects) -> None:
        """Tells the workers what an applied entry has done to their objects, and schedules unloaded objects."""
        if self._machine is None:
            return
        touched: dict[int, ObjectTracker] = {}
        for obj, tag, payload in effects.news or ():
            if isinstance(payload, Waiter) and payload.queue is None:  # a call that the same entry has answered
                continue
            assert isinstance(obj, UserObject)
            record = touched[obj.number] = self._get_or_add_record(obj)
            self._forward_news(record, tag, payload)
        if effects.ran is not None:
            ran, took_effect = effects.ran
            if ran.object in self._records:
                record = touched[ran.object] = self._records[ran.object]
                self._on_ran(record, ran, took_effect)
        for record in touched.values():
            if record.worker is None or record.due_ms is not None:  # its timer may now be awaited, or no longer
                self._schedule(record)

    def _forward_news(self, record: ObjectTracker, tag: int, payload: object) -> None:
        """Passes one item of `Effects.news` to the worker. A `Waiter` is a call that has come through the log."""
        if tag == Tag.DROP:  # the object was reset or dropped, or its class has changed
            self._unload(record)
            record.set_due(record.obj.due_ms, self._wall_ahead_ms)
            record.backoff_until_ms = 0
            record.fatal_upgrade = ""
            for key, watcher in record.watchers().items():
                watcher.is_restored = True
                if record.obj.fault is not None:
                    self._answer_reads(record, [(key, None)])  # the log refuses it
        elif isinstance(payload, Waiter):
            key = key_of(payload)
            if record.is_watcher(key):  # its client has moved to another replica, and the logged copy takes its place
                self._withdraw(record, key)
            if key not in record.calls:
                self._send_call(record, key, payload.payload)
        elif tag == Tag.GONE:
            self._withdraw(record, cast("Key", payload))
        else:
            self._send(record, tag, payload)

    def _withdraw(self, record: ObjectTracker, key: Key) -> None:
        """Tells the worker that a waiting call has ended."""
        if record.is_watcher(key):
            record.pop_call(key)
        self._send(record, Tag.GONE, key)

    @property
    def has_objects(self) -> bool:
        """Whether `tick` may have something to do."""
        return bool(self._records)

    def wake_ms(self, next_tick_ms: int) -> int:
        """When `ring_awaited` or `tick` has work, given that there are `alarms` and when the next `tick` can be.

        Both times are by the replica's monotonic clock.
        """
        assert self.alarms.earliest is not None
        wake_ms = max(self.alarms.earliest - self.ahead_ms, next_tick_ms)
        if self.awaited_alarms.earliest is not None:
            wake_ms = min(wake_ms, self.awaited_alarms.earliest - self.ahead_ms)
        return wake_ms

    def tick(self) -> None:
        """Wakes the objects that are due, and unloads idle ones."""
        if abs(self._wall_ahead_ms - self._alarms_wall_ahead_ms) >= WALL_STEP_MS:
            self._alarms_wall_ahead_ms = self._wall_ahead_ms
            for record in [record for record in self._records.values() if record.due_ms is not None]:
                record.set_due(record.due, self._wall_ahead_ms)
                self._schedule(record)
        for object_number in self.alarms.take(self.now_ms):
            record = self._records[object_number]
            if record.worker is not None:
                self._wake(record)
            self._schedule(record)
        for object_number in self._idle_checks.take(self.now_ms):
            self._unload_if_idle(self._records[object_number])

    def ring_awaited(self) -> None:
        """Rings the timers that are due and for which callers wait."""
        for object_number in self.awaited_alarms.take(self.now_ms):
            record = self._records[object_number]
            self._wake(record)
            self._schedule(record)

    def _unload_if_idle(self, record: ObjectTracker) -> None:
        """Unloads an object that was unused for `IDLE_MS`, or else sets the time of the next check."""
        if record.obj.waiting or record.calls or record.in_flight:
            record.used_ms = self.now_ms
        if self.now_ms < record.used_ms + IDLE_MS:
            self._idle_checks.set(record.obj.number, record.used_ms + IDLE_MS)
        else:
            self._unload(record)
            self._schedule(record)

    def on_worker_message(self, worker_id: int, message: Done | WorkerFailed) -> None:
        """Proposes the results of the worker `worker_id`, or replaces that worker if it has failed."""
        worker = self._workers.by_id.get(worker_id)
        if worker is None:
            return
        if isinstance(message, WorkerFailed):
            self._replace_worker(worker, message)
            return
        record = worker.records.get(message.load_id)
        if record is None:
            return  # the object was unloaded meanwhile
        record.slow = None
        record.is_reloading = False
        if record.obj.due_ms is not None:  # most objects have no timer
            record.count_ring(message)
        record.set_due(message.due_ms, self._wall_ahead_ms)
        record.recheck_ms = self.now_ms + RECHECK_MS if message.asks_again else None
        if message.has_failed_to_load:  # its timer is kept for the class that will load it
            message = message._replace(due_ms=record.obj.due_ms)
        is_new_failure = message.last_error and not record.obj.last_error and record.obj.former_writer()
        if message.steps or message.change or is_new_failure:
            self._propose_results(record, message)
        # A read is answered only once the state that it has seen is chosen.
        if record.worker is None:  # the results were too large. The reads run again, on the state without them
            for key, _ in message.seen:
                record.refusals.pop(key, None)
        elif message.seen and record.in_flight:
            record.in_flight[record.state] += message.seen
        elif message.seen:
            self._answer_reads(record, message.seen)
        self._schedule(record)

    def on_slow_worker(self, worker_id: int, load_id: int, key: Key, for_ms: int) -> None:
        """Records that the call `key` takes long, and moves the other objects of its worker elsewhere."""
        worker = self._workers.by_id.get(worker_id)
        if worker is None or load_id not in worker.records:
            return
        worker.records[load_id].slow = SlowCall(key, self.now_ms - for_ms)
        if key != MAKING and self._workers.try_to_reserve(worker):
            others = [record for record in worker.records.values() if record.load_id != load_id]
            for record in others:
                self._unload(record)
                self._schedule(record)

    def slow(self) -> Iterator[tuple[UserObject, str, float]]:
        """Yields each object that has a slow call, with the name of the method and its seconds so far. Queries show
        these.
        """
        for record in self._workers.loaded_records():
            if record.slow is not None:
                yield record.obj, record.title(record.slow.key), (self.now_ms - record.slow.since_ms) / 1000

    # --- towards the worker

    def _get_or_add_record(self, obj: UserObject) -> ObjectTracker:
        """Returns the object's record, creating it if necessary. `_schedule` removes it when the work is done."""
        record = self._records.get(obj.number)
        if record is None:
            record = self._records[obj.number] = ObjectTracker(obj)
            record.set_due(obj.due_ms, self._wall_ahead_ms)
        return record

    def _send_call(
        self, record: ObjectTracker, key: Key, arguments: tuple[object, ...], *, is_read: bool = False
    ) -> None:
        """Sends a call to the worker, after any timer that is due."""
        if record.worker is None:
            return
        record.used_ms = self.now_ms
        if record.due_ms is not None and record.is_due(self.now_ms):  # most objects have no timer: skip `is_due`
            self._wake(record)
        if len(arguments) == 2:  # `waits` was left out: use the default of `UserObject.call`
            arguments = (*arguments, True)
        if record.obj.has_own_limits:
            arguments = payload_with_rate(record.obj, key[0], arguments)
        method, encoded, waits = arguments
        self._send(record, Tag.CALL, key, method, encoded, waits, is_read)

    def _send(self, record: ObjectTracker, tag: int, *payload: object) -> None:
        """Sends a message to the object's worker, if it has one. Otherwise `_load` later sends all that matters."""
        if record.worker is not None:
            if self.now_ms >= record.worker.capacity_due_ms:
                self._send_capacity(record.worker)
            self._send_to_worker(record.worker.worker_id, (tag, record.load_id, self.now_ms, payload))

    def _send_capacity(self, worker: WorkerRecord) -> None:
        assert self._machine is not None
        worker.capacity_due_ms = self.now_ms + CAPACITY_MS
        if self._quotas is not None and (
            capacity := self._quotas.capacity_for_methods(self._machine, self.unapplied_bytes)
        ):
            self._send_to_worker(worker.worker_id, (Tag.CAPACITY, 0, self.now_ms, capacity))

    def _wake(self, record: ObjectTracker) -> None:
        """Has the worker run the `@at` methods or evaluate the guards again, if either is due."""
        is_due = record.is_due(self.now_ms)
        needs_recheck = record.recheck_ms is not None and record.recheck_ms <= self.now_ms
        if is_due or needs_recheck:
            # Cleared until the worker reports new times.
            record.recheck_ms = None
            if is_due:
                record.due_ms = None
            self._send(record, Tag.RING, is_due)

    def _schedule(self, record: ObjectTracker) -> None:
        """Loads the object into a worker if there is something to do, and sets its alarms."""
        obj = record.obj
        if record.worker is None and not record.in_flight:
            record.set_due(obj.due_ms if obj.fault is None else None, self._wall_ahead_ms)
            if record.needs_worker(self.now_ms):
                self._load(record)
        alarm_ms = record.alarm_ms(self.now_ms)
        if alarm_ms is None and record.worker is None and not record.in_flight and not obj.watchers:
            del self._records[obj.number]  # nothing is left to do for this object
        self.alarms.set(obj.number, alarm_ms)
        self.awaited_alarms.set(obj.number, record.awaited_alarm_ms(self.now_ms))

    def _load(self, record: ObjectTracker) -> None:
        """Loads the object into a worker from the applied state, and sends it the pending calls.

        Pending refusals are proposed first; the object is scheduled again when that entry is applied. If the object is
        quarantined or its class is unavailable, all calls that have not run are refused instead.
        """
        obj = record.obj
        record.state = obj.state
        try:
            if obj.fault is not None:
                raise obj.fault.fresh()
            definition = obj.require_definition()
        except Refused as refusal:
            definition = None
            record.due_ms = None
            record.refuse_unstarted(CallRefusal(refusal.code, refusal.message))
        record.drop_obsolete_refusals()
        if record.refusals:
            self._propose_refusals(record)
        elif definition is not None:
            self._send_object(record, self._workers.get_or_start(definition.environment))

    def _send_object(self, record: ObjectTracker, worker: WorkerRecord) -> None:
        """Assigns the object to `worker`, and sends the object's state, its own work that is due, and its calls."""
        obj = record.obj
        if not worker.records:  # it may be new
            self._send_steady_clock(worker.worker_id)
        record.worker = worker
        record.load_id = next(self._ids)
        record.used_ms = self.now_ms
        worker.records[record.load_id] = record
        self._idle_checks.set(obj.number, self.now_ms + IDLE_MS)
        stored = obj.for_worker()._replace(fatal_upgrade=record.fatal_upgrade, fence_floor=self._fence_floor_of(obj))
        restored = {key: watcher.payload for key, watcher in record.watchers().items() if watcher.is_restored}
        watchers = [(key, payload_with_rate(obj, key[0], payload)) for key, payload in restored.items()]
        self._send(record, Tag.LOAD, *stored._replace(watchers=watchers))
        for session in obj.missed:
            self._send(record, Tag.LEFT, session)
        self._wake(record)
        for key, call in record.calls.items():
            if obj.waiting.find(*key) is None and key not in restored:  # the waiting calls were part of `LOAD`
                self._send_call(record, key, call.arguments, is_read=call.reading is not None)

    def _fence_floor_of(self, obj: UserObject) -> int:
        """The number to which the object raises its count, if it has one: see `fence_floors`.

        An election's is 0 if fences do not follow the clock, and nothing can have set its count of terms back.
        """
        machine = self._machine
        assert machine is not None
        if not obj.is_election:
            return machine.limits.number_floor
        if self.leaders_floor or machine.limits.fence_floor or machine.discarded.may_include(obj.namespace, obj.name):
            if self._wall_ahead_ms > self.wall_lead_ms:
                self.wall_lead_ms = self._wall_ahead_ms + WALL_LEAD_MARGIN_MS
            latest_ms = self.now_ms + self.wall_lead_ms  # a restore sets the steady clock back, but not this
            return election_floor(max(machine.fence, self.leaders_floor), machine.applied, latest_ms)
        return 0

    def _unload(self, record: ObjectTracker) -> None:
        """Unloads the object from its worker. An empty worker is stopped, unless it is open and was used recently."""
        worker = record.worker
        if worker is None:
            return
        self._send(record, Tag.DROP)
        del worker.records[record.load_id]
        self._detach(record)
        may_be_reused = self._workers.is_open(worker) and self.now_ms < record.used_ms + IDLE_MS
        if not worker.records and not may_be_reused:
            self._workers.stop(worker)

    def _detach(self, record: ObjectTracker) -> None:
        """Clears what is valid only while the object has a worker. The worker's own record is left to the caller."""
        record.worker = record.recheck_ms = record.slow = None
        self._idle_checks.set(record.obj.number, None)

    def _replace_worker(self, worker: WorkerRecord, failure: WorkerFailed) -> None:
        """Replaces a failed worker. The call at fault is refused, or all calls if the worker could not start."""
        self._workers.stop(worker)
        for record in worker.records.values():
            self._detach(record)
            if len(worker.records) > 1 and record.may_load_in_new_worker(failure):
                record.is_reloading = True
            elif failure.load_id == record.load_id or failure.concerns_all_objects:
                record.blame(failure, self.now_ms)
        for record in worker.records.values():
            self._schedule(record)

    # --- towards the log

    def _propose_refusals(self, record: ObjectTracker) -> None:
        """Proposes one entry of the pending refusals. `_load` proposes the next when that is applied."""
        results = refusals_as_results(record, self.now_ms)
        # The refusal of a call is kept until the call is answered, since this entry may be rejected.
        for _, key, _ in results.steps:
            if record.is_own_work(key):
                del record.refusals[key]
        self._propose_results(record, results)

    def _propose_results(self, record: ObjectTracker, done: Done) -> None:
        """Proposes a worker's results. If they are too large for the log, the object's calls are marked for refusal."""
        entries = encode_results(record, done, self._new_state_name)
        *_, last_state = entries
        # Only the last entry has the calls and their answers, and so can be too large.
        if excess := _excess(entries[last_state], done):
            self._unload(record)
            record.refuse_all("limit", f"makes an entry of more than {excess}", self.now_ms)
            return
        record.state = last_state
        for state, body in entries.items():
            record.in_flight[state] = []
            self._entry_bytes[state] = len(body)
            self.unapplied_bytes += len(body)
            self._propose(body)

    def _new_state_name(self) -> tuple[int, int, int]:
        return (*self._ballot, next(self._ids))

    def _on_ran(self, record: ObjectTracker, ran: Ran, took_effect: bool) -> None:
        """Handles an applied `Ran` entry.

        If it is our own and took effect, the reads that waited for its state are answered. If our own was rejected, or
        another leader's took effect, the worker's state is wrong, and the object is unloaded.
        """
        is_own = ran.name in record.in_flight
        if not is_own:
            if took_effect:
                self._unload(record)
            return
        reads = record.in_flight.pop(ran.name)
        self.unapplied_bytes -= self._entry_bytes.pop(ran.name)
        for outcome, key, _ in ran.steps:
            record.pop_call(key)
            if took_effect and outcome == CallOutcome.REFUSED:
                record.refusals.pop(key, None)
            elif outcome == CallOutcome.WAITS and record.obj.waiting.find(*key) is None:  # withdrawn meanwhile
                self._send(record, Tag.GONE, key)
        if took_effect:
            self._answer_reads(record, reads)
        else:
            self._unload(record)

    def _answer_reads(self, record: ObjectTracker, reads: Sequence[tuple[Key, object]]) -> None:
        """Answers reads whose state is now chosen."""
        for key, answer in reads:
            call = record.pop_call(key)
            if call is None:
                continue
            assert call.reading is not None
            if call.watcher is None:
                self._answer(call.reading, answer)
            else:
                if (
                    answer != record.last_watcher_answer
                ):  # equal answers share their memory, since they may have to wait for room
                    record.last_watcher_answer = answer
                self._answer(call.reading, record.last_watcher_answer)
            if record.obj.waiting.find(*key) is not None:  # a copy has come through the log meanwhile
                self._send_call(record, key, call.arguments)
