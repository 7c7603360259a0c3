# SPDX-License-Identifier: Apache-2.0
"""`make demo`: one ordinary program, run three ways, with one result; and then an exact count.

1. index_words.py as it is, with the standard library's `threading` and `queue`: threads in one process.
2. Its two imports swapped and nothing configured: one producer and four workers as processes.
3. The same processes on three durable replicas. While they run, the leading replica is killed with SIGKILL and started
   again. Then a worker is killed while it holds the lock, and a new worker takes its place.
4. count_jobs.py, whose worker is killed again and again. Its transactions count each job once.

Everything happens in a temporary folder, and every process that is started here is ended here.
"""

import compileall
import hashlib
import importlib.resources
import json
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from stage import Child, Failed, Stage, say, stage

PROGRAM = Path(__file__).with_name("index_words.py")
SWAPS = {
    "import queue\n": "import dthreading.queue as queue\n",
    "import threading\n": "import dthreading as threading\n",
}
DATABASE = "index_words.sqlite"
LOCK = "index_words.database_lock"  # the automatic name of `database_lock = threading.Lock()`
WORKERS = 4
COUNTER = PROGRAM.with_name("count_jobs.py")
JOBS = 100
KILLS = 4
PART_S = 240.0
"""The time limit for each part of the demo."""


class Result(NamedTuple):
    """A summary of the database that a run produced."""

    files: int
    words: int
    digest: str

    def __str__(self) -> str:
        return f"{self.words} words in {self.files} files, sha256 {self.digest[:16]}..."


def read_result(folder: Path) -> Result:
    """Summarize both tables, with a digest of all their rows in order."""
    digest = hashlib.sha256()
    with closing(sqlite3.connect(folder / DATABASE)) as database:
        for query in ("SELECT * FROM counts ORDER BY file, initial", "SELECT * FROM words ORDER BY word"):
            for row in database.execute(query):
                digest.update(repr(row).encode())
        (files,) = database.execute("SELECT COUNT(DISTINCT file) FROM counts").fetchone()
        (words,) = database.execute("SELECT COUNT(*) FROM words").fetchone()
    return Result(files, words, digest.hexdigest())


def finish(on: Stage, processes: list[Child]) -> Result:
    """Wait for the processes of a run, and print its result."""
    deadline = time.monotonic() + PART_S
    for process in processes:
        process.finish(deadline)
    result = read_result(on.folder)
    say(f"   {result}")
    return result


def check_same(result: Result, expected: Result) -> None:
    """Fail unless a run has produced the same result as the run with threads."""
    if result != expected:
        raise Failed("the result differs from that of the threads")
    say("   The same result as with threads.")


def swap_imports() -> str:
    """Return the program's text with its two imports swapped, and print the difference."""
    text = PROGRAM.read_text(encoding="utf-8")
    for before, after in SWAPS.items():
        assert text.count(before) == 1, f"{PROGRAM} must have the line {before!r} once"
        text = text.replace(before, after)
        say(f"     -{before.rstrip()}")
        say(f"     +{after.rstrip()}")
    return text


def compile_packages() -> None:
    """Compile dthreading once, as pip does when it installs it. In a fresh clone, each process would do that itself."""
    for package in ("dthreading", "replicas"):
        compileall.compile_dir(str(importlib.resources.files(package)), quiet=2)


def run_with_threads() -> Result:
    """Run the unchanged program, in one process with the standard library's modules."""
    with stage() as on:
        return finish(on, [on.start("plain", str(PROGRAM))])


def start_producer(on: Stage, text: str) -> Child:
    """Write the program into the stage's folder, and start its producer."""
    program = on.folder / PROGRAM.name
    program.write_text(text, encoding="utf-8")
    return on.start("producer", str(program), "produce")


def start_workers(on: Stage) -> list[Child]:
    """Start the workers of the program that `start_producer` has written."""
    return [on.start(f"worker {number}", str(on.folder / PROGRAM.name), "work") for number in range(1, WORKERS + 1)]


def run_with_nothing_configured(text: str) -> Result:
    """Run the swapped program on the embedded local group, which its first process starts."""
    with stage(configured=False) as on:
        return finish(on, [start_producer(on, text), *start_workers(on)])


class Group:
    """Three durable replicas on loopback."""

    def __init__(self, on: Stage) -> None:
        self._on = on
        self._addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        on.environment["DTHREADING_SERVERS"] = ",".join(self._addresses)
        self.replicas = {address: self._start(address) for address in self._addresses}

    def _start(self, address: str) -> Child:
        folder = self._on.folder / f"replica-{self._addresses.index(address) + 1}"
        options = ["--listen", address, "--cluster", ",".join(self._addresses), "--data-dir", str(folder)]
        log = folder.with_suffix(".log")
        return self._on.start(f"replica {address}", "-m", "replicas.cli", *options, log=log)

    def wait_until_ready(self, deadline: float) -> None:
        for replica in self.replicas.values():
            replica.wait_for(bool, deadline)

    def check(self) -> None:
        """Fail if any replica has exited."""
        for replica in self.replicas.values():
            if replica.process.poll() is not None:
                raise Failed(f"{replica.name} exited unexpectedly: {replica.last_words()}")

    def ask(self, *arguments: str) -> Any:
        """Run `dthreading ... --json` and return its answer, or None if no replica answers."""
        command = [sys.executable, "-m", "dthreading.commands", *arguments, "--json"]
        done = subprocess.run(  # noqa: S603 - the command is our own
            command, env=self._on.environment, capture_output=True, text=True, timeout=30, check=False
        )
        return json.loads(done.stdout) if done.stdout else None

    def leader(self, deadline: float) -> str:
        """Return the address of the current leader."""
        while time.monotonic() < deadline:
            for replica in (self.ask("status") or {}).get("replicas", ()):
                if replica.get("role") == "leader":
                    return str(replica["asked"])
            time.sleep(0.1)
        raise Failed("no replica is the leader")

    def holder(self, workers: list[Child], deadline: float) -> Child:
        """Return the worker that holds the program's lock while another waits for it."""
        while time.monotonic() < deadline:
            for known in (self.ask("locks", LOCK) or {}).get("objects", ()):
                if known["name"] == LOCK and known["holders"] and known["waiters"]:
                    for worker in workers:
                        if re.search(rf"\b{worker.pid}\b", known["holders"][0]["label"]):
                            return worker
            time.sleep(0.1)
        raise Failed("no worker was found holding the lock")

    def kill_leader(self, deadline: float) -> str:
        """Kill the leading replica, and return its address."""
        address = self.leader(deadline)
        self.replicas[address].kill()
        say(f"   Killed the leading replica, {address} (process {self.replicas[address].pid}), with SIGKILL.")
        return address

    def restart(self, address: str, deadline: float) -> None:
        """Start a killed replica again, once another leads."""
        say(f"   {self.leader(deadline)} leads now. Starting {address} again, on what it has on disk.")
        self.replicas[address] = self._start(address)


def free_ports(count: int) -> list[int]:
    """Return ports that are currently free."""
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listening.getsockname()[1] for listening in sockets]
    for listening in sockets:
        listening.close()
    return ports


@contextmanager
def writes_blocked(on: Stage) -> Iterator[None]:
    """Keep the program from writing to its database.

    The next worker to write waits inside `with database_lock`. So a kill finds it holding the lock, and the program
    cannot finish before the kill, however fast the machine is.
    """
    with closing(sqlite3.connect(on.folder / DATABASE, timeout=PART_S)) as database:
        database.execute("BEGIN IMMEDIATE")
        yield


def run_with_kills(text: str) -> Result:
    """Run the swapped program on three replicas, and kill the leader and a worker during the run."""
    deadline = time.monotonic() + PART_S
    with stage() as on:
        on.environment["DTHREADING_REDELIVER"] = "1"  # a dead worker's unfinished item is delivered again
        group = Group(on)
        group.wait_until_ready(deadline)
        producer = start_producer(on, text)
        producer.wait_for(lambda line: line.endswith("handed out"), deadline)  # it has made its tables
        with writes_blocked(on):
            workers = start_workers(on)
            say(f"   The lock is held by {group.holder(workers, deadline).name}, and others wait for it.")
            address = group.kill_leader(deadline)
            group.restart(address, deadline)
            dead = group.holder(workers, deadline)
            dead.kill()
        say(f"   Killed {dead.name} (process {dead.pid}) with SIGKILL while it held the lock and an unfinished file.")
        workers.remove(dead)
        workers.append(on.start("worker 5", str(on.folder / PROGRAM.name), "work"))
        say("   Started worker 5 in its place.")
        result = finish(on, [producer, *workers])
        group.wait_until_ready(deadline)
        group.check()
        return result


def reached(job: int) -> Callable[[str], bool]:
    """Return a predicate for a counting worker's line that shows this job or a later one, or the final count."""

    def recognises(line: str) -> bool:
        number = line.removeprefix("job ")
        return number.isdigit() and int(number) >= job

    return recognises


def count_with_kills() -> None:
    """Count jobs on three replicas, and replace the worker several times. Fail unless the count is exact."""
    deadline = time.monotonic() + PART_S
    with stage() as on:
        Group(on).wait_until_ready(deadline)
        for number in range(1, KILLS + 1):
            worker = on.start(f"worker {number}", str(COUNTER), str(JOBS))
            worker.wait_for(reached(number * JOBS // (KILLS + 1)), deadline)
            worker.kill()
        worker = on.start("the last worker", str(COUNTER), str(JOBS))
        worker.finish(deadline)
        counted = next(int(line) for line in worker.lines if line.isdigit())
    say(f"   Killed {KILLS} workers with SIGKILL, and counted {counted} of {JOBS} jobs.")
    if counted != JOBS:
        raise Failed("the count is wrong")
    say("   Every job was counted once.")


def main() -> None:
    """Run the program three ways, and compare the results. Then count jobs."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    say("1. index_words.py as it is: five threads in one process, with the standard library's threading and queue.")
    expected = run_with_threads()
    say("2. Two imports swapped and nothing configured: five processes.")
    text = swap_imports()
    compile_packages()
    check_same(run_with_nothing_configured(text), expected)
    say("3. The same five processes on three durable replicas, while the leader and a worker are killed.")
    check_same(run_with_kills(text), expected)
    say("4. That program's writes are safe to repeat. A counter's are not, so count_jobs.py uses transactions.")
    count_with_kills()


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        say(f"FAILED: {failure}")
        sys.exit(1)
