# SPDX-License-Identifier: Apache-2.0
"""Scenario in which a process puts bursts of items over a link that needs several leases for each burst.

Without faults it keeps its session, and a read behind the uploads is answered. With reconnections and a quota, an item
arrives once if its `put` has returned, and never if that was refused.
"""

import random
import select
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, Final

from dthreading import asyncio, queue
from dthreading.errors import LimitExceeded
from dthreading.wire import codec, messages
from replicas.replica.clients.quota_limits import QuotaLimits
from replicas.replica.core import Replica
from tests.faults.sim.clients.connection import SimulatedLink
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.group.simulation import TTL_MS
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation, run_loop
from tests.internals import resolve_name

__all__ = ["plan_of"]

FAULTS_US: Final = 8 * TTL_MS * 1000
ITEM_BYTES: Final = 30_000
ITEMS_PER_LEASE: Final = 16
"""The speed of the slow link."""
QUOTA: Final = QuotaLimits(queued_bytes_per_namespace_max=6 * ITEM_BYTES)


class SlowLink(SimulatedLink):
    """A link that writes one frame at a time, and checks that no keepalive comes ahead of a resent call."""

    def __init__(self, process: Process, sent_before: set[bytes], server: str) -> None:
        super().__init__(server, process._kernel.fresh(), process.line._write)
        self._process = process
        self._sent_before = sent_before
        self._has_sent_keepalive = False

    def flush(self, _flags: int = 0) -> bool:
        while self.outbox and not self.unsent and self.broken is None:
            self.unsent = self.outbox.popleft()
            if len(self.unsent) < ITEM_BYTES:
                self._send()
            else:
                self.wants_to_write = True
                self._process._kernel.at(TTL_MS * 1000 // ITEMS_PER_LEASE, self._report_room)
        return True

    flush_last = flush

    def writable(self) -> None:  # type: ignore[override]
        self.wants_to_write = False
        self._send()
        self.flush()

    def _report_room(self) -> None:
        process = self._process
        if process.line.link is self and self.broken is None:
            process.line.dialer.serve(process.session, select.POLLOUT, process.now)
            process._wake()

    def _send(self) -> None:
        body, self.unsent = self.unsent[4:], b""
        match codec.decode(body):
            case messages.Keepalive():
                self._has_sent_keepalive = True
            case messages.Call() if body in self._sent_before:
                assert not self._has_sent_keepalive, "a resent call follows a keepalive, so a quota may refuse it"
                self._process.saw("uploads: resent a call")
            case messages.Call():
                self._sent_before.add(body)
        self.said += 1
        self._carry(self, body)


def _open(cls: type) -> Any:
    pictures = cls(name="pictures")
    resolve_name(pictures)  # takes a real lock, under which no thread may stop
    return pictures


class Uploading(Program):
    """Tasks put numbered items at the same time, while their event loop and a thread read the queue's size."""

    bursts: ClassVar[tuple[int, ...]] = (2 * ITEMS_PER_LEASE, 3 * ITEMS_PER_LEASE)
    errors: ClassVar[tuple[type[Exception], ...]] = ()

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.is_stored: list[bool | None] = []
        """What each item's `put` has said, by the item's number."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield from super().threads(process, rng, think_s)
        yield lambda: run_loop(process, self._upload(process, rng))

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._read, process, _open(queue.Queue))

    def _read(self, process: Process, pictures: Any) -> None:
        began = process.now()
        with suppress(*self.errors):
            pictures.qsize()
            if process.now() - began > TTL_MS / 1000:
                process.saw("uploads: a read waited for more than a lease")

    async def _upload(self, process: Process, rng: random.Random) -> None:
        pictures = _open(asyncio.Queue)
        while self.scene.busy():
            puts = asyncio.gather(*[self._put(process, pictures) for _ in range(rng.choice(self.bursts))])
            await asyncio.sleep(0.01)
            self._read(process, pictures)
            await puts

    async def _put(self, process: Process, pictures: Any) -> None:
        number = len(self.is_stored)
        self.is_stored.append(None)
        with suppress(*self.errors):
            try:
                await pictures.put((number, bytes(ITEM_BYTES)))
            except LimitExceeded:
                self.is_stored[number] = False
                process.saw("uploads: refused by the quota")
            else:
                self.is_stored[number] = True


class UploadingThroughFaults(Uploading):
    """Its bursts are smaller, so that some sessions outlast a reconnection."""

    bursts = (ITEMS_PER_LEASE // 2, ITEMS_PER_LEASE)
    errors = LOSSES


class Consuming(Program):
    """Empties the queue now and then, over an ordinary link."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.received = Counter[int]()
        self.is_needed: Callable[[], bool] = self.scene.busy

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        yield partial(self._consume, process, think_s)

    def _consume(self, process: Process, think_s: float) -> None:
        pictures = _open(queue.Queue)
        while self.is_needed():
            process.sleep(think_s)
            with suppress(queue.Empty):
                while True:
                    number, _ = pictures.get_nowait()
                    self.received[number] += 1
                    pictures.task_done()


class UploadsSimulation(CoroutinesSimulation):
    """The first client has the slow link, and is the only one that faults strike."""

    kinds: ClassVar = {"uploading": Uploading, "reconnecting": UploadingThroughFaults, "consuming": Consuming}

    def _play(self, part: Part) -> None:
        super()._play(part)
        uploader: Any = self.everyone[0]
        program = self._programs[part.uses[0]]
        if isinstance(program, Consuming):
            program.is_needed = lambda: not uploader.finished
        else:
            uploader.line.dialer._connect = partial(self._connect_slowly, uploader, set())

    def _connect_slowly(self, process: Process, sent_before: set[bytes], server: str) -> SlowLink:
        link = SlowLink(process, sent_before, server)
        if process.line.link is not None:
            process.line._welcome(link)
        return link

    def _strike(self, kind: str, rng: random.Random) -> None:
        for host in self.hosts.values():
            if isinstance(host.core, Replica):
                host.core.quotas.limits = QUOTA
        self.everyone[0].disconnect(silently=rng.random() < 0.5, avoiding=rng.random() < 0.5)

    def run(self) -> None:
        super().run()
        uploading, consuming = self._programs.values()
        assert isinstance(uploading, Uploading)
        assert isinstance(consuming, Consuming)
        for number, is_stored in enumerate(uploading.is_stored):
            allowed = (0, 1) if is_stored is None else (int(is_stored),)
            assert consuming.received[number] in allowed, f"item {number} came {consuming.received[number]} times"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Odd seeds have reconnections, and a quota from the first of them on."""
    rng = random.Random(f"{seed}/uploads")
    count = 8 if seed % 2 else 0
    faults = tuple(Fault(f"m{n}", rng.randrange(FAULTS_US), "reconnect", rng.getrandbits(32)) for n in range(count))
    uploader = Part("c1", ("reconnecting" if faults else "uploading",), 0.2)
    return user_programs.plan_of(seed)._replace(
        replicas=3,
        faults_us=FAULTS_US,
        clients=(uploader, Part("c2", ("consuming",), TTL_MS / 2000)),
        faults=faults,
        moments=tuple(sorted(fault.at_us for fault in faults)),
    )
