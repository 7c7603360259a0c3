# SPDX-License-Identifier: Apache-2.0
"""Scenario in which bugs put some objects in quarantine, while programs use them and replicas fail.

The callers of a broken object get `InternalError`, and after a while one of them deletes it, as docs/errors.md says.
The same sessions run the programs of the scenario `containers` on objects without bugs, and those must notice nothing.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from threading import BrokenBarrierError
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading import queue
from dthreading._client.holds import interrupts
from dthreading._client.locks import shared as locks_shared
from dthreading._client.queues import calls
from dthreading._client.transport import deletion, runtime
from dthreading.errors import InternalError, ObjectGone
from dthreading.wire.kinds.primitives import Deletion
from replicas.daemon.disk.new_group import end_sessions
from replicas.machine import lifetimes, log_commands
from replicas.machine.core import Effects, Machine
from tests.faults.sim.checkers import MonitoredProgram
from tests.faults.sim.checkers.log_monitor import check_no_lost_wake_up
from tests.faults.sim.checkers.twins import TwinMonitor
from tests.faults.sim.clients.programs import LOSSES
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.injectors.bugs import FRAGILE, Bug, Bugs
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.audits import AUDIT_MS
from tests.faults.sim.scenarios.containers import ContainersSimulation, Counting, Depositing, Popping
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation
from tests.faults.sim.scenarios.interrupted_programs import InterruptedProgram, InterruptibleProcess
from tests.replicas.machine.harness import Bench

if TYPE_CHECKING:
    from replicas.paxos.values import Entry
    from replicas.replica.output import ReplicaOutput
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.workloads.base import Scene

__all__ = ["QuarantineSimulation", "plan_of"]

FAULTS_US: Final = 4_000_000
FAULTS: Final = ("hand over", "kill replica", "cut power", "crash", "lost touch", "kill client", "kill client", "lid")
THINK_S: Final = 0.08
WAIT_S: Final = 0.3
"""The timeout of the calls that may otherwise wait for ever, even in an object without bugs."""
CURE_CHANCE: Final = 0.3
"""How likely a thread deletes a broken object. Otherwise it stays for later calls and snapshots."""
ATTEMPTS_MAX: Final = 20
"""How often a thread may find an object broken or deleted after the last bug: other threads delete objects too."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: brief faults, and two programs in each process, of which one has broken objects."""
    rng = random.Random(f"{seed}/quarantine")
    moments = sorted(rng.randrange(FAULTS_US) for _ in range(rng.randint(3, 8)))
    bystander = rng.choice(("counting", "depositing", "popping"))
    return user_programs.plan_of(seed)._replace(
        replicas=3,
        faults_us=FAULTS_US,
        snapshot_every=rng.choice((20, 50)),
        clients=tuple(Part(f"c{number}", ("breaking", bystander), THINK_S) for number in (1, 2, 3)),
        faults=tuple(Fault(f"m{n}", at_us, rng.choice(FAULTS), rng.getrandbits(32)) for n, at_us in enumerate(moments)),
        moments=tuple(moments),
    )


# --- the program

Opener = Callable[..., Any]
"""Returns the proxy for a class, a name and further arguments."""


def _use_lock(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    with get(dthreading.Lock, "lock"):
        work()


def _use_read_write_lock(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    lock = get(dthreading.ReadWriteLock, "sides")
    with rng.choice((lock.reader, lock.writer)):
        work()


def _use_condition(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    with (condition := get(dthreading.Condition, "condition", get(dthreading.RLock, "guard"))):
        if rng.random() < 0.6:
            condition.wait(WAIT_S)
        else:
            condition.notify(rng.choice((1, 3)))
            work()


def _use_semaphore(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    permits = get(dthreading.Semaphore, "permits", 2)
    if permits.acquire(timeout=WAIT_S):
        try:
            work()
        finally:
            permits.release()


def _use_event(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    event = get(dthreading.Event, "event")
    rng.choice((event.set, event.clear, event.clear, lambda: event.wait(WAIT_S)))()


def _use_barrier(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    barrier = get(dthreading.Barrier, "barrier", 2, work)
    try:
        barrier.wait(WAIT_S)
    except BrokenBarrierError:
        barrier.reset()


def _use_queues(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    jobs = get(queue.Queue, "jobs", 2, redeliver=True, max_deliveries=2, retry_delay=0.05)
    urgent = get(queue.PriorityQueue, "urgent")
    way = rng.random()
    with suppress(queue.Empty, queue.Full, _JobFailed):
        if way < 0.4:
            rng.choice((jobs, urgent)).put(rng.randrange(9), timeout=WAIT_S, delay=rng.choice((None, 0.05)))
        elif way < 0.45:
            jobs.retry_failed()
        else:
            with queue.task_from(*rng.sample((jobs, urgent), rng.choice((1, 2))), timeout=WAIT_S) as (source, job):
                work()
                if way < 0.65:
                    raise _JobFailed
                if way < 0.8:
                    with dthreading.Transaction(finish=source) as t:
                        t.increment(get(dthreading.Dict, "results"), job)


def _use_dict(get: Opener, rng: random.Random, work: Callable[[], None]) -> None:
    entries, key, way = get(dthreading.Dict, "entries"), rng.randrange(2), rng.random()
    if way < 0.3:
        entries.add(key, 0, 0.1)
    elif way < 0.6:
        entries.increment(key)
    else:
        with suppress(TimeoutError):
            entries.wait_for(key, lambda count: count > 1, WAIT_S)


USES: Final = (
    _use_lock, _use_read_write_lock, _use_condition, _use_semaphore, _use_event, _use_barrier, _use_queues, _use_dict,
)  # fmt: skip


class _JobFailed(Exception):
    """What a job raises."""


class Breaking(InterruptedProgram):
    """Uses objects that have bugs. It gets no error but those of broken and deleted objects, and of lost sessions."""

    def __init__(self, scene: Scene, watch: QuarantineMonitor) -> None:
        super().__init__(scene)
        rng = scene.kernel.rng("uses")
        self._uses = rng.sample(USES, 2)  # so few that their threads contend
        self._name_class = rng.choice((str, dthreading.TemporaryName))
        self._watch = watch
        self._replaced: list[Any] = []
        """The proxies of deleted objects. They stay, so that no finalizer makes a call."""

    def act(self, process: InterruptibleProcess, rng: random.Random) -> None:
        self._attempt(process, rng, rng.choice(self._uses), CURE_CHANCE)

    def finish(self, process: InterruptibleProcess) -> None:
        """Check that every object can be used again."""
        rng = self.scene.kernel.rng(f"finish {self.scene.thread_number()}")
        for use in self._uses:
            is_cured = any(self._attempt(process, rng, use, cure_chance=1.0) for _ in range(ATTEMPTS_MAX))
            assert is_cured, f"{use.__name__} still fails after its objects were deleted"

    def _attempt(self, process: Process, rng: random.Random, use: Callable[..., None], cure_chance: float) -> bool:
        """Use some objects, and return whether that has succeeded."""
        used: dict[str, Any] = {}

        def get(cls: type, name: str, *arguments: Any, **options: Any) -> Any:
            name = FRAGILE + name
            used[name] = self.proxy(process, cls, *arguments, name=self._name_class(name), **options)
            return used[name]

        with suppress(*LOSSES):
            try:
                use(get, rng, lambda: process.sleep(WAIT_S / 6))
            except ObjectGone:
                self._replace(process, used)
            except InternalError as error:
                names = [name for name in self._watch.broken & used.keys() if repr(name) in str(error)]
                assert names, f"a caller of {[*used]} has got {error!r}"  # noqa: PT017
                process.saw("quarantine: a caller was told")
                if rng.random() < cure_chance:
                    deletion._call(runtime.client(), Deletion("simulated", *names))
                    process.saw("quarantine: a caller has deleted an object")
            else:
                return True
        return False

    def _replace(self, process: Process, used: dict[str, Any]) -> None:
        """Have these objects made again on their next use."""
        keys = [key for key, proxy in self._proxies.items() if any(proxy is one for one in used.values())]
        self._replaced += map(self._proxies.pop, keys)


# --- the log


class QuarantineMonitor(TwinMonitor):
    """Checks that only the planted bugs break objects, that nobody waits at those, and that deletion cures them."""

    bugs: Bugs
    broken: frozenset[str] = frozenset()
    """The names of all objects that have been in quarantine."""

    def machine(self, replica: int, machine: Machine) -> None:
        super().machine(replica, machine)
        self.kernel.seen["quarantine: a replica has restored a broken object"] += bool(machine.registry.broken)

    def _check_faults(self, effects: Effects) -> None:
        for fault in effects.faults:
            if not isinstance(fault, Bug):
                raise fault

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        super()._witness(entry, command, effects)
        for fault in effects.faults:
            assert isinstance(fault, Bug)
            self.broken |= {fault.name}
            self.kernel.seen.update(f"quarantine: a bug in {place}" for place in (fault.method, fault.point))
            self.kernel.seen["quarantine: several callers were refused"] += len(effects.replies) > 1
            self.wants_twin = True

    def _probe(self, machine: Machine) -> None:
        objects = machine.registry.numbers
        assert machine.registry.broken == {number for number, obj in objects.items() if obj.fault is not None}
        for session in machine.sessions.values():
            for waiter in session.waits.values():
                assert waiter.queue is not None, f"slot {machine.applied}: a call waits in no queue"
                for obj in waiter.owner, waiter.queue.owner:
                    assert obj.fault is None, f"slot {machine.applied}: a call still waits at {obj.name!r}"
        super()._probe(machine)

    def _check_state(self, machine: Machine) -> None:
        """Check two copies of the state: one whose broken objects are deleted, and one whose programs have ended."""
        snapshot = machine.dump()
        with mock.patch.object(self.bugs, "last_slot", 0):
            cured = Bench(Machine.restore([snapshot]))
            for obj in machine.registry.objects.values():
                if obj.fault is not None:
                    cured.do(log_commands.Delete(obj.namespace, obj.name))
            check_no_lost_wake_up(cured.machine)
            super()._check_state(Machine.restore([cured.machine.dump()]))

            ended = Bench(Machine.restore([snapshot]))
            end_sessions(ended.machine)
            for owner in [*ended.machine.registry.owners.idle]:
                ended.do(lifetimes.ending(ended.machine, owner))
            Machine.restore([ended.machine.dump()])


class _TolerantProgram(MonitoredProgram):
    """A replica that goes on after a planted bug, which the daemon would log."""

    def handle(self, output: ReplicaOutput) -> None:
        output.faults = [fault for fault in output.faults if not isinstance(fault, Bug)]
        super().handle(output)


class QuarantineSimulation(ContainersSimulation, CoroutinesSimulation):
    """A simulation whose objects have bugs until the faults end. The leader audits often."""

    kinds: ClassVar = {"counting": Counting, "depositing": Depositing, "popping": Popping}
    process_class = InterruptibleProcess
    watch: QuarantineMonitor

    def _make_watch(self) -> QuarantineMonitor:
        watch = QuarantineMonitor(self.kernel)
        watch.bugs = Bugs(self.plan.seed)
        return watch

    def _make_program(self, number: int, rng: random.Random) -> MonitoredProgram:
        program = _TolerantProgram(self.watch, number, self.configuration, rng, **self._replica_settings())
        program.audit_ms = AUDIT_MS
        return program

    def run(self) -> None:
        self._programs["breaking"] = Breaking(self.scene, self.watch)
        with (
            self.watch.bugs.planted(),
            mock.patch.object(calls, "monotonic", self._now_s),
            mock.patch.object(interrupts, "logger"),
            mock.patch.object(locks_shared, "logger"),
        ):
            super().run()

    def _start_recovery(self) -> None:
        self.watch.bugs.last_slot = self.watch.top
        super()._start_recovery()
