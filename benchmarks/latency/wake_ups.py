# SPDX-License-Identifier: Apache-2.0
"""Wake-ups in an otherwise idle group: of a worker at the leader and at a follower, and by a class's timer.

Steady traffic would hide a wait for the next heartbeat, so each job follows a pause.
"""

import statistics
import sys
import time
from typing import Any, Final

from benchmarks.harness.core import Options, Section, followers, group
from benchmarks.harness.worker import Client, Worker, obey

RATIO_MAX: Final = 2.0
PAUSE_S: Final = 0.06
"""Longer than any delay with which the previous job's calls may share a packet or a sync."""
PERIOD_S: Final = 0.005
RATE_MIN: Final = 140
"""Of the 200 calls a second that `PERIOD_S` allows. Each period is rounded up to the next millisecond."""


class _Worker(Worker):
    command = ("benchmarks.latency.wake_ups",)


class _Client(Client):
    """The commands of this benchmark's processes."""

    def __init__(self) -> None:
        super().__init__()
        self._queues: dict[str, Any] = {}

    def stay_at(self, address: str) -> None:
        """Refuse connections to the other replicas, as a tunnel to one replica would."""
        port = int(address.rpartition(":")[2])

        def refuse_others(event: str, arguments: tuple[Any, ...]) -> None:
            if event == "socket.connect":
                _, target = arguments
                if isinstance(target, tuple) and target[1] != port:
                    raise ConnectionRefusedError

        sys.addaudithook(refuse_others)

    def put(self, name: str) -> None:
        """Put the present time as a job."""
        jobs = self._queue(name)
        jobs.put(time.monotonic())

    def work(self, name: str) -> float:
        """Wait for a job, and return the seconds since its `put` began."""
        with self._queue(name).task() as put_at:
            return float(time.monotonic() - put_at)

    def admitted(self, seconds: float) -> float:
        """Return the calls a second that a limiter of one call in `PERIOD_S` admits."""
        from dthreading.objects import named, ready  # noqa: PLC0415 - the parent process must not load the client

        limiter = named("even", ready.RateLimiter, 1, PERIOD_S)
        first = last = limiter.spend(1)  # a receipt is the time of admission
        calls = 0
        while last < first + seconds:
            last = limiter.spend(1)
            calls += 1
        return calls / (last - first)

    def _queue(self, name: str) -> Any:
        """Return a proxy that is kept, so that only its first call attaches it."""
        from dthreading.queue import Queue  # noqa: PLC0415 - as above

        if name not in self._queues:
            self._queues[name] = Queue(name=name)
        return self._queues[name]


def run(options: Options) -> Section:
    section = Section("Wake-ups in an idle group")
    jobs = options.pick(100, 15)
    section.notes.append(
        f"A process at the leader puts {jobs} jobs for a worker at the leader, and as many for one that can reach only"
        " a follower, in turns. The times are medians, from the start of `put` to the start of the `task()` block."
    )
    waits_ms: dict[str, list[float]] = {"leader": [], "follower": []}
    with group(memory=False) as cluster:
        follower, _ = followers(cluster, cluster.leader())
        with (
            _Worker(cluster) as submitter,
            _Worker(cluster) as at_leader,
            _Worker(cluster, DTHREADING_SERVERS=follower.address) as at_follower,
        ):
            rate = submitter.ask("admitted", options.span_s(3, 1))
            at_follower.ask("stay_at", follower.address)
            for _ in range(jobs):
                for place, worker in ("leader", at_leader), ("follower", at_follower):
                    worker.start("work", place)
                    time.sleep(PAUSE_S)
                    submitter.ask("put", place)
                    waits_ms[place].append(1000 * worker.answer())
    leader_ms, follower_ms = map(statistics.median, waits_ms.values())
    section.add("a wake-up at the leader", leader_ms, "ms")
    section.goal(
        "a wake-up at a follower",
        follower_ms / leader_ms,
        "x the time",
        measured=f"{follower_ms:.2f} ms",
        floor=f"at the leader: {leader_ms:.2f} ms",
        at_most=RATIO_MAX,
    )
    section.goal(
        f"calls that RateLimiter(1, {PERIOD_S}) admits",
        rate,
        "a second",
        measured=f"{rate:.0f}/s",
        floor="none: absolute",
        at_least=RATE_MIN,
    )
    return section


if __name__ == "__main__":
    obey(_Client())
