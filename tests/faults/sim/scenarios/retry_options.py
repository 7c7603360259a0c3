# SPDX-License-Identifier: Apache-2.0
"""Scenario in which deploys change the retry options of queues, and failed items return to queues that were dropped.
In some seeds, operators also delete queues with their failed items.

The reference model checks every answer, and the options in force after each entry. This file also checks by the
simulation's true time that an old process changes no option back, however often it loses its session. The group
cannot tell how long a process's note was on its way, so a process that began within that time before a change may.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

from dthreading import queue
from dthreading._client.transport import runtime
from dthreading._client.transport.deletion import _call as call_deletion
from dthreading.errors import ObjectGone, ObjectMismatch
from dthreading.wire.kinds.primitives import Deletion
from dthreading.wire.messages import Attach, Call, note_in
from tests.faults.sim.checkers import LogMonitor
from tests.faults.sim.checkers.models.base import RETRY_OPTIONS, all_arguments
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios import user_programs
from tests.internals import target_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from replicas.machine.core import Effects
    from replicas.paxos.values import Entry
    from tests.faults.sim.checkers.models.base import Model
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.group.plan import Part, Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["RetryOptionsSimulation", "plan_of"]

LIMITED: Final[tuple[dict[str, Any], ...]] = (
    {"max_deliveries": 1},
    {"max_deliveries": 2, "retry_delay": 0.02},
    {"max_deliveries": 2, "retry_delay": 0.05, "retry_delay_max": 0.03},
)
RELEASES: Final[tuple[dict[str, Any], ...]] = (
    *LIMITED,
    {"max_deliveries": None, "retry_delay": 0.02, "retry_delay_max": None},
    {"max_deliveries": 1, "retry_delay": None},
)
"""The retry options that the releases of a program give."""
OPERATORS: Final[tuple[dict[str, Any], ...]] = ({}, {}, {}, {"max_deliveries": None}, {"retry_delay": 0.01})
"""The options with which a queue is opened to retry its failed items. Most operators know only its name."""
DEPLOYS_US: Final = (1_000_000, 6_000_000)
"""The shortest and the longest interval after which a process is replaced."""
NAME_US: Final = 3_000_000
"""How long `Retrying` uses the same names. The group never drops a queue whose options have changed while in use."""
SLACK_US: Final = 500_000
"""For the clocks' rates, and the way from a proposal to its entry."""
DELETING_SEEDS: Final = NEW_SEEDS[1::2]


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the programs below."""
    plan = user_programs.plan_of(seed)
    uses = ("serving", "deleting" if seed in DELETING_SEEDS else "retrying")
    clients = tuple(part._replace(uses=uses, think_s=0.5) for part in plan.clients)
    return plan._replace(clients=clients)


class JobError(Exception):
    """The failure of a job."""


def _work(process: Process, rng: random.Random, jobs: queue.Queue[int], failure_rate: float) -> None:
    """Take a job, if there is one soon, and finish or fail it."""
    with suppress(queue.Empty, JobError), jobs.task(timeout=0.1):
        process.sleep(0.005)
        if rng.random() < failure_rate:
            raise JobError


class Serving(Program):
    """Each process uses one queue for its whole life, with the options of its release."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.Queue(name="served", **rng.choice(RELEASES)))

    def _turn(self, process: Process, rng: random.Random, jobs: queue.Queue[int]) -> None:
        with suppress(*LOSSES):
            if rng.random() < 0.3:
                jobs.put(1)
            _work(process, rng, jobs, failure_rate=0.6)


class Retrying(Program):
    """A worker fails a job and leaves, so that the group may drop the queue. An operator then retries the job."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._proxies: list[queue.Queue[int]] = []
        """Keeps them alive, since garbage collection is not deterministic."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng)

    def _turn(self, process: Process, rng: random.Random) -> None:
        name = self._name(rng)
        with suppress(ObjectMismatch, *LOSSES):
            with self._opened(process, name, redeliver=rng.random() < 0.5, **rng.choice(LIMITED)) as jobs:
                jobs.put(1)
                for _ in range(2):
                    _work(process, rng, jobs, failure_rate=1.0)
            process.sleep(self.scene.until_fault(rng))
            if rng.random() < 0.15:
                self._remove_limit(process, name)
            with self._opened(process, name, **rng.choice(OPERATORS)) as jobs:
                jobs.retry_failed(1)
                for _ in range(2):
                    _work(process, rng, jobs, failure_rate=0.7)

    def _name(self, rng: random.Random) -> str:
        return f"retried {self.scene.kernel.now_us // NAME_US} {rng.randrange(3)}"

    def _remove_limit(self, process: Process, name: str) -> None:
        """Set a limit and remove it, with a job that keeps the queue from being dropped."""
        with self._opened(process, name, max_deliveries=1) as jobs:
            jobs.put(1)
        with self._opened(process, name, max_deliveries=None) as jobs:
            jobs.put(1)

    @contextmanager
    def _opened(self, process: Process, name: str, **options: Any) -> Iterator[queue.Queue[int]]:
        """Make a proxy, and detach it afterwards."""
        jobs: queue.Queue[int] = queue.Queue(name=name, **options)
        self._proxies.append(jobs)
        try:
            yield jobs
        finally:
            process.forget(target_of(jobs))


class Deleting(Retrying):
    """Also deletes those queues, and fills others that are only named like the queues of their failed items."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield from super().threads(process, rng, think_s)
        yield partial(self._delete, process, random.Random(rng.random()), think_s)

    def _turn(self, process: Process, rng: random.Random) -> None:
        with suppress(ObjectGone):
            super()._turn(process, rng)

    def _delete(self, process: Process, rng: random.Random, think_s: float) -> None:
        while self.scene.busy():
            process.sleep(self.scene.thinks(rng, think_s).seconds)
            name = self._name(rng)
            with suppress(ObjectGone, *LOSSES):
                if rng.random() < 0.2:
                    with self._opened(process, f"{name}.failed") as other:
                        other.put(1)
                call_deletion(runtime.client(), Deletion("simulated", name, only_unused=rng.random() < 0.3))


class Change(NamedTuple):
    """Who has replaced the value of an option, and when."""

    session: int
    at_us: int


class OptionsMonitor(LogMonitor):
    """Also compares each change of a retry option with the time at which its process truly began."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.began_us: dict[str, int] = {}
        self._note_delays_us: Counter[int] = Counter()
        """By session, the longest time that a note has taken. Its process seems younger to the group by that much."""
        self._replaced: dict[Model, dict[tuple[int, object], Change]] = {}
        """For each queue, the latest replacement of each value, by its position and that value."""

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        if isinstance(command, Attach) and (note := note_in(command)) is not None:
            delay_us = self.kernel.now_us - self.began_us[note.process] - 1000 * note.age_ms
            self._note_delays_us[command.session] = max(self._note_delays_us[command.session], delay_us)
        arguments = {model: model.arguments for model in self.reference.objects.values()}
        super()._witness(entry, command, effects)
        for model, former in arguments.items():
            if model.arguments == former:
                continue
            if isinstance(command, Call) and command.operation == "retry_failed":
                self._replaced.pop(model, None)  # its changes are not those of a process
            else:  # a take, a put, or an attachment with another `redeliver`
                self._check_changes(command.session, model, former)

    def _check_changes(self, session: int, model: Model, former: tuple[Any, ...]) -> None:
        before, after = all_arguments(former), all_arguments(model.arguments)
        replaced = self._replaced.setdefault(model, {})
        for position in RETRY_OPTIONS:
            if before[position] == after[position]:
                continue
            earlier = replaced.get((position, after[position]))
            if earlier is not None and earlier.session != session:
                self._check_began_after(session, earlier.at_us)
                self.kernel.seen["retry option: rolled back"] += 1
            replaced[position, before[position]] = Change(session, self.kernel.now_us)

    def _check_began_after(self, session: int, changed_us: int) -> None:
        process = self.reference.lifetimes.process[session].lstrip("\0")
        # No replica can tell a jump of its monotonic clock from time that has passed.
        slack_us = SLACK_US + self._note_delays_us[session] + self.kernel.seen["microseconds that clocks have jumped"]
        assert self.began_us[process] > changed_us - slack_us, f"the old process {process} has changed an option back"


class RetryOptionsSimulation(user_programs.ProgramsSimulation):
    """A simulation whose processes are replaced one by one, and send notes."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"serving": Serving, "retrying": Retrying, "deleting": Deleting}
    watch: OptionsMonitor

    def _make_watch(self) -> LogMonitor:
        return OptionsMonitor(self.kernel)

    def run(self) -> None:
        rng = self.kernel.rng("deploys")
        self.later(rng.randint(*DEPLOYS_US), self._deploy, rng)
        super().run()

    def _deploy(self, rng: random.Random) -> None:
        self.later(rng.randint(*DEPLOYS_US), self._deploy, rng)
        process = rng.choice(self.clients)
        self.replace(process, process.kill)

    def _play(self, part: Part) -> None:
        super()._play(part)
        process = self.clients[-1]
        assert isinstance(process, Process)
        self.watch.began_us[process.name] = self.kernel.now_us
        process.describe_itself()
