# SPDX-License-Identifier: Apache-2.0
"""Wide-area replicas: round trips per acquire/release pair, and the outage after the leader dies.

Each replica and client has its own host, with 10 ms of delay in each direction. Needs root on Linux.

A round trip is measured by an echo between two hosts: 20 ms plus the kernels, wake-ups and the switch (a Python
process). Echoes are interleaved with the lock pairs. The lower quartile of both is used, because other load on
the machine can only slow them down.
"""

from __future__ import annotations

import json
from typing import Any, Self

from benchmarks.harness.core import Options, Section, percentile
from dthreading.testing import NotHere
from dthreading.testing.machines import Machine, Machines
from tests.system.machines.group import OperatedGroup

ONE_WAY_S = 0.010
BESIDE_MAX, AWAY_MAX = 2.3, 4.3
"""The round trips of a pair: one between leader and follower for each call, and two more for a remote client."""
DEATH_MAX_S = 2.0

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


def run(options: Options) -> Section:
    section = Section(f"Wide area: a round trip of {2000 * ONE_WAY_S:.0f} ms between all hosts")
    with Machines() as machines:
        try:
            network = machines.network
        except NotHere as why:
            section.notes.append(f"Not measured: {why}.")
            return section
        group = OperatedGroup(machines)
        away = group.client()
        group.start()
        network.delay(ONE_WAY_S)
        leader = group.leader()
        turns, count = options.pick(10, 3), 10
        with _Echo(away, leader) as echo:
            for what, machine, most in (
                ("on the leader's host", leader, BESIDE_MAX),
                ("on another host", away, AWAY_MAX),
            ):
                pairs: list[float] = []
                trips: list[float] = []
                with _Worker(machine, group.servers) as worker:
                    worker.ask("locks", "one")
                    for _ in range(turns):
                        pairs += worker.ask("latencies", count)
                        trips += echo.times(count)
                pair_s, trip_s = percentile(pairs, 0.25), percentile(trips, 0.25)
                note = f"{pair_s * 1000:.1f} ms; a round trip {trip_s * 1000:.1f} ms"
                section.add(f"a pair of a client {what}", pair_s / trip_s, "round trips", most, note)
        with _Worker(away, group.servers) as worker:
            worker.ask("locks", "one")
            gaps = []
            for _ in range(options.pick(5, 1)):
                replica = group.replicas[group.hosts.index(group.leader())]
                worker.start("lasting", 8.0)
                with replica.killed():
                    gaps.append(worker.answer()["longest"])
        section.add("leader killed: longest pair", percentile(gaps, 0.5), "s", DEATH_MAX_S)
    return section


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
    """A `benchmarks.harness.worker` on that host."""

    def __init__(self, machine: Machine, servers: str) -> None:
        here = {"DTHREADING_SERVERS": servers, "DTHREADING_NAMESPACE": "bench", "DTHREADING_KEEP_LOCKS": "0"}
        obeys = "import logging; logging.disable(); from benchmarks.harness.worker import Client, obey; obey(Client())"
        self._program = machine.start("python", "-c", obeys, env=here)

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
