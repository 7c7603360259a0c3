# SPDX-License-Identifier: Apache-2.0
"""The leader's side of users' classes: sends calls to worker processes, and proposes their results.

A call goes to a worker on arrival, and into the log together with its outcome: one entry for all that a worker has run
in one batch. A worker continues from its own last state, ahead of the log. When an entry is rejected, or something else
has changed the object, the worker reloads it from the applied state. Nothing here is needed for safety: see
`UserObject`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dthreading.wire.limits import COMMAND_BYTES_MAX
from replicas.classes.worker_messages import AT, MAKING, CallOutcome, Done, Key, Tag, WorkerFailed, leaver_of
from replicas.machine.log_commands import codec
from replicas.objects.base import Refused
from replicas.objects.kinds.user_object import Ran, UserObject, is_at_guard, key_of
from replicas.objects.machine_limits import WORKERS_SINCE
from replicas.objects.timers import Timers

if TYPE_CHECKING:
    from dthreading.wire.messages import Call
    from replicas.machine.core import Effects, Machine

__all__ = ["Executor"]

CARRIED_BYTES_MAX: Final = 64 * 1024
"""A larger call has an entry of its own, so that there is room for the answer in the next."""

PART_BYTES: Final = 4 * 1024 * 1024
"""The most of a change in one entry."""

AGAIN_MS: Final = 1_000
"""How often a guard that may read the clock is evaluated again."""

REST_MS: Final = 60_000
"""After code that no client called has killed a worker, it is not retried for so long."""

IDLE_MS: Final = 600_000
"""An object that nobody has called for so long leaves its worker, which exits with its last object."""

WORKERS_MAX: Final = 8
"""A slow object keeps its worker for itself while there are fewer. Each takes 15 MB, and what its classes import."""


class _Call(NamedTuple):
    """A call that is meant for a worker and not applied yet."""

    body: bytes
    arguments: tuple[Any, ...]
    reading: Any
    """The `Reading`, if it is a confirmed read."""


class _Worker:
    """One process."""

    def __init__(self, number: int, environment: tuple[str, ...]) -> None:
        self.number = number
        self.environment = environment
        self.runs: dict[int, _Run] = {}


class _Run:
    """The leader's record of one object."""

    def __init__(self, known: UserObject) -> None:
        self.known = known
        self.worker: _Worker | None = None
        self.number = 0
        self.state: tuple[int, ...] = ()
        """The name of the last state that was proposed."""
        self.calls: dict[Key, _Call] = {}
        self.in_flight: dict[tuple[int, ...], list[tuple[Key, Any]]] = {}
        """Unapplied entries by name, each with the results of reads in its state."""
        self.poison: dict[Key, tuple[str, str]] = {}
        """Calls that have killed a worker, and why: the leader refuses them itself."""
        self.due_ms = known.due_ms
        self.asks_ms: int | None = None
        self.rests_until_ms = 0
        self.used_ms = 0
        self.slow: tuple[Key, int] | None = None
        """The call that takes long, and since when."""


class Executor:
    """Runs the objects of users' classes while its replica leads. Times are milliseconds since 1970.

    Args:
        propose: puts a command into the log.
        tell: sends a message to the worker of that number; `(None, environment)` starts it, None stops it.
        answer: gives a read its answer. None: it has to go through the log.

    """

    def __init__(
        self,
        propose: Callable[[bytes], None],
        tell: Callable[[int, tuple[Any, ...] | None], None],
        answer: Callable[[Any, Any], None],
    ) -> None:
        self._propose, self._tell, self._answer = propose, tell, answer
        self.now_ms = 0
        self.ahead_ms = 0
        """How far `now_ms` is ahead of the replica's monotonic clock."""
        self._logged_ahead_ms = 0  # the most that a time in the log was ahead of that clock
        self.alarms = Timers()
        self._idle = Timers()
        """When to check whether an object still needs its worker. These cause no wake-up."""
        self._machine: Machine | None = None
        self._ballot = (0, 0)
        self._numbers = count(1)
        self._runs: dict[int, _Run] = {}
        self._workers: dict[int, _Worker] = {}
        self._open: dict[tuple[str, ...], _Worker] = {}
        """By environment, the worker that takes more objects."""

    def set_clock(self, monotonic_ms: int, wall_ms: int, logged_ms: int) -> None:
        """`now_ms` never goes back, whether the wall clock is set back or an earlier leader's was ahead."""
        self._logged_ahead_ms = max(self._logged_ahead_ms, logged_ms - monotonic_ms)
        self.now_ms = max(self.now_ms, wall_ms, monotonic_ms + self._logged_ahead_ms)
        self.ahead_ms = self.now_ms - monotonic_ms

    # --- changes of role

    def start_leading(self, machine: Machine) -> None:
        """Its replica leads, and has applied all earlier entries."""
        if self._machine is not None or machine.limits.machine_version < WORKERS_SINCE:
            return
        self._machine, self._ballot = machine, machine.ballot_in_force
        for known in machine.registry.numbers.values():
            if isinstance(known, UserObject) and (known.waiting or known.missed or known.journal or known.due_ms):
                self._schedule(self._run_of(known))

    def stop_leading(self) -> list[Any]:
        """Stops all workers. Returns the unanswered reads; calls stay pending at their clients' replicas."""
        readings = [one.reading for run in self._runs.values() for one in run.calls.values() if one.reading]
        for number in self._workers:
            self._tell(number, None)
        self._machine, self._runs, self._workers, self._open = None, {}, {}, {}
        self.alarms, self._idle = Timers(), Timers()
        return readings

    # --- input

    def takes(self, body: bytes, call: Call, reading: Any = None) -> bool:
        """Whether the call is left to a worker. If not, it is to be proposed as it is."""
        session = self._machine.sessions.get(call.session) if self._machine is not None else None
        known = session.handles.get(call.handle) if session is not None else None
        if (
            session is None
            or not isinstance(known, UserObject)
            or known.fault is not None
            or len(body) > CARRIED_BYTES_MAX
        ):
            return False
        call_slot = session.call_slots.get(call.call_slot)
        if call_slot is not None and (call_slot.number >= call.number or call_slot.waiter is not None):
            return False
        if known.operations[call.operation].argument_error(call.arguments) is not None:
            return False
        run, key = self._run_of(known), (call.session, call.call_slot, call.number)
        if key in run.calls:
            return reading is None  # a read was repeated on another connection
        run.calls[key] = _Call(body, call.arguments, reading)
        if run.worker is None:
            self._schedule(run)
        else:
            self._ask(run, key, call.arguments, is_read=reading is not None)
        return True

    def applied(self, effects: Effects) -> None:
        """An entry was applied that concerns users' objects."""
        if self._machine is None:
            return
        runs = {}
        for known, word, about in effects.news:
            if word == Tag.CALL and about.queue is None:  # the same entry has answered it
                continue
            assert isinstance(known, UserObject)
            run = runs[known.number] = self._run_of(known)
            if word == Tag.DROP:
                self._stop(run)
                run.due_ms, run.rests_until_ms = run.known.due_ms, 0
            elif word != Tag.CALL:
                self._send(run, word, about)
            elif key_of(about) not in run.calls:
                self._ask(run, key_of(about), about.payload)
        if effects.ran is not None:
            ran, counts = effects.ran
            if ran.object in self._runs:
                run = runs[ran.object] = self._runs[ran.object]
                self._on_ran(run, ran, counts)
        for run in runs.values():
            if run.worker is None:
                self._schedule(run)

    @property
    def has_objects(self) -> bool:
        """Whether `tick` may have something to do."""
        return bool(self._runs)

    def tick(self) -> None:
        """Wakes the objects that are due, and unloads idle ones."""
        for number in self.alarms.take(self.now_ms):
            run = self._runs[number]
            if run.worker is not None:
                self._wake(run)
            self._schedule(run)
        for number in self._idle.take(self.now_ms):
            run = self._runs[number]
            if run.known.waiting or run.calls or run.in_flight:
                run.used_ms = self.now_ms
            if self.now_ms < run.used_ms + IDLE_MS:
                self._idle.set(number, run.used_ms + IDLE_MS)
            else:
                self._stop(run)
                self._schedule(run)

    def on_worker_message(self, number: int, message: Done | WorkerFailed) -> None:
        """A worker has run something, or has failed."""
        worker = self._workers.get(number)
        if worker is None:
            return
        if isinstance(message, WorkerFailed):
            self._failed(worker, message)
        elif (run := worker.runs.get(message.run)) is not None:
            run.slow, run.due_ms = None, message.due_ms
            run.asks_ms = self.now_ms + AGAIN_MS if message.asks_again else None
            if message.steps or message.change:
                self._log(run, message)
            if message.seen and run.in_flight:
                run.in_flight[run.state] += message.seen
            elif message.seen:
                self._show(run, message.seen)
            self._schedule(run)

    def worker_is_slow(self, number: int, slow: int, key: Key, for_ms: int) -> None:
        """A call of that run takes long: the worker's other objects move to another worker."""
        worker = self._workers.get(number)
        if worker is None or slow not in worker.runs:
            return
        worker.runs[slow].slow = key, self.now_ms - for_ms
        if key != MAKING and len(self._workers) < WORKERS_MAX and self._open.get(worker.environment) is worker:
            del self._open[worker.environment]
            for run in [run for run in worker.runs.values() if run.number != slow]:
                self._stop(run)
                self._schedule(run)

    def slow(self) -> Iterator[tuple[UserObject, str, float]]:
        """For queries: the objects with a slow call, its method, and its seconds so far."""
        slow = [(run, *run.slow) for worker in self._workers.values() for run in worker.runs.values() if run.slow]
        for run, key, since_ms in slow:
            yield run.known, _title(run, key), (self.now_ms - since_ms) / 1000

    # --- towards the worker

    def _run_of(self, known: UserObject) -> _Run:
        run = self._runs.get(known.number)
        if run is None:
            run = self._runs[known.number] = _Run(known)
        return run

    def _ask(self, run: _Run, key: Key, arguments: tuple[Any, ...], *, is_read: bool = False) -> None:
        """Sends a call to the worker, after any timer that is due."""
        if run.worker is not None:
            run.used_ms = self.now_ms
            if run.due_ms is not None and self._is_due(run):
                self._wake(run)
            method, encoded, waits = (*arguments, True) if len(arguments) == 2 else arguments
            self._send(run, Tag.CALL, key, method, encoded, waits, is_read)

    def _send(self, run: _Run, word: int, *about: Any) -> None:
        """To its worker, if it has one. The next worker gets all that matters when it loads the object."""
        if run.worker is not None:
            self._tell(run.worker.number, (word, run.number, self.now_ms, about))

    def _is_due(self, run: _Run) -> bool:
        return run.due_ms is not None and max(run.due_ms, run.rests_until_ms) <= self.now_ms

    def _wake(self, run: _Run) -> None:
        is_due = self._is_due(run)
        if is_due or (run.asks_ms is not None and run.asks_ms <= self.now_ms):
            run.due_ms, run.asks_ms = None if is_due else run.due_ms, None  # until the worker reports new times
            self._send(run, Tag.RING, is_due)

    def _schedule(self, run: _Run) -> None:
        """Loads the object into a worker if there is something to do, and sets its alarm."""
        known = run.known
        if run.worker is None and not run.in_flight:
            by_itself = bool(known.missed or known.journal)
            run.due_ms = None if known.fault is not None else known.due_ms
            is_time = self._is_due(run) or (by_itself and run.rests_until_ms <= self.now_ms)
            if run.calls or (known.fault is None and (known.waiting or run.poison or is_time)):
                self._load(run)
        times = [] if run.due_ms is None else [max(run.due_ms, run.rests_until_ms)]
        if run.worker is not None:
            times += [run.asks_ms] if run.asks_ms is not None else []
        elif run.in_flight:
            times = []
        elif run.rests_until_ms > self.now_ms:
            times.append(run.rests_until_ms)
        elif not times:
            del self._runs[known.number]
        self.alarms.set(known.number, min(times) if times else None)

    def _load(self, run: _Run) -> None:
        """Loads the object into a worker, from the applied state."""
        known = run.known
        run.state = known.state
        try:
            if known.fault is not None:
                raise known.fault.fresh()
            definition = known.definition
        except Refused as refusal:
            run.due_ms = None
            unseen = [*run.calls, *(key_of(waiter) for waiter in known.waiting if not is_at_guard(waiter))]
            run.poison |= dict.fromkeys(unseen, (refusal.code, refusal.message))
            self._refuse(run)
            return
        if self._refuse(run):
            return
        worker = run.worker = self._worker_for(definition.environment)
        run.number, run.used_ms = next(self._numbers), self.now_ms
        worker.runs[run.number] = run
        self._idle.set(known.number, self.now_ms + IDLE_MS)
        self._send(run, Tag.LOAD, *known.for_worker())
        for session in known.missed:
            self._send(run, Tag.LEFT, session)
        self._wake(run)
        for key, one in run.calls.items():
            if known.waiting.find(*key) is None:
                self._ask(run, key, one.arguments, is_read=one.reading is not None)

    def _worker_for(self, environment: tuple[str, ...]) -> _Worker:
        worker = self._open.get(environment)
        if worker is None:
            worker = self._open[environment] = _Worker(next(self._numbers), environment)
            self._workers[worker.number] = worker
            self._tell(worker.number, (None, environment))
        return worker

    def _stop(self, run: _Run) -> None:
        """Unloads the object from its worker."""
        worker = run.worker
        if worker is None:
            return
        self._send(run, Tag.DROP)
        del worker.runs[run.number]
        self._detach(run)
        is_open = self._open.get(worker.environment) is worker
        if not worker.runs and (not is_open or self.now_ms >= run.used_ms + IDLE_MS):
            self._end(worker)

    def _detach(self, run: _Run) -> None:
        run.worker = run.asks_ms = run.slow = None
        self._idle.set(run.known.number, None)

    def _end(self, worker: _Worker) -> None:
        del self._workers[worker.number]
        if self._open.get(worker.environment) is worker:
            del self._open[worker.environment]
        self._tell(worker.number, None)

    def _failed(self, worker: _Worker, failure: WorkerFailed) -> None:
        """Refuses the call that caused it, and moves all else to another worker. If none can start, refuses all."""
        self._end(worker)
        for run in worker.runs.values():
            self._detach(run)
            if failure.run == run.number or (not failure.run and failure.code):
                self._blame(run, failure.key, failure.code, failure.why)
        for run in worker.runs.values():
            self._schedule(run)

    def _blame(self, run: _Run, key: Key, code: str, why: str) -> None:
        keys = [key]
        if key == MAKING:
            keys += [*run.calls, *map(key_of, run.known.waiting)]
        if key in {MAKING, AT}:
            run.rests_until_ms = self.now_ms + REST_MS
        run.poison |= dict.fromkeys(keys, (code, f"{_title(run, key)} {why}"))

    # --- towards the log

    def _refuse(self, run: _Run) -> bool:
        """Proposes the refusal of calls that no worker may see. Returns whether there were any."""
        known, poison, run.poison = run.known, run.poison, {}
        steps: list[tuple[int, Key, Any]] = []
        error = known.last_error
        for key, why in poison.items():
            if key in {MAKING, AT} or leaver_of(key) in known.missed:
                steps.append((CallOutcome.UNCALLED, key, None))
                _, error = why
            elif key in run.calls or known.waiting.find(*key) is not None:
                steps.append((CallOutcome.REFUSED, key, why))
                run.poison[key] = why  # until it is answered: this entry may not count
        if steps:
            self._log(run, Done(0, steps, b"", (), self.now_ms, known.due_ms, False, False, error))
        return bool(steps)

    def _log(self, run: _Run, done: Done) -> None:
        bodies = {key: run.calls[key].body for _, key, _ in done.steps if key in run.calls}
        entries: dict[tuple[int, ...], bytes] = {}
        number, after, rest = run.known.number, run.state, (done.now_ms, done.due_ms, done.listens, done.last_error)
        for start in range(0, len(done.change) or 1, PART_BYTES):
            name, is_whole = (*self._ballot, next(self._numbers)), start + PART_BYTES >= len(done.change)
            calls, steps = (tuple(bodies.values()), tuple(done.steps)) if is_whole else ((), ())
            change = done.change[start : start + PART_BYTES]
            entries[name] = codec.encode(Ran(number, after, name, calls, steps, change, len(entries), is_whole, *rest))
            after = name
        if len(entries[after]) > COMMAND_BYTES_MAX:
            self._stop(run)
            self._blame(run, MAKING, "limit", f"makes an entry of more than {COMMAND_BYTES_MAX} bytes")
            return
        run.state = after
        for state, body in entries.items():
            run.in_flight[state] = []
            self._propose(body)

    def _on_ran(self, run: _Run, ran: Ran, counts: bool) -> None:
        seen = run.in_flight.pop(ran.name, None)
        if seen is not None:
            for step, key, _ in ran.steps:
                run.calls.pop(key, None)
                if counts and step == CallOutcome.REFUSED:
                    run.poison.pop(key, None)
                elif step == CallOutcome.WAITS and run.known.waiting.find(*key) is None:  # its withdrawal was first
                    self._send(run, Tag.GONE, key)
        if counts and seen is not None:
            self._show(run, seen)
        elif counts or seen is not None:
            self._stop(run)

    def _show(self, run: _Run, seen: list[tuple[Key, Any]]) -> None:
        """Answers reads whose state is now chosen."""
        for key, answer in seen:
            if (one := run.calls.pop(key, None)) is not None:
                self._answer(one.reading, answer)
                if run.known.waiting.find(*key) is not None:  # a copy has come through the log meanwhile
                    self._ask(run, key, one.arguments)


def _title(run: _Run, key: Key) -> str:
    """What runs under that key, for people."""
    cls, waiter = run.known.short_class_name, run.known.waiting.find(*key)
    if key in run.calls or waiter is not None:
        method, *_ = run.calls[key].arguments if waiter is None else waiter.payload
        return f"{cls}.{method}()"
    return f"{cls}()" if key == MAKING else f"a method of {cls} with @{'at' if key == AT else 'left'}"
