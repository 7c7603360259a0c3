# SPDX-License-Identifier: Apache-2.0
"""The time from a write until all watchers have seen it, and the leader's CPU time for that, beside etcd's watch.

Both systems have three durable servers, and take turns write by write. Each watcher is a thread that watches a prefix.
The threads of a process share one connection. Linux only.
"""

import argparse
import contextlib
import multiprocessing
import os
import queue
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from adapters.dthreading_replicas import Dthreading
from adapters.etcd import Etcd, field, fields

PREFIX = "service/"
PREFIX_END = "service0"
KEY = f"{PREFIX}level"
EARLIER = "Config, earlier release"
VALUE_BYTES = 100
WARM_WRITES = 3
PATIENCE_S = 120
SETTLE_S = 0.2
"""The pause after each write, in which the watchers begin to wait again. The leader's CPU time includes it."""


class Store(NamedTuple):
    write: Callable[[str, bytes], object]
    follow: Callable[[], Iterator[bytes | None]]
    """Yields None once it is ready, and then each value of `KEY`."""


class EarlierDthreading(Dthreading):
    """Replicas of the release that the interpreter `python` has. The clients are those of this release."""

    def __init__(self, folder: Path, python: str) -> None:
        super().__init__(folder, {})
        self.python = [str(Path(python).absolute()), "-P"]

    def spawn(self, name: str, command: list[str]) -> Any:
        return super().spawn(name, [*self.python, *command[1:]])

    def versions(self) -> dict[str, str]:
        told = subprocess.check_output([*self.python, "-m", "replicas.cli", "--version"], text=True)
        return {"earlier": told.strip()}


def connect(way: str, endpoints: Any) -> Store:
    if way == "etcd":
        client = Etcd.connect(endpoints, "")
        return Store(client.put, lambda: watch_etcd(client.channel))
    from dthreading import Dict
    from dthreading.coordination import Config, follow, named

    Dthreading.connect(endpoints, "")
    shared = Dict(name=way) if way == "Dict" else named(way, Config)
    return Store(shared.set, lambda: (values.get(KEY) for values in follow(shared, PREFIX)))


def watch_etcd(channel: Any) -> Iterator[bytes | None]:
    create_request, key, range_end, events, key_value, value = 1, 1, 2, 11, 2, 5  # the numbers of protobuf fields
    requests = queue.SimpleQueue()
    requests.put(field(create_request, field(key, PREFIX.encode()) + field(range_end, PREFIX_END.encode())))
    for response in channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None)):
        event = dict(fields(response)).get(events)
        yield event and dict(fields(dict(fields(event))[key_value]))[value]


def run_watchers(way: str, endpoints: Any, threads: int, pipe: Any) -> None:
    """For each state, sends the values that the threads have seen, and the time of the last."""
    store, seen = connect(way, endpoints), queue.SimpleQueue()

    def follow() -> None:
        for value in store.follow():
            seen.put((time.monotonic(), value))

    for _ in range(threads):
        threading.Thread(target=follow, daemon=True).start()
    while True:
        times, values = zip(*[seen.get() for _ in range(threads)], strict=True)
        pipe.send((max(times), set(values)))


def run_writer(way: str, endpoints: Any, pipe: Any) -> None:
    """Writes each value that it gets, and sends the time at which it began."""
    store = connect(way, endpoints)
    while True:
        value = pipe.recv()
        began = time.monotonic()
        store.write(KEY, value)
        pipe.send(began)


def spawn(stack: contextlib.ExitStack, function: Callable[..., None], *arguments: object) -> Any:
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=function, args=(*arguments, theirs))
    process.start()
    theirs.close()
    stack.callback(process.join)
    stack.callback(process.kill)
    return ours


def receive(pipe: Any) -> Any:
    if not pipe.poll(PATIENCE_S):
        raise TimeoutError(f"a client has not answered for {PATIENCE_S} s")
    return pipe.recv()


def cpu_ms(pid: int) -> float:
    """The CPU time of a process and its children, such as the worker that runs a Config."""
    total = 0.0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(ProcessLookupError):  # a thread has ended
            total += int((task / "schedstat").read_text().split()[0]) / 1e6
            total += sum(cpu_ms(int(child)) for child in (task / "children").read_text().split())
    return total


class Sample(NamedTuple):
    latency_ms: float
    leader_cpu_ms: float


class Clients:
    """The writer and the watchers of one way."""

    def __init__(self, stack: contextlib.ExitStack, way: str, system: Any, options: argparse.Namespace) -> None:
        endpoints = system.endpoints()
        self.watchers = []
        for _ in range(options.processes):
            self.watchers.append(spawn(stack, run_watchers, way, endpoints, options.threads))
            receive(self.watchers[-1])
        self.writer = spawn(stack, run_writer, way, endpoints)
        self.leader = system.leader()
        self.leader_pid = system.procs[self.leader].pid

    def measure(self) -> Sample:
        value, cpu_before = os.urandom(VALUE_BYTES), cpu_ms(self.leader_pid)
        self.writer.send(value)
        times, values = zip(*map(receive, self.watchers), strict=True)
        assert set.union(*values) == {value}
        latency_s = max(times) - receive(self.writer)
        time.sleep(SETTLE_S)
        return Sample(latency_s * 1000, cpu_ms(self.leader_pid) - cpu_before)


def measure(options: argparse.Namespace) -> dict[str, list[Sample]]:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.workdir)))
        ours, etcd = Dthreading(folder, {}), Etcd(folder, {"etcd.bin": options.etcd})
        systems = {"Config": ours, "Dict": ours, "etcd": etcd}
        if options.earlier:
            (folder / "earlier").mkdir()
            systems[EARLIER] = EarlierDthreading(folder / "earlier", options.earlier)
        for system in dict.fromkeys(systems.values()):
            stack.callback(system.stop)
            system.start()
            print(system.versions())
        ways = {way: Clients(stack, way, system, options) for way, system in systems.items()}
        turns = [{way: clients.measure() for way, clients in ways.items()} for _ in range(WARM_WRITES + options.writes)]
        assert all(ways[way].leader == system.leader() for way, system in systems.items()), "a leader has changed"
    return {way: [turn[way] for turn in turns[WARM_WRITES:]] for way in ways}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--processes", type=int, default=10, help="processes with watchers (default 10)")
    parser.add_argument("--threads", type=int, default=10, help="watchers in each process (default 10)")
    parser.add_argument("--writes", type=int, default=50, help="writes for each system (default 50)")
    parser.add_argument("--etcd", metavar="PATH", help="the etcd program (default: from PATH)")
    parser.add_argument("--earlier", metavar="PYTHON", help="an interpreter with an earlier release to compare with")
    parser.add_argument("--workdir", help="where the servers keep their data (default: the temporary folder)")
    options = parser.parse_args()
    samples = measure(options)
    watchers = options.processes * options.threads
    print(f"{watchers} watchers, medians of {options.writes} writes, load {os.getloadavg()[0]:.1f}\n")
    print("| | until all have it, ms | x etcd | leader's CPU, ms | x etcd |\n|---|---|---|---|---|")
    medians = {way: [*map(statistics.median, zip(*found, strict=True))] for way, found in samples.items()}
    for way, figures in medians.items():
        cells = [f"{figure:.1f} | {figure / base:.2f}" for figure, base in zip(figures, medians["etcd"], strict=True)]
        print(f"| {way} | {' | '.join(cells)} |")
    if options.earlier:
        ratio = Sample(*medians["Config"]).leader_cpu_ms / Sample(*medians[EARLIER]).leader_cpu_ms
        print(f"\nWith a Config, the leader and its worker take {ratio:.2f} of the earlier release's CPU time.")


if __name__ == "__main__":
    main()
