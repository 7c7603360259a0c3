# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the clients of an embedded replica call one busy queue through its shared call log.

The real `CallLogs`, `DeferredSync` and `CallLogWriter` work on simulated files. Clients are killed, also in the middle
of a record, and a full disk tears records. The replica is killed at random, right after it has closed a file, and just
before it removes one.

The models of the other scenarios know only the group's log. So this one has a model of its own, `_Truth`: the queue as
its callers must see it, which each record changes at the moment of its write.
"""

import errno
import random
from collections import deque
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from dthreading._client.session import calls
from dthreading._client.session.calls import Target
from dthreading._client.transport.call_log import WOULD_WAIT, CallLogWriter
from dthreading.wire.call_log import FILE_BYTES, OPERATIONS, file_name, member_key
from dthreading.wire.messages import Lifetime, Reply
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry
from tests.faults.sim import workloads
from tests.faults.sim.checkers.log_monitor import LogMonitor, check_no_lost_wake_up
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.core.host import Killed
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.group.embedded_replica import EmbeddedProgram
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.group.simulation import Simulation

__all__ = ["CallLogsSimulation", "plan_of"]

FAULTS_US: Final = 1_500_000
FAULTS: Final = ("kill replica", "kill client", "end client", "end client", "hang up")
NAMESPACE: Final = "simulated"
QUEUE: Final = "jobs"
AIMED_FAULTS_MAX: Final = 3
"""How often each kind of fault at a file may strike in one simulation."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/call logs")
    moments = sorted(rng.randrange(FAULTS_US) for _ in range(rng.randint(3, 8)))
    return Plan(
        seed=seed,
        replicas=1,
        faults_us=FAULTS_US,
        core_only=False,
        delay_us=(50, 300),
        straggle=0.0,
        snapshot_every=rng.choice((50, 200)),
        clients=tuple(Part(f"c{number}", (QUEUE,), 0.004) for number in range(rng.randint(2, 3))),
        faults=tuple(Fault(f"m{n}", at_us, rng.choice(FAULTS), rng.getrandbits(32)) for n, at_us in enumerate(moments)),
        moments=tuple(moments),
    )


def _read(file: bytearray, count: int, offset: int) -> bytes:
    return bytes(file[offset : offset + count])


class _Files:
    """The simulated folder. As in a real one, a client can go on using a file that has been removed."""

    def __init__(self, simulation: CallLogsSimulation) -> None:
        self._simulation = simulation
        self.files: dict[str, bytearray] = {}

    def names(self) -> list[str]:
        return list(self.files)

    def create(self, name: str, start: bytes) -> bool:
        if self._simulation.strikes("a file cannot be created", 0.02):
            return False
        self._simulation.scene.saw("call log: opened")
        self.files[name] = bytearray(start)
        return True

    def read(self, name: str, count: int, offset: int) -> bytes:
        return _read(self.files[name], count, offset)

    def close(self, name: str) -> None:
        file = self.files[name]
        del file[FILE_BYTES:]
        file += bytes(FILE_BYTES - len(file))
        self._simulation.is_closing = True

    def remove(self, name: str) -> None:
        if self._simulation.strikes("the replica is killed before it removes a file", 0.04):
            raise Killed
        del self.files[name]


class _Program(EmbeddedProgram):
    """The replica, which may be killed between the closing of a file and the write of its entry."""

    simulation: CallLogsSimulation

    def _member(self, *arguments: Any) -> Any:
        core = super()._member(*arguments)
        written = core.written

        def check_first(*, is_staying: bool) -> None:
            self.simulation.watch.written()
            written(is_staying=is_staying)

        core.written = check_first  # type: ignore[method-assign]
        return core

    def handle(self, output: Any) -> None:
        was_closing, self.simulation.is_closing = self.simulation.is_closing, False
        if was_closing and self.simulation.strikes("the replica is killed before it writes an entry", 0.02):
            raise Killed
        super().handle(output)


class _Truth(LogMonitor):
    """The queue as its callers must see it, and the checks of records and entries against it.

    An entry is checked once it is written, and so can no longer be lost. The running state may be ahead of that.
    """

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.items: deque[bytes] = deque()
        self.unfinished = 0
        self.sizes = [0]
        """Every size that the queue has had, in order."""
        self.is_ahead = False
        """Whether records have counted that no entry has brought into the group's log yet."""
        self.witness = Machine()
        self._unwritten: list[Entry] = []

    @property
    def queue(self) -> Any:
        return self.witness.find(NAMESPACE, QUEUE)

    def machine(self, replica: int, machine: Machine) -> None:
        self._unwritten.clear()
        self._report_entries(replica, machine)

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        assert not effects.faults, effects.faults
        self._unwritten.append(entry)

    def written(self) -> None:
        """Check the entries that the replica has applied and written."""
        entries, self._unwritten = self._unwritten, []
        for entry in entries:
            if entry.slot > self.witness.applied:
                self._check_entry(entry)

    def _state(self) -> tuple[list[bytes], int]:  # type: ignore[override]
        if self.queue is None:
            return [], 0
        return [entry.item for entry in self.queue.contents.queued(10**6)], self.queue.contents.unfinished

    def _check_entry(self, entry: Entry) -> None:
        before = self._state()
        waiting = [] if self.queue is None else [putter.payload[1] for putter in self.queue.putters]
        effects = self.witness.apply(entry)
        items, unfinished = self._state()
        if isinstance(log_commands.decode_or_none(entry.value), log_commands.LoggedCalls):
            served = [
                reply.value for _, reply in effects.replies if type(reply) is Reply and type(reply.value) is bytes
            ]
            admitted = waiting[: len(waiting) - len(self.queue.putters)]
            assert served + items == [*self.items, *admitted], "an entry has other items than its file"
            assert unfinished == self.unfinished + len(admitted), "an entry has other tasks than its file"
            self.kernel.seen["call log: an entry" if self.is_ahead else "call log: a copy of an entry"] += 1
            self.kernel.seen["call log: an entry lets waiters go on"] += bool(served or admitted)
            self.is_ahead = False
            self._check_state(self.witness)
        elif self.is_ahead:
            assert (items, unfinished) == before, f"slot {entry.slot} changes the queue ahead of its file's entry"
            return
        self.items, self.unfinished = deque(items), unfinished
        self.sizes.append(len(items))
        check_no_lost_wake_up(self.witness)

    def on_answer(self, operation: str, arguments: tuple[Any, ...], value: Any) -> None:
        """Check the answer to a call in a file, and apply the call."""
        queue = self.queue
        self.kernel.seen[f"call log: {operation}"] += 1
        if operation == "qsize":
            assert value == len(self.items), "qsize is not exact"
            return
        if operation == "join":
            assert not self.unfinished, "join returns too soon"
            return
        if operation == "put":
            assert not queue.putters, "a put overtakes a waiting one"
            assert not 0 < queue.contents.maxsize <= len(self.items), "a put exceeds maxsize"
            self.items.append(arguments[1])
            self.unfinished += 1
        elif operation == "get":
            assert not queue.getters, "a get overtakes a waiting one"
            assert self.items, "a get has an item that is gone"
            assert value == self.items.popleft(), "a get has the wrong item"
        else:
            self.unfinished -= 1
            assert self.unfinished or not queue.joiners, "the last task ends, and a join goes on waiting"
        self.is_ahead = True
        self.sizes.append(len(self.items))

    def finish(self, machines: list[Machine]) -> None:
        assert not self.is_ahead, "calls in a file have never reached the group's log"
        assert machines[0].dump() == self.witness.dump()


class _Caller:
    """One thread, with a handle of its own. It tries each call in the file first, as `CallLog` does."""

    def __init__(self, simulation: CallLogsSimulation, client: SimulatedClient, rng: random.Random) -> None:
        self._simulation, self._client, self._rng = simulation, client, rng
        self._truth: _Truth = simulation.watch
        self._target = Target(NAMESPACE, QUEUE, "Queue", (simulation.maxsize, False), int(Lifetime.AUTOMATIC))
        self._token = simulation.scene.thread_number()
        self._member: CallLogWriter | None = None
        self._puts = 0

    def run(self, think_s: float) -> Thread:
        """Put and take in phases, so that the queue is empty at times, and has a backlog at others."""
        rng, scene = self._rng, self._simulation.scene
        while scene.busy():
            yield Sleep(rng.expovariate(1 / think_s) if rng.random() < 0.98 else 0.1)
            way, waits = rng.random(), rng.random() < 0.3
            if way < 0.02:
                yield from self._do_something_else()
            elif way < 0.08:
                first = len(self._truth.sizes) - 1
                outcome = yield from self._call("qsize", (), calls.READ)
                assert outcome.how != "ok" or outcome.value in self._truth.sizes[first:], "qsize is out of date"
            elif way < 0.1:
                yield from self._call("join", (self._token,), calls.JOIN._replace(patience=True), 0.03)
            elif way < (0.75 if scene.kernel.now_us // 250_000 % 2 else 0.4):
                self._puts += 1
                arguments = (waits, b"%d.%d" % (self._token, self._puts), None, self._token)
                yield from self._call("put", arguments, *((calls.PUT, 0.02) if waits else (calls.PUT_NOWAIT,)))
            else:
                policy = (calls.GET, 0.02) if waits else (calls.GET_NOWAIT,)
                outcome = yield from self._call("get", (waits, self._token), *policy)
                yield Sleep(rng.expovariate(1 / think_s))
                if outcome.how == "ok" and outcome.session is self._client.session:
                    yield from self._call("task_done", (self._token,), calls.GIVE_BACK)

    def _do_something_else(self) -> Thread:
        """Make a call that no file has: at the queue, perhaps with a handle that is not attached yet, or elsewhere."""
        fresh = Target(NAMESPACE, QUEUE, "Queue", self._target.arguments, self._target.lifetime)
        lock = Target(NAMESPACE, f"lock {self._token}.{self._puts}", "Lock", (), int(Lifetime.NAMED))
        choices = [Ask(target, "clear", (), calls.CALL) for target in (self._target, fresh)]
        yield self._rng.choice([*choices, Ask(lock, "locked", (), calls.READ)])

    def _call(
        self, operation: str, arguments: tuple[Any, ...], policy: calls.CallPolicy, timeout: float | None = None
    ) -> Generator[Ask | Sleep, Outcome, Outcome]:
        assert operation in OPERATIONS
        session = self._client.session
        if (member := self._current_member()) is not None:
            if operation not in {"qsize", "join"}:  # others may write, or close the file, before this record
                yield Sleep(self._rng.uniform(0, 0.001))
            answer = member.call(operation, arguments, None)
            if not self._client.alive:
                yield Sleep(1)  # it was killed in its write, and is never resumed
            if answer is not None and answer is not WOULD_WAIT:
                self._truth.on_answer(operation, arguments, answer.value)
                return Outcome("ok", answer.value, session)
        return (yield Ask(self._target, operation, arguments, policy, timeout))

    def _current_member(self) -> CallLogWriter | None:
        session, member = self._client.session, self._member
        if member is not None:
            member.replay.catch_up()
        file = self._simulation.folder.files.get(file_name(NAMESPACE, QUEUE))
        if (member is None or member.replay.is_closed) and file is not None and self._target in session.attachment_ids:
            key = member_key(session.id, session.opening.nonce, session.attachment_ids[self._target])
            try:
                new = CallLogWriter(partial(_read, file), partial(self._write, file), key)
            except ValueError:
                return None
            if member is None or new.replay.start.slot != member.replay.start.slot:
                member = self._member = new
                member.replay.catch_up()
        return None if member is None or member.replay.is_closed or session.over else member

    def _write(self, file: bytearray, record: bytes) -> None:
        simulation = self._simulation
        is_killed = simulation.strikes("a kill tears a record", 0.01)
        if not (is_killed or simulation.strikes("a full disk tears a record", 0.01)):
            file += record
            return
        file += record[: self._rng.randrange(len(record))]
        if is_killed:
            simulation.replace(self._client, self._client.kill)
        raise OSError(errno.ENOSPC, "the record is torn")


class _Jobs(workloads.Workload):
    """Two callers in each process."""

    simulation: CallLogsSimulation

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> list[Thread]:
        return [_Caller(self.simulation, client, rng).run(think_s) for _ in range(2)]

    def settled(self) -> bool:
        return not self.simulation.folder.files


class CallLogsSimulation(Simulation):
    """A simulation of an embedded replica with the folder of its shared call logs."""

    watch: _Truth

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        self.folder = _Files(self)
        self.is_closing = False
        """Whether the replica has closed a file since its last output."""
        super().__init__(plan, story)
        self.watch.witness = Machine(self.configuration)
        self._rng = self.kernel.rng("call logs")
        self.maxsize = self._rng.choice((0, 0, 4))
        jobs = self.workloads[QUEUE] = _Jobs(QUEUE, self.scene)
        jobs.simulation = self

    def client_class(self, _watch: object, *arguments: Any, **named: Any) -> SimulatedClient:  # type: ignore[override]
        """Make a client without the checks that need the models of the group's log."""
        return SimulatedClient(*arguments, **named)

    def _make_watch(self) -> _Truth:
        return _Truth(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> _Program:
        program = _Program(self.watch, number, self.configuration, rng, **self._replica_settings())
        program.call_log_files, program.simulation = self.folder, self
        program.after_output = lambda: None
        return program

    def strikes(self, fault: str, chance: float) -> bool:
        """Return whether that fault at a file strikes now."""
        seen, key = self.kernel.seen, f"call log: {fault}"
        if self.scene.recovering or seen[key] >= AIMED_FAULTS_MAX or self._rng.random() >= chance:
            return False
        self.kernel.note(fault)
        seen[key] += 1
        return True
