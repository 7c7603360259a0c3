# SPDX-License-Identifier: Apache-2.0
"""Scenario in which each process is paused between its calls for about a lease or longer, as a frozen function is.

While the group is healthy, the change after a pause happens once, in order, and without an error. In an outage it
raises GroupUnreachable after one lease, and has not happened. One process holds a lock in another thread, so that its
session may outlast a pause.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, Final

import dthreading
from dthreading import asyncio, queue
from dthreading.errors import GroupUnreachable, LockLost
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.group.simulation import TTL_MS
from tests.faults.sim.injectors.common import silence
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation, run_loop
from tests.faults.sim.scenarios.paused_clients import Standing
from tests.internals import resolve_name

__all__ = ["PausesSimulation", "plan_of"]

LEASE_S: Final = TTL_MS / 1000
FAULTS_US: Final = 20 * TTL_MS * 1000
LAST_OUTAGE_US: Final = FAULTS_US - 5 * TTL_MS * 1000
"""The recovery would cut a later outage short."""
SLACK_S: Final = 0.1


def _open(cls: type, name: str) -> Any:
    opened = cls(name=name)
    resolve_name(opened)  # takes a real lock, under which no thread may stop
    return opened


class Requests:
    """The steps of one process. Each follows a pause, and records the items that it has put."""

    def __init__(self, process: Process, rng: random.Random, cut_off: Callable[[Process, int], None]) -> None:
        self._process = process
        self._rng = rng
        self._cut_off = cut_off
        self._items = _open(queue.Queue, f"items of {process.name}")
        self._awaited_items = _open(asyncio.Queue, f"items of {process.name}")
        self._flag = _open(dthreading.Event, f"flag of {process.name}")
        self._awaited_flag = _open(asyncio.Event, f"flag of {process.name}")
        self._stored: list[int] = []

    def _pause(self, outage_s: float = 0.0) -> None:
        """Stand still, and sometimes give the service thread a head start afterwards, or have an outage go on."""
        for read in self._items.qsize, self._flag.is_set, self._awaited_items.qsize, self._awaited_flag.is_set:
            read()  # attaches its object, so that the next call needs no service thread
        span_s = LEASE_S * self._rng.uniform(1.0, 2.0)
        if outage_s:
            self._cut_off(self._process, int((span_s + outage_s) * 1e6))
        self._process.pause(int(span_s * 1e6))
        # The real service thread does this after a late poll, and so reads its connection before it gives it up.
        self._process.line.dialer.restart_timeout(self._process.now() + span_s)
        self._process.sleep(self._rng.choice((0.0, 0.0, span_s + 0.002)))

    def _next_items(self, count: int) -> range:
        items = range(len(self._stored), len(self._stored) + count)
        self._stored += items
        return items

    async def put(self) -> None:
        self._pause()
        (item,) = self._next_items(1)
        self._rng.choice((self._items.put, self._items.put_nowait, self._awaited_items.put_nowait))(item)

    async def put_in_tasks(self) -> None:
        self._pause()
        await asyncio.gather(*[self._awaited_items.put(item) for item in self._next_items(6)])

    async def set_behind_put(self) -> None:
        """A thread's read is behind calls that nobody has awaited, and those are behind a task's change."""
        await self._awaited_flag.clear()
        self._pause()
        (item,) = self._next_items(1)
        put = asyncio.ensure_future(self._awaited_items.put(item))
        await asyncio.sleep(0)
        await self._set_and_read()
        await put

    async def set(self) -> None:
        await self._awaited_flag.clear()
        self._pause()
        await self._set_and_read()

    async def _set_and_read(self) -> None:
        sent = [self._awaited_flag.clear(), self._awaited_flag.set()]
        assert self._flag.is_set(), "a read has overtaken a change"
        for call in sent:
            await call

    async def put_in_outage(self) -> None:
        process = self._process
        self._pause(outage_s=1.5 * LEASE_S)
        began = process.now()
        with suppress(GroupUnreachable):
            self._rng.choice((self._items.put_nowait, self._awaited_items.put_nowait))(-1)
            raise AssertionError("a put has returned in an outage")
        assert abs(process.now() - began - LEASE_S) < SLACK_S, f"it has raised after {process.now() - began:.2f} s"
        process.saw("pauses: unreachable")
        await self._awaited_items.put(*self._next_items(1))  # waits for the end of the outage

    def check(self) -> None:
        found = self._items.get_many(len(self._stored) + 1) if self._items.qsize() else []
        assert found == self._stored, f"{self._process.name} has put {self._stored}, and found {found}"


class Requesting(Program):
    """Makes one change after each pause."""

    cut_off: Callable[[Process, int], None]

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield lambda: run_loop(process, self._serve(process, rng, think_s))

    def steps(self, requests: Requests) -> list[Callable[[], Any]]:
        steps = [requests.put, requests.put_in_tasks, requests.set_behind_put, requests.set]
        if self.scene.kernel.now_us < LAST_OUTAGE_US:
            steps.append(requests.put_in_outage)
        return steps

    async def _serve(self, process: Process, rng: random.Random, think_s: float) -> None:
        requests = Requests(process, rng, self.cut_off)
        while self.scene.busy():
            await asyncio.sleep(rng.uniform(0, think_s))
            session = process.session.id
            await rng.choice(self.steps(requests))()
            process.saw(f"pauses: went on in {'the same' if process.session.id == session else 'a new'} session")
        requests.check()


class Holding(Requesting):
    """Holds a lock in another thread. A change that nobody awaits is then sent at once, so it makes none."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield partial(self._hold, process)
        yield from super().threads(process, rng, think_s)

    def steps(self, requests: Requests) -> list[Callable[[], Any]]:
        return [requests.put, requests.put_in_tasks]

    def _hold(self, process: Process) -> None:
        lock = _open(dthreading.Lock, process.name)
        while self.scene.busy():
            with suppress(LockLost), lock:
                process.sleep(4 * LEASE_S)


class PausesSimulation(Standing, CoroutinesSimulation):
    """Its only faults are those that its programs ask for."""

    kinds: ClassVar = {"requesting": Requesting, "holding": Holding}

    def _play(self, part: Part) -> None:
        super()._play(part)
        program = self._programs[part.uses[0]]
        assert isinstance(program, Requesting)
        program.cut_off = lambda process, span_us: silence(self, [process.node], [*self.hosts], span_us)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    clients = (Part("c1", ("requesting",), 0.5), Part("c2", ("requesting",), 0.5), Part("c3", ("holding",), 0.5))
    return user_programs.plan_of(seed)._replace(faults_us=FAULTS_US, clients=clients, faults=(), moments=())
