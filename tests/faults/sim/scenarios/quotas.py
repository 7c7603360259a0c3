# SPDX-License-Identifier: Apache-2.0
"""Scenario in which processes come and go in a group with tiny quotas, and leave unnamed queues behind.

The reference model checks every entry, also those that a replica logs to make room or after a refusal. This file checks
that a refused call is never logged, that giving back is never refused, and that only finished runs make room.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

import dthreading
from dthreading import queue
from dthreading._client.naming.names import Name
from dthreading._client.session.replies import is_over_limit
from dthreading.errors import LimitExceeded, ObjectGone
from dthreading.wire.messages import Call, Lifetime, Reply
from replicas.machine.log_commands import Reset
from replicas.replica.clients.quota_limits import QuotaLimits
from tests.faults.sim.checkers import LogMonitor, MonitoredProgram
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import user_programs
from tests.internals import set_name

if TYPE_CHECKING:
    from dthreading._client.session.core import ClientSession
    from replicas.machine.core import Effects
    from replicas.paxos.values import Entry
    from replicas.replica.core import Replica
    from tests.faults.sim.checkers.call_outcomes import CallName
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.group.plan import Part, Plan

__all__ = ["QuotasSimulation", "plan_of"]

TINY_QUOTAS: Final = {
    "objects_per_session_max": 2,
    "objects_per_namespace_max": 6,
    "waiters_per_session_max": 1,
    "waiters_per_namespace_max": 2,
    "queued_bytes_per_session_max": 200,
    "queued_bytes_per_namespace_max": 1_000,
    "calls_per_second_and_session_max": 10,
    "calls_per_second_and_namespace_max": 20,
}
TINY_CHANCE: Final = 0.4
"""How likely each of them is in force."""
MODULES: Final = 12
LIVES_US: Final = (500_000, 4_000_000)
"""The shortest and the longest interval after which a process is replaced."""
ACKNOWLEDGED_US: Final = 200_000
"""How long a replica's own command may take to be logged, if there are no faults."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the programs below. Every fourth has no faults."""
    plan = user_programs.plan_of(seed)
    if seed % 4 == 1:
        plan = plan._replace(faults=(), moments=())
    uses = tuple(QuotasSimulation.kinds)
    return plan._replace(clients=tuple(part._replace(uses=uses, think_s=0.4) for part in plan.clients))


@contextmanager
def _unless_refused(process: Process) -> Iterator[None]:
    """Suppress the refusal by a quota, and count it under the quota's name."""
    try:
        yield
    except LimitExceeded as error:
        (name,) = [name for name in TINY_QUOTAS if name in str(error)]
        process.saw(f"quotas: {name}")


class Filling(Program):
    """Fills the unnamed queue of one of many modules, which stays when its run has finished."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        items: Any = queue.SimpleQueue(name=f"module{rng.randrange(MODULES)}.items")
        set_name(items, Name(items.name, Lifetime.AUTOMATIC))
        return partial(self._turn, process, items)

    def _turn(self, process: Process, items: queue.SimpleQueue[bytes]) -> None:
        with suppress(ObjectGone, *LOSSES), _unless_refused(process):
            items.put(bytes(20))


class Working(Program):
    """Puts and gets jobs, and works on them under a lock. Only the calls that take something may be refused."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        for _ in range(2):
            yield from super().threads(process, random.Random(rng.random()), think_s)

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.Queue(name="jobs"), dthreading.Lock(name="work"))

    def _turn(self, process: Process, rng: random.Random, jobs: queue.Queue[int], lock: dthreading.Lock) -> None:
        has_job = has_lock = False
        with suppress(queue.Empty, *LOSSES), _unless_refused(process):
            if rng.random() < 0.6:
                jobs.put(1)
            has_job = bool(jobs.get(timeout=0.5))
            has_lock = lock.acquire(timeout=0.5)
        if has_lock:
            process.sleep(rng.choice((0.01, 0.3)))
            with suppress(*LOSSES):
                lock.release()
        if has_job:
            with suppress(*LOSSES):
                jobs.task_done()


class QuotasMonitor(LogMonitor):
    """Also compares the log with the refusals that clients have received."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self._logged: set[CallName] = set()
        self._refused: set[CallName] = set()

    def refused(self, name: CallName) -> None:
        """Record that the call's client has been told that it did not happen."""
        assert name not in self._logged, f"call {name} is refused, although it is in the log"
        self._refused.add(name)

    def check_acknowledged(self, refused: CallName) -> None:
        """Check that the refused call has confirmed the previous answer on its call slot, as any other call does."""
        session, index, number = refused
        known = self.reference.sessions.get(session)
        call_slot = known.call_slots.get(index) if known is not None else None
        if call_slot is not None and call_slot.number < number:
            assert call_slot.handed_by is None, f"what was received before the refused call {refused} may be given back"

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        lifetimes = self.reference.lifetimes
        if type(command) is Call:
            name = command.session, command.call_slot, command.number
            assert name not in self._refused, f"call {name} is in the log, although it was refused"
            self._logged.add(name)
        was_idle = type(command) is Reset and lifetimes.is_idle(command.owner)
        was_finished = was_idle and command.owner in lifetimes.finished
        super()._witness(entry, command, effects)
        if was_idle and not lifetimes.is_idle(command.owner):
            assert was_finished, f"{command.owner!r} has made room, although its processes may still run"
            self.kernel.seen["quotas: a finished run has made room"] += 1


class _LimitedReplica(MonitoredProgram):
    limits: QuotaLimits

    def _member(self, *arguments: Any) -> Replica:
        core = super()._member(*arguments)
        core.quotas.limits = self.limits
        return core


class QuotasSimulation(user_programs.ProgramsSimulation):
    """A simulation whose replicas all have the same tiny quotas."""

    kinds: ClassVar = {"filling": Filling, "working": Working}
    watch: QuotasMonitor

    def _make_watch(self) -> LogMonitor:
        return QuotasMonitor(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> _LimitedReplica:
        program = _LimitedReplica(self.watch, number, self.configuration, rng, **self._replica_settings())
        same_rng = self.kernel.rng("quotas")
        tiny = {name: limit for name, limit in TINY_QUOTAS.items() if same_rng.random() < TINY_CHANCE}
        program.limits = QuotaLimits(**tiny or TINY_QUOTAS)
        return program

    def run(self) -> None:
        rng = self.kernel.rng("lives")
        self.later(rng.randint(*LIVES_US), self._replace_one, rng)
        super().run()

    def _replace_one(self, rng: random.Random) -> None:
        self.later(rng.randint(*LIVES_US), self._replace_one, rng)
        process = rng.choice(self.clients)
        self.replace(process, process.kill)

    def _play(self, part: Part) -> None:
        super()._play(part)
        process = self.clients[-1]
        assert isinstance(process, Process)
        process.describe_itself()
        process.line._obey = partial(self._overhear, process.line._obey)  # type: ignore[method-assign]

    def _overhear(self, obey: Callable[..., None], message: object, session: ClientSession, now: float) -> None:
        if type(message) is Reply and is_over_limit(message):
            name = session.id, message.call_slot, message.number
            self.watch.refused(name)
            if not self.plan.faults:
                self.kernel.at(ACKNOWLEDGED_US, self.watch.check_acknowledged, name)
        obey(message, session, now)
