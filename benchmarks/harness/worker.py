# SPDX-License-Identifier: Apache-2.0
"""A subprocess that runs commands with the real client, and the benchmark's handle to it.

Commands are JSON arrays on standard input, [name, arguments...]; each gets one JSON reply on standard output.
"""

import itertools
import json
import select
import subprocess
import sys
import time
from typing import Any, Self

from tests.cluster import ROOT, Cluster


class Worker:
    """The benchmark's handle. `ask` waits for the answer; `start` and `answer` let several workers run at once."""

    command: tuple[str, ...] = ("benchmarks.harness.worker",)
    """The module to run, and its arguments."""

    def __init__(self, cluster: Cluster, **environment: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", *self.command],
            cwd=ROOT,
            env=cluster.client_environment(DTHREADING_NAMESPACE="bench", **environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

    @property
    def pid(self) -> int:
        return self.process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def start(self, what: str, *arguments: Any) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps([what, *arguments]) + "\n")

    def answer(self) -> Any:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"a client process exited with code {self.process.wait()}")
        return json.loads(line)

    @property
    def has_answered(self) -> bool:
        assert self.process.stdout is not None
        return bool(select.select([self.process.stdout], [], [], 0)[0])

    def ask(self, what: str, *arguments: Any) -> Any:
        self.start(what, *arguments)
        return self.answer()


class Client:
    """The worker process's side: each method is a command."""

    def __init__(self) -> None:
        import dthreading  # noqa: PLC0415 - the parent process must not load the client

        self._dthreading = dthreading
        self._locks: list[Any] = []

    def locks(self, *names: str) -> int:
        """Create the locks that later pairs use in rotation."""
        self._locks = [self._dthreading.Lock(name=name) for name in names]
        for lock in self._locks:
            with lock:
                pass
        return len(self._locks)

    def pairs(self, count: int) -> float:
        """Make `count` pairs, and return the seconds they took."""
        locks = self._locks
        size = len(locks)
        began = time.perf_counter()
        for number in range(count):
            lock = locks[number % size]
            lock.acquire()
            lock.release()
        return time.perf_counter() - began

    def latencies(self, count: int) -> list[float]:
        """Make `count` pairs, and return the seconds that each took."""
        lock = self._locks[0]
        now = time.perf_counter
        marks = [now()]
        for _ in range(count):
            lock.acquire()
            lock.release()
            marks.append(now())
        return [after - before for before, after in itertools.pairwise(marks)]

    def lasting(self, seconds: float) -> dict[str, float]:
        """Make pairs for `seconds`, and return their number and the longest time between two of them."""
        lock = self._locks[0]
        now = time.perf_counter
        began = last = now()
        count = 0
        longest = 0.0
        while last - began < seconds:
            lock.acquire()
            lock.release()
            then, last = last, now()
            longest = max(longest, last - then)
            count += 1
        return {"pairs": count, "seconds": last - began, "longest": longest}


def obey(client: Client) -> None:
    """Execute commands from standard input until it is closed."""
    for line in sys.stdin:
        what, *arguments = json.loads(line)
        print(json.dumps(getattr(client, what)(*arguments)), flush=True)


if __name__ == "__main__":
    obey(Client())
