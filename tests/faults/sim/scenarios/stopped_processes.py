# SPDX-License-Identifier: Apache-2.0
"""Scenario in which holders and waiters of the embedded group are stopped for longer than their leases.

No living process may lose what it has received, so the programs expect no error and no second holder. A process that
has been stopped for long must have nothing else that others could need.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading import queue
from dthreading._client.process import logger
from dthreading._client.session.replies import Marker
from dthreading._client.settings.config import PATIENCE_S
from dthreading._system.os_calls import NEVER
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import QueryAnswer, SessionStart, Status, ToReplica
from dthreading.wire.shared_memory import IS_IN_USE, PROMISE, Marks
from dthreading.wire.shared_memory import MARKS_FILE_BYTES as FILE_BYTES
from tests.faults.sim.checkers.models.base import Keepable
from tests.faults.sim.checkers.models.locks import Condition
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import Program
from tests.faults.sim.group.embedded_replica import EmbeddedProgram
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.scenarios.journal import JournalSimulation
from tests.faults.sim.scenarios.kept_locks import PARTS, KeepingSimulation
from tests.internals import target_of

if TYPE_CHECKING:
    from replicas.machine.sessions import Session
    from replicas.replica.core import Replica
    from tests.faults.sim.checkers.models import reference
    from tests.faults.sim.workloads.base import Scene

__all__ = ["StoppedSimulation", "plan_of"]

FAULTS_US: Final = 20_000_000
LOOK_US: Final = 50_000
LATE_US: Final = 1_000_000
"""How long a stopped process may have what it has not received, after its lease or the grant."""

_TAKING: Final = frozenset({"acquire", "acquire_permits", "get", "get_many", "keep", "wait", "resume_wait"})


class _Threads(Program):
    """Two threads in each process, so that one may hold while the other waits."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        for _ in range(2):
            yield from super().threads(process, random.Random(rng.random()), think_s)


class Holding(_Threads):
    """Takes turns at objects that all processes want, and waits at a Condition."""

    PLACES: ClassVar = {"lock": 1, "rlock": 1, "permits": 2, "table": 1}

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._inside: dict[str, list[Process]] = {name: [] for name in self.PLACES}

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        locks: dict[str, Any] = {
            "lock": dthreading.Lock(name="lock"),
            "rlock": dthreading.RLock(name="rlock"),
            "permits": dthreading.BoundedSemaphore(2, name="permits"),
            "table": dthreading.ReadWriteLock(name="table").writer,
        }
        return partial(self._turn, process, rng, locks, dthreading.Condition(locks["rlock"], name="told"))

    def _turn(self, process: Process, rng: random.Random, locks: dict[str, Any], told: dthreading.Condition) -> None:
        name = rng.choice([*locks, "rlock"])
        lock = locks[name]
        if not (lock.acquire() if rng.random() < 0.7 else lock.acquire(timeout=rng.choice((0.2, 3.0)))):
            return
        try:
            if name == "rlock":
                with lock:
                    told.notify()
                    if rng.random() < 0.6:
                        told.wait(rng.choice((0.3, 1.5)))
            self._stay(process, rng, name)
        finally:
            lock.release()

    def _stay(self, process: Process, rng: random.Random, name: str) -> None:
        inside, still_s = self._inside[name], process.stood_still_s
        inside.append(process)
        holders = [other.name for other in inside if other.alive]
        assert len(holders) <= self.PLACES[name], f"{holders} all hold {name}"
        process.sleep(rng.uniform(0, 0.3))
        inside.remove(process)
        if process.stood_still_s - still_s > process._ttl_ms / 1000:
            process.saw("stopped: went on with what it held")


class Working(_Threads):
    """Puts and does jobs. None may go to a second worker while its first lives."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._workers: dict[int, Process] = {}
        self._put = 0

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.Queue(name="jobs"))

    def _turn(self, process: Process, rng: random.Random, jobs: queue.Queue[int]) -> None:
        if rng.random() < 0.4:
            self._put += 1
            jobs.put(self._put)
        with suppress(queue.Empty), jobs.task(timeout=rng.choice((0.5, 4.0))) as job:
            former = self._workers.get(job)
            assert former is None or not former.alive, f"job {job} has gone to {former.name} and to {process.name}"
            self._workers[job] = process
            process.sleep(rng.uniform(0, 0.3))


class Busy(Program):
    """Uses a lock of its own so often that it keeps it. Another thread sometimes tries that of another process."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.users: Counter[tuple[Process, str]] = Counter()
        """How many threads of a process are between the start of an acquire and the end of its release."""
        self._holders: dict[str, Process] = {}

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        own = process.name.partition(".")[0]
        yield partial(self._use, process, rng, f"busy {own}", is_own=True)
        yield partial(self._use, process, rng, f"busy {'c2' if own == 'c1' else 'c1'}", is_own=False)

    def _use(self, process: Process, rng: random.Random, name: str, *, is_own: bool) -> None:
        lock = dthreading.Lock(name=name)
        while self.scene.busy():
            process.sleep(rng.uniform(0, 0.04) if is_own else rng.uniform(1, 4))
            self.users[process, name] += 1
            with suppress(GroupUnreachable):  # an attempt waits for a stopped keeper's lease
                if lock.acquire(is_own or rng.random() < 0.5):
                    holder = self._holders.get(name)
                    assert holder is None or not holder.alive, f"{process.name} holds {name}, and so does {holder.name}"
                    self._holders[name] = process
                    process.sleep(rng.uniform(0, 0.04))
                    del self._holders[name]
                    lock.release()
            self.users[process, name] -= 1
            if not is_own:
                process.forget(target_of(lock))


class _Replica(EmbeddedProgram):
    """Keeps the sessions of living processes, as the embedded daemon does."""

    files: dict[bytes, tuple[bytearray, Process]]
    """By nonce, the files that clients have mapped."""

    def _member(self, *arguments: Any) -> Replica:
        core = super()._member(*arguments)
        core.shell.marks_of = self._marks_of
        handle = core.on_client_message

        def promising(connection: int, message: ToReplica, body: bytes) -> None:
            if isinstance(message, SessionStart):
                core._context.output.to_clients.append((connection, QueryAnswer(PROMISE, message.nonce)))
            handle(connection, message, body)

        core.on_client_message = promising  # type: ignore[method-assign]
        return core

    def _marks_of(self, session: Session) -> Marks | None:
        if session.nonce not in self.files:
            return None
        file, process = self.files[session.nonce]
        return Marks(memoryview(file)) if process.alive and file[IS_IN_USE] else None


class StoppedSimulation(JournalSimulation, KeepingSimulation):
    """A simulation of the embedded group in which processes are stopped."""

    kinds: ClassVar = {**KeepingSimulation.kinds, "holding": Holding, "working": Working, "busy": Busy}
    program_class = _Replica

    def run(self) -> None:
        assert isinstance(self._replica, _Replica)
        self._files = self._replica.files = {}
        self._found_us: dict[object, int] = {}
        """Since when a stopped process has had each thing that it should lose."""
        self.kernel.at(LOOK_US, self._look)
        with mock.patch.object(logger, "report", self.kernel.note):
            super().run()

    def _perhaps_cut_power(self) -> None:
        """Do nothing: the scenario `journal` checks power cuts."""

    def _play(self, part: Part) -> None:
        super()._play(part)
        process = self.everyone[-1]
        assert isinstance(process, Process)

        def open_marks(nonce: bytes) -> Marker:
            file, _ = self._files.setdefault(nonce, (bytearray(FILE_BYTES), process))
            return Marker(memoryview(file), process.now)

        process.line.dialer.open_marks = open_marks
        process.session._doubt_s = PATIENCE_S
        process.waits._sleep = process.sleep

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind != "stop":
            super()._strike(kind, rng)
        elif (process := rng.choice(self.clients)).session.id:
            # Some go on just as the replica finds that their leases have run out.
            span_us = int(rng.choice((rng.uniform(0.67, 1.1), rng.uniform(1.1, 3.5))) * self.ttl_us)
            if rng.random() < 0.7:  # the service thread usually notices its stall, and then keeps its connection
                self.kernel.at(span_us, lambda: process.line.dialer.restart_timeout(process.now()))
            self.kernel.at(span_us, self._note_stall, process, span_us / 1e6)
            process.pause(span_us)

    def _note_stall(self, process: Process, seconds: float) -> None:
        """Extend the deadlines of a process that goes on, as its service thread does when it next reads the clock."""
        stalls, now = process._service.stalls, process.now()
        stalls.expected_at = now - seconds
        stalls.record_stall(now)
        stalls.expected_at = NEVER
        self.kernel.at(int((stalls.listen_until - now) * 1.1e6), lambda: stalls.record_silence(process.now()))

    def _look(self) -> None:
        self.kernel.at(LOOK_US, self._look)
        now_us, found = self.kernel.now_us, {}
        for process in self.clients:
            assert isinstance(process, Process)
            assert not process.known_losses, f"{process.name} has lost its session: {process.session.why_over}"
            session = self.watch.reference.sessions.get(process.session.id)
            core = self.hosts[1].core
            leadership = core._context.leadership if hasattr(core, "_context") else None
            if session is None or leadership is None or not process._paused:
                continue
            for what in self._needless(process, session):
                since_us = found[process, what] = self._found_us.get((process, what), now_us)
                is_late = now_us > max(since_us, self.watch.leader_since_us) + self.ttl_us + LATE_US
                assert not is_late, f"{process.name} is stopped, and still has {what}"
        self._found_us = found

    def _needless(self, process: Process, session: reference.Session) -> Iterable[str]:
        """Describe what a stopped process has that it has not received or does not use. This reads no marks."""
        for index, slot in session.call_slots.items():
            call = process.session.find_waiting_call(index, slot.number)
            if call is None or slot.operation not in _TAKING or process.session._held_replies:
                continue
            if slot.waiting is not None:
                owner = slot.waiting.owner
                if not isinstance(owner, Condition) or slot.waiting.line is not owner.waiting:
                    yield f"a place in the line of {owner.key}, by call {index}.{slot.number}"
            elif slot.handed_by is not None and slot.answer is not None and slot.answer != (Status.OK, False):
                yield f"a grant of {slot.handed_by.key}, by call {index}.{slot.number}"
        busy = self._programs.get("busy")
        for model in session.has:
            if not isinstance(model, Keepable) or not model.is_local:
                continue
            if any(map(model.is_attempt, model.waiting)):
                yield f"unanswered attempts at {model.key}"
            if isinstance(busy, Busy) and model.key[1].startswith("busy") and not busy.users[process, model.key[1]]:
                yield f"the unused {model.key}"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Every third runs the programs of the scenario `keeping`, which preempts threads."""
    rng = random.Random(f"{seed}/stopped")
    kinds = ["stop"] * 8 + ["kill replica"] * rng.randrange(3) + ["hang up"] * 2
    if seed % 3:
        parts = tuple(Part(f"c{number}", ("holding", "working", "busy"), 0.2) for number in (1, 2, 3))
        kinds += ["kill client"] * rng.randrange(2)
    else:
        parts = tuple(Part(name, ("permits" if seed % 2 else "locks",), 0.04) for name in PARTS)
    moments = sorted(rng.randrange(FAULTS_US) for _ in kinds)
    rng.shuffle(kinds)
    return Plan(
        seed=seed,
        replicas=1,
        faults_us=FAULTS_US,
        core_only=False,
        delay_us=rng.choice(((50, 300), (100, 3_000))),
        straggle=0.0,
        snapshot_every=rng.choice((50, 200)),
        clients=parts,
        faults=tuple(
            Fault(f"m{number}", at_us, kind, rng.getrandbits(32))
            for number, (at_us, kind) in enumerate(zip(moments, kinds, strict=True))
        ),
        moments=tuple(moments),
    )
