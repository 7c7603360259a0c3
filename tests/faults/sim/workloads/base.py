# SPDX-License-Identifier: Apache-2.0
"""Shared by all workloads: their context, threads' think times, and the record of who believes it holds what.

Workloads check only what a *user* could observe, and never look into replicas. tests/faults/sim/checkers checks
the log.
"""

import random
from bisect import bisect_right
from collections.abc import Generator, Iterable
from typing import Any

from dthreading._client.session import calls
from dthreading._client.session.core import ClientSession
from dthreading.wire.messages import Lifetime
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.core.kernel import Kernel


def target(kind: str, name: str, *arguments: Any) -> calls.Target:
    """Return a proxy's target. Each thread makes its own, as each real process does."""
    return calls.Target("simulated", name, kind, arguments, Lifetime.NAMED)


def padded(rng: random.Random, item: bytes) -> bytes:
    """Return an item, occasionally padded so that it spans many sectors and a few messages fill a page."""
    return item if rng.random() < 0.9 else item + b"." * rng.choice((400, 4_000, rng.randint(500, 12_000)))


def lives(client: SimulatedClient, outcome: Outcome) -> bool:
    """Return whether the client may still use that outcome's grant. Otherwise a proxy would raise LockLost."""
    session = outcome.session
    return session is not None and session is client.session and session.settle_lease(client.now())


def repeat_until_done(*asks: Ask) -> Generator[Ask, Outcome]:
    """Make calls in sequence, repeating each until it is neither lost nor interrupted."""
    for ask in asks:
        while (yield ask).how in {"lost", "interrupted"}:
            pass


THINK_S_MAX = 10.0
"""The longest think time, so that no thread sleeps through the recovery phase."""

WORDS_PASSED = 0.15
"""The probability that another process is told of an operation."""


class Scene:
    """The context shared by all workloads of a simulation."""

    def __init__(self, kernel: Kernel, *, whole: bool = True, moments: Iterable[int] = ()) -> None:
        self.kernel = kernel
        self.recovering = False
        self.whole = whole
        """Whether recovery heals everything. Otherwise some threads never return, and no workload may rely on them."""
        self.clients: list[SimulatedClient] = []
        """The current client processes."""
        self._moments = sorted(moments)
        self._numbers = 0
        self._eyes: dict[tuple[SimulatedClient, str, str], calls.Target] = {}

    def busy(self) -> bool:
        """Return whether threads should start new work."""
        return not self.recovering

    def saw(self, what: str, times: int = 1) -> None:
        """Count a coverage event."""
        if times:
            self.kernel.seen[what] += times

    def thread_number(self) -> int:
        """Return a unique thread number."""
        self._numbers += 1
        return self._numbers

    def thinks(self, rng: random.Random, think_s: float) -> Sleep:
        """Draw a think time: usually long, but often near zero.

        Some threads wake on a common beat, so that they contend, and some just before a fault, so that it hits them at
        work.
        """
        way, now_us = rng.random(), self.kernel.now_us
        if way < 0.25:
            return Sleep(rng.expovariate(1 / 0.01))
        if way < 0.4:
            beat_us = max(1, int(2 * think_s * 1e6))
            return Sleep(min(THINK_S_MAX, (beat_us - now_us % beat_us + rng.randint(0, 20_000)) / 1e6))
        if way < 0.6:
            later_us = now_us + int(rng.uniform(0.3, 2.0) * think_s * 1e6)
            index = bisect_right(self._moments, later_us)
            if index < len(self._moments):
                moment_us = max(now_us, self._moments[index] - rng.randint(-10_000, 60_000))
                return Sleep(min(THINK_S_MAX, 2 * think_s, (moment_us - now_us) / 1e6))
        return Sleep(min(THINK_S_MAX, rng.expovariate(1 / (1.4 * think_s))))

    def until_fault(self, rng: random.Random) -> float:
        """Return the seconds until just after the next fault if one is near, or else a short time."""
        now_us = self.kernel.now_us
        index = bisect_right(self._moments, now_us)
        if index < len(self._moments) and self._moments[index] < now_us + 1_500_000:
            return (self._moments[index] - now_us + rng.randint(0, 300_000)) / 1e6
        return rng.choice((0.0, 0.1, 0.5))

    def tell_another(
        self, rng: random.Random, client: SimulatedClient, done: calls.Target, *reads: str, asks: tuple[Any, ...] = ()
    ) -> None:
        """Sometimes make another process read the object at once, as if it had been told outside the group."""
        others = [other for other in self.clients if other is not client and other.alive]
        if others and rng.random() < WORDS_PASSED:
            other = rng.choice(others)
            other.spawn(self._look(other, done, rng.choice(reads), asks))

    def _look(self, client: SimulatedClient, done: calls.Target, read: str, arguments: tuple[Any, ...]) -> Thread:
        key = (client, done.namespace, done.name)
        seen = self._eyes.get(key)
        if seen is None:
            seen = self._eyes[key] = calls.Target(done.namespace, done.name, done.kind, done.arguments, done.lifetime)
        yield Ask(seen, read, arguments, calls.READ)


class Workload:
    """One way of using one object, by the threads of many clients.

    Args:
        name: the name of the object, or the prefix of the names of all its objects.
        scene: the shared context.

    """

    def __init__(self, name: str, scene: Scene) -> None:
        self.name = name
        self.scene = scene

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        """Yield the threads of one client. They end by themselves soon after `scene.busy()` becomes False."""
        raise NotImplementedError

    def gone(self, client: SimulatedClient) -> None:
        """Handle the death of a client process."""

    def settled(self) -> bool:
        """Return whether no work is outstanding, during the recovery phase."""
        return True

    def check(self) -> None:
        """Run the checks that are possible only at the end, raising AssertionError on failure."""


class Inside:
    """Tracks who believes it holds an object that allows at most `limit` holders."""

    def __init__(self, name: str, limit: int = 1) -> None:
        self.name = name
        self.limit = limit
        self.entered = 0
        self._believers: dict[object, tuple[SimulatedClient, ClientSession]] = {}

    def enter(self, who: object, client: SimulatedClient, outcome: Outcome) -> bool:
        """Record and check a grant to `who`. Return False if it already knows that its session has expired."""
        session = outcome.session
        assert session is not None
        if not session.settle_lease(client.now()):
            return False
        self.entered += 1
        believing = [
            (other.name, belief.id)
            for other, belief in self._believers.values()
            if other.alive and belief.settle_lease(other.now())
        ]
        assert len(believing) < self.limit, f"{client.name} enters {self.name}, where {believing} believe to be"
        self._believers[who] = (client, session)
        return True

    def leave(self, who: object) -> None:
        """Record that `who` is about to release it."""
        self._believers.pop(who, None)


class Resource:
    """A resource guarded by a lock, as a user would build it: it refuses reads and writes with a stale fence.

    Its unfenced counterpart accepts every write, and so shows what would have been corrupted. Both are counters that
    each user reads and increments.
    """

    def __init__(self, name: str, scene: Scene) -> None:
        self.name = name
        self.stale_refused = 0
        self.stale_accepted = 0
        self.lost_updates = 0
        """The number of lost updates in the unfenced counterpart."""
        self._scene = scene
        self._granted: set[int] = set()
        self._fence = 0
        self._fenced = self._written = 0
        self._unfenced = self._unfenced_fence = 0

    def granted(self, fence: int) -> None:
        """Check that no two grants have the same fence."""
        assert fence not in self._granted, f"{self.name} was granted twice with fence {fence}"
        self._granted.add(fence)

    def read(self, fence: int) -> tuple[int, int]:
        """Return the fenced and the unfenced counter."""
        self._fence = max(self._fence, fence)
        return self._fenced, self._unfenced

    def write(self, fence: int, read: tuple[int, int]) -> None:
        """Write one more than was read. The write may arrive late."""
        if fence < self._fence:
            self.stale_refused += 1
            self._scene.saw("resource: refused a stale write")
        else:
            self._written += 1
            self._fenced = read[0] + 1
            assert self._fenced == self._written, f"{self.name} has lost a write, though all carried their fences"
        if fence < self._unfenced_fence:
            self.stale_accepted += 1
            self._scene.saw("resource: its unfenced twin took a stale write")
        if read[1] != self._unfenced:
            self.lost_updates += 1
        self._unfenced_fence = fence
        self._unfenced = read[1] + 1
