# SPDX-License-Identifier: Apache-2.0
"""Scenario in which threads and tasks acquire locks and permits in random order, and so deadlock often.

They record who holds and who waits for what, and every deadlock report is checked against that record. A third of
the simulations have no faults: there, reports are exact and on time, and the youngest waiter raises. In the
others, a deadlock may still be reported for as long as news of its end takes to arrive.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, NamedTuple
from unittest import mock

import dthreading
import dthreading._client.process.task_waits  # loaded lazily otherwise, but a mutant may target it
import dthreading.asyncio
from dthreading._client.holds import interrupts
from dthreading._client.locks import with_statement
from dthreading._client.process import stacks
from dthreading._client.settings import config
from dthreading._client.transport import deadlock_reports, long_waits, runtime
from dthreading._system.nonces import marked
from replicas.replica.core import Replica
from tests.faults.sim.clients import processes
from tests.faults.sim.clients.processes import Process, wait
from tests.faults.sim.clients.programs import LOSSES
from tests.faults.sim.core import virtual_threads
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import coroutines, user_programs
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation, run_loop

__all__ = ["DeadlocksSimulation", "plan_of"]

ROOM: Final = {"a": 1, "b": 1, "c": 1, "permits": 2}
"""The objects, and how many holders each allows."""

LOOK_US: Final = 100_000
MOMENT_US: Final = 50_000
"""The time of a few messages."""
HEARTBEAT_US: Final = 200_000
"""How much later a follower may learn that an entry is chosen."""
LATE_US: Final = 4_000_000
"""The time within which a deadlock must be detected and resolved."""
STALE_US: Final = 8_000_000
"""How far behind a partitioned replica, or a process that has lost its session, may be."""

THREADS_FROM: Final = 10**9
"""The first thread number. Tasks take lower numbers from the real process's counter."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: without faults, with disconnections and hand-overs, or with outages."""
    plan = user_programs.plan_of(seed)
    brief = tuple(one._replace(at_us=3 * one.at_us) for one in coroutines.plan_of(2 * seed).faults)
    return plan._replace(
        delay_us=(100, 3_000),
        clients=tuple(Part(f"c{number}", (), 0.0) for number in (1, 2, 3)),
        faults=((), brief, plan.faults)[seed % 3],
    )


class Party(NamedTuple):
    """A thread or task."""

    process: Process
    name: str


class Want(NamedTuple):
    """A wait without a timeout."""

    name: str
    since_us: int


class DeadlocksSimulation(CoroutinesSimulation):
    """A simulation that tracks the real deadlocks and checks the reported ones against them."""

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self._has: dict[str, list[Party]] = {name: [] for name in ROOM}
        self._wants: dict[Party, Want] = {}
        self._since_us: dict[frozenset[tuple[Party, Want]], int] = {}
        """The current deadlocks, and since when each has existed."""
        self._last: dict[Party, tuple[int, int]] = {}
        """When each party was last in a deadlock, and when that deadlock's newest wait began."""
        self._losses, self._lost_us = 0, -STALE_US
        self._slack_us = STALE_US if plan.faults else MOMENT_US
        self._current: Process | None = None
        """The process that is currently handling a message."""

    def run(self) -> None:
        self.kernel.at(LOOK_US, self._look)
        with (
            mock.patch.object(deadlock_reports, "logger", SimpleNamespace(warning=self._warned)),
            mock.patch.object(with_statement, "logger"),
            mock.patch.object(interrupts, "logger"),
            mock.patch.multiple(long_waits, _wait=wait, endless_waits={}),
            mock.patch.object(long_waits, "is_worth_logging", return_value=False),
            mock.patch.object(stacks, "_OURS", (stacks._OURS, processes.__file__, virtual_threads.__file__)),
        ):
            super().run()

    def _play(self, part: Part) -> None:
        super()._play(part)
        process: Any = self.clients[-1]
        process._own[config, "_bound"] = settings = process._own[config, "_bound"]._replace(on_deadlock="raise")
        (client,) = process._own[runtime, "_clients"].values()
        client._sleep = partial(long_waits.sleep, settings=settings)
        fresh, heard = process.line.dialer._new_nonce, process.line.heard
        process.line.dialer._new_nonce = lambda: marked(fresh(), 0, 0)

        def hears(*arguments: Any) -> Any:
            self._current = process
            with process._in_place():
                return heard(*arguments)

        process.line.heard = hears
        for program in (self._thread, self._tasks, *self._signalling(process)):
            number = self.scene.thread_number()
            party, rng = Party(process, str(number)), self.kernel.rng(f"party {number}")
            process.run(partial(program, party, rng), THREADS_FROM + number)

    # --- the programs

    def _names(self, rng: random.Random) -> list[str]:
        """Draw two names. They may be equal unless holds can be lost, when a second release could free another's."""
        return rng.sample([*ROOM], 2) if self.plan.faults else rng.choices([*ROOM], [*ROOM.values()], k=2)

    def _thread(self, me: Party, rng: random.Random) -> None:
        objects = _objects(dthreading)

        def take(names: list[str]) -> None:
            me.process.sleep(_work_s(rng))
            if not names:
                return
            name, *rest = names
            with contextlib.ExitStack() as held:
                if rng.random() < 0.15:
                    if not objects[name].acquire(timeout=rng.uniform(3, 5)):
                        return
                    held.callback(objects[name].release)
                else:
                    with self._wanting(me, name):
                        held.enter_context(objects[name])
                with self._having(me, name):
                    take(rest)

        while self.scene.busy():
            me.process.sleep(rng.uniform(0, 2))
            with contextlib.suppress(dthreading.Deadlock, *LOSSES):
                take(self._names(rng))

    def _tasks(self, me: Party, rng: random.Random) -> None:
        async def take(objects: dict[str, Any], names: list[str]) -> None:
            await asyncio.sleep(_work_s(rng))
            if not names:
                return
            name, *rest = names
            async with contextlib.AsyncExitStack() as held:
                if rng.random() < 0.15:
                    async with asyncio.timeout(rng.uniform(3, 5)):
                        await held.enter_async_context(objects[name])
                else:
                    with self._wanting(me, name):
                        await held.enter_async_context(objects[name])
                with self._having(me, name):
                    await take(objects, rest)

        async def play() -> None:
            objects = _objects(dthreading.asyncio)
            while self.scene.busy():
                await asyncio.sleep(rng.uniform(0, 2))
                task = asyncio.ensure_future(take(objects, self._names(rng)))
                if rng.random() < 0.4:  # this can end a deadlock at any stage of its detection
                    task.get_loop().call_later(rng.uniform(0.5, 4), task.cancel)
                with contextlib.suppress(asyncio.CancelledError, TimeoutError, dthreading.Deadlock, *LOSSES):
                    await task

        run_loop(me.process, play())

    def _signalling(self, process: Process) -> Iterable[Callable[[Party, random.Random], None]]:
        """One thread waits for a lock that it holds itself, and another releases it. These waits are not tracked."""

        def waits(*_: object) -> None:
            signal = dthreading.Lock(name=process.name)
            signal.acquire()
            signal.acquire()
            signal.release()

        def releases(*_: object) -> None:
            process.sleep(2 * LATE_US / 1e6)
            dthreading.Lock(name=process.name).release()

        return () if self.plan.faults else (waits, releases)

    # --- the record of holds and waits

    @contextlib.contextmanager
    def _wanting(self, me: Party, name: str) -> Iterator[None]:
        self._wants[me] = want = Want(name, self.kernel.now_us)
        try:
            self._note()
            yield
        except dthreading.Deadlock:
            self._check_result([me], "raises")
            if not self.plan.faults:
                assert want.since_us + MOMENT_US > self._last[me][1], "a party other than the newest waiter raised"
            raise
        finally:
            self._note()
            del self._wants[me]

    @contextlib.contextmanager
    def _having(self, me: Party, name: str) -> Iterator[None]:
        self._has[name].append(me)
        try:
            yield
        finally:
            self._has[name].remove(me)

    def _behind(self, first: Party) -> list[Party]:
        """Return all parties that it waits for, directly or not, or none if one of them can proceed."""
        parties = [first]
        for party in parties:
            want = self._wants.get(party)
            if want is None or len(self._has[want.name]) < ROOM[want.name]:
                return []
            parties += [other for other in dict.fromkeys(self._has[want.name]) if other not in parties]
        return parties

    def _note(self) -> None:
        now_us, former, self._since_us = self.kernel.now_us, self._since_us, {}
        for party in self._wants:
            parties = self._behind(party)
            if parties and all(party in self._behind(other) for other in parties):
                deadlock = frozenset((one, self._wants[one]) for one in parties)
                self._since_us[deadlock] = former.get(deadlock, now_us)
                self._last[party] = now_us, max(want.since_us for _, want in deadlock)
        losses = sum(one.losses + (not one.alive) for one in self.everyone if isinstance(one, Process))
        if losses != self._losses:
            self._losses, self._lost_us = losses, now_us

    # --- checks

    def _check_result(self, parties: Iterable[Party], what: str, behind_us: int = 0) -> None:
        """Check a report that one of these parties is deadlocked."""
        parties = list(parties)
        self._note()
        now_us = self.kernel.now_us
        if now_us >= self._lost_us + STALE_US:  # otherwise our record of holds may differ from the group's
            last_us = max((self._last[party][0] for party in parties if party in self._last), default=-STALE_US)
            assert last_us + self._slack_us + behind_us >= now_us, "a false deadlock was reported"
            self.scene.saw(f"deadlocks: {what}")

    def _warned(self, text: str, *arguments: object) -> None:
        self._told(text, *arguments)
        process: Any = self._current
        core = self.hosts[process.line.replica].core
        is_from_leader = isinstance(core, Replica) and core.paxos.leader == process.line.replica
        parties = (party for party in self._wants if party.process is process)
        self._check_result(parties, "warns", 0 if is_from_leader else HEARTBEAT_US)

    def _look(self) -> None:
        self._note()
        for host in self.hosts.values():
            for deadlock in host.core.deadlocks.shown() if isinstance(host.core, Replica) else ():
                for label in (one["label"] for one in deadlock["waits"]):
                    self._check_result(
                        (party for party in self._last if party.process.name == label), "shown", HEARTBEAT_US
                    )
        if not self.plan.faults:
            assert all(self.kernel.now_us < at + LATE_US for at in self._since_us.values()), "a deadlock is missed"
        self.kernel.at(LOOK_US, self._look)


def _work_s(rng: random.Random) -> float:
    """Draw a working time, occasionally long enough for the waiters to be checked for deadlock."""
    return rng.uniform(0, 0.3) if rng.random() < 0.9 else 4.0


def _objects(module: Any) -> dict[str, Any]:
    return {name: module.Lock(name=name) if n == 1 else module.Semaphore(n, name=name) for name, n in ROOM.items()}
