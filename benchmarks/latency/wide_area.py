# SPDX-License-Identifier: Apache-2.0
"""Replicas on a network: the round trips and syncs of operations, one Redis beside them, a busy request, a failover.

Each server and client has its own host, with 10 ms of delay in each direction unless a result names another round
trip. Needs root on Linux. `python -m benchmarks.latency.wide_area` runs only the comparison with Redis.

A round trip is measured by an echo between two hosts: 20 ms plus the kernels, wake-ups and the switch (a Python
process). Echoes are interleaved with the lock pairs. The lower quartile of both is used, because other load on
the machine can only slow them down.
"""

import contextlib
import json
import shutil
import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

from benchmarks.harness import durable_redis
from benchmarks.harness.core import Options, Section, Table, percentile
from benchmarks.peers.harness import turns
from dthreading.testing import NotHere, slow_disk
from dthreading.testing.machines import Machine, Machines
from dthreading.testing.machines.hosts import Network
from tests.system.machines.group import OperatedGroup

ONE_WAY_S = 0.010
BESIDE_MAX, AWAY_MAX = 2.3, 4.3
"""The round trips of a pair: one between leader and follower for each call, and two more for a remote client."""
DEATH_MAX_S = 2.0
SYNC_S = 0.020
"""The delay with which syncs are counted."""
MEMORY_FOLDER = "/dev/shm"
"""Holds the replicas' data, so that a sync takes only its delay."""

REGION_TRIP_S, REGION_SYNC_S = 0.001, 0.002
"""The network and the disks of a typical cloud region."""
PAUSE_S = 0.050
PROCESSES, THREADS = 4, 8
STRETCH = 10
"""All hosts and the switch share this machine's cores. With longer times, they rarely wait for one."""

ANSWER = """
import socket
listening = socket.create_server(("", 0))
print(listening.getsockname()[1], flush=True)
connection, _ = listening.accept()
connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
while word := connection.recv(4096):
    connection.sendall(word)
"""

ASK = """
import os, socket, sys, time
connection = socket.create_connection(os.environ["TO"].split())
connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
for line in sys.stdin:
    marks = [time.perf_counter()]
    for _ in range(int(line)):
        connection.sendall(bytes(64))
        connection.recv(4096)
        marks.append(time.perf_counter())
    print(*(after - before for before, after in zip(marks, marks[1:])), flush=True)
"""


def run(options: Options, *, only_redis: bool = False) -> Section:
    section = Section(f"Hosts with a round trip of {2000 * ONE_WAY_S:.0f} ms, unless another is stated")
    with tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder, Machines() as machines:
        try:
            network = machines.network
        except NotHere as why:
            section.notes.append(f"Not measured: {why}.")
            return section
        group = _SlowDiskGroup(machines, Path(folder))
        away = group.client()
        group.start()
        _compare_with_redis(section, group, away, machines, options)
        if only_redis:
            return section
        network.delay(ONE_WAY_S)
        _measure_pairs(section, group, away, options)
        _measure_operations(section, group, away, network, options)
        _measure_requests(section, group, away, network, options)
        network.delay(ONE_WAY_S)
        _measure_failover(section, group, away, options)
    return section


def _measure_pairs(section: Section, group: OperatedGroup, away: Machine, options: Options) -> None:
    leader = group.leader()
    rounds, count = options.pick(10, 3), 10
    with _Echo(away, leader) as echo:
        for what, machine, most in (
            ("on the leader's host", leader, BESIDE_MAX),
            ("on another host", away, AWAY_MAX),
        ):
            pairs: list[float] = []
            trips: list[float] = []
            with _Worker(machine, group.servers) as worker:
                worker.ask("locks", "one")
                for _ in range(rounds):
                    pairs += worker.ask("latencies", count)
                    trips += echo.times(count)
            pair_s, trip_s = percentile(pairs, 0.25), percentile(trips, 0.25)
            note = f"{pair_s * 1000:.1f} ms; a round trip {trip_s * 1000:.1f} ms"
            section.add(f"a pair of a client {what}", pair_s / trip_s, "round trips", most, note)


def _measure_operations(
    section: Section, group: _SlowDiskGroup, away: Machine, network: Network, options: Options
) -> None:
    """Count each operation's round trips with a fast disk, and its syncs with a fast network."""
    count = options.pick(12, 4)

    def quartiles(worker: _Worker) -> dict[str, float]:
        return {title: percentile(times, 0.25) for title, times in worker.ask("operations", count).items()}

    with _Echo(away, group.leader()) as echo, _Worker(away, group.leader_first()) as worker:
        network.delay(0)
        base_trip_s = percentile(echo.times(count), 0.25)
        base = quartiles(worker)
        with group.syncs_delayed(SYNC_S):
            slow_disks = quartiles(worker)
        network.delay(ONE_WAY_S)
        added_trip_s = percentile(echo.times(count), 0.25) - base_trip_s
        distant = quartiles(worker)
    rows = [
        [title, round((distant[title] - base_s) / added_trip_s, 1), round((slow_disks[title] - base_s) / SYNC_S, 1)]
        for title, base_s in base.items()
    ]
    title = "What one client on another host waits for, when it repeats an operation"
    section.tables.append(Table(["operation", "round trips", "syncs"], rows, title))


def _compare_with_redis(
    section: Section, group: _SlowDiskGroup, away: Machine, machines: Machines, options: Options
) -> None:
    """Time one client's calls on the group and on one Redis, in turns. The times are real, so CPU time counts too."""
    if not durable_redis.is_installed() or shutil.which("cc") is None:
        section.notes.append(f"{durable_redis.LEFT_OUT} Its delayed syncs also need a C compiler.")
        return
    count = options.pick(100, 10)
    redis_host = machines("redis")
    machines.network.delay(REGION_TRIP_S / 2)
    with (
        tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        durable_redis.server_on(redis_host, Path(folder), REGION_SYNC_S),
        group.syncs_delayed(REGION_SYNC_S),
        _Worker(away, group.leader_first()) as worker,
        _Echo(away, redis_host) as echo,
    ):

        def medians_us(command: str, *arguments: object) -> turns.Figures:
            durations = worker.ask(command, count, *arguments)
            return {f"{title}_us": 1e6 * statistics.median(seconds) for title, seconds in durations.items()}

        measures = {
            "dthreading": lambda: medians_us("compared"),
            "Redis": lambda: medians_us("compared_on_redis", redis_host.address, durable_redis.PORT),
            "echo": lambda: {"trip_us": 1e6 * statistics.median(echo.times(count))},
        }
        measured = turns.alternate(measures, options.pick(8, 2))

    def cell(side: str, key: str) -> str:
        return turns.measurement(measured[side][key], [turn[key] for turn in measured[side]["turns"]], key)

    rows = []
    for key in measured["dthreading"]["turns"][0]:
        speed = turns.advantage(measured["dthreading"], measured["Redis"], key, more_is_better=False)
        rows.append([key.removesuffix("_us"), cell("dthreading", key), cell("Redis", key), speed])
    title = (
        f"One client at a round trip of {REGION_TRIP_S * 1000:g} ms and a sync of {REGION_SYNC_S * 1000:g} ms;"
        f" an echo took {cell('echo', 'trip_us')}"
    )
    section.tables.append(Table(["operation", "dthreading", "one Redis", "dthreading's speed / Redis's"], rows, title))


def _measure_requests(
    section: Section, group: _SlowDiskGroup, away: Machine, network: Network, options: Options
) -> None:
    """Time the requests of one client, and of many at once."""
    section.notes.append(
        f"A request takes a new lock, and reads and writes an entry. A client pauses for {PAUSE_S * 1000:g} ms on"
        f" average between two. Round trips, syncs and pauses take {STRETCH} times as long as stated, and the result is"
        f" divided by {STRETCH}. So it shows the waiting, and hardly any CPU time."
    )
    network.delay(STRETCH * REGION_TRIP_S / 2)
    with contextlib.ExitStack() as stack:
        servers = group.leader_first()
        workers = [stack.enter_context(_Worker(away, servers)) for _ in range(PROCESSES)]
        for worker in workers:
            worker.ask("locks", "one")
        stack.enter_context(group.syncs_delayed(STRETCH * REGION_SYNC_S))
        for clients, threads in ((workers[:1], 1), (workers, THREADS)):
            for worker in clients:
                worker.start("requests", threads, STRETCH * PAUSE_S, options.span_s(12, 4))
            durations = [seconds * 1000 / STRETCH for worker in clients for seconds in worker.answer()]
            what = f"a request at a round trip of {REGION_TRIP_S * 1000:g} ms and a sync of {REGION_SYNC_S * 1000:g} ms"
            note = f"the mean of {len(durations)}; clients: {len(clients) * threads}"
            section.add(what, statistics.mean(durations), "ms", note=note)


def _measure_failover(section: Section, group: OperatedGroup, away: Machine, options: Options) -> None:
    with _Worker(away, group.servers) as worker:
        worker.ask("locks", "one")
        gaps = []
        for _ in range(options.pick(5, 1)):
            replica = group.replicas[group.hosts.index(group.leader())]
            worker.start("lasting", 8.0)
            with replica.killed():
                gaps.append(worker.answer()["longest"])
    section.add("leader killed: longest pair", percentile(gaps, 0.5), "s", DEATH_MAX_S)


class _SlowDiskGroup(OperatedGroup):
    """A group whose syncs can be delayed. Its data is in `folder`."""

    def __init__(self, machines: Machines, folder: Path) -> None:
        super().__init__(machines)
        self._data = {host: folder / host.name for host in self.hosts}

    def start(self) -> None:
        command = "python", "-m", slow_disk.__name__, "--cluster", self.servers
        self.replicas = [host.start(*command, "--data-dir", str(data)) for host, data in self._data.items()]

    def leader_first(self) -> str:
        """The servers, in an order that saves a client the move to the leader."""
        prefix = f"{self.leader().address}:"
        return ",".join(sorted(self.servers.split(","), key=lambda server: not server.startswith(prefix)))

    @contextlib.contextmanager
    def syncs_delayed(self, seconds: float) -> Iterator[None]:
        for data in self._data.values():
            slow_disk.set_delay(data, seconds)
        yield
        for data in self._data.values():
            slow_disk.set_delay(data, 0)


class _Echo:
    """Echoes messages between two hosts."""

    def __init__(self, asker: Machine, answerer: Machine) -> None:
        self._answering = answerer.start("python", "-c", ANSWER)
        port = self._answering.wait_for("")
        self._asking = asker.start("python", "-c", ASK, env={"TO": f"{answerer.address} {port}"})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._asking.close()
        self._answering.close()

    def times(self, count: int) -> list[float]:
        """Return the seconds that each of `count` round trips took."""
        self._asking.send(str(count))
        return [float(word) for word in self._asking.wait_for("").split()]


class _Worker:
    """A `benchmarks.harness.common_operations` on that host."""

    def __init__(self, machine: Machine, servers: str) -> None:
        here = {"DTHREADING_SERVERS": servers, "DTHREADING_NAMESPACE": "bench", "DTHREADING_KEEP_LOCKS": "0"}
        self._program = machine.start("python", "-m", "benchmarks.harness.common_operations", env=here)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._program.close()

    def start(self, what: str, *arguments: Any) -> None:
        self._program.send(json.dumps([what, *arguments]))

    def answer(self) -> Any:
        return json.loads(self._program.wait_for(""))

    def ask(self, what: str, *arguments: Any) -> Any:
        self.start(what, *arguments)
        return self.answer()


if __name__ == "__main__":
    print(run(Options(quick=False, commands=0), only_redis=True).markdown())
