# SPDX-License-Identifier: Apache-2.0
"""The situations in which more data is under way than the connection carries: many large answers, and a slow link.

Every call must return its value, and the process must keep its connection and a lock that it holds meanwhile. Each
situation is a process with a server of its own: `python -m tests.system.situations.pressure SITUATION SUBJECT...`.
"""

import asyncio
import contextlib
import functools
import json
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import dthreading
from tests.cluster import ROOT, Cluster
from tests.system.situations.processes import LONG_LEASE_S, SHORT_LEASE_S
from tests.system.situations.rows import SUBJECTS
from tests.system.situations.rows.transfers import TRANSFERS, Transfer
from tests.system.situations.table import Subject

CALLERS = 100
LARGE_BYTES = 1_000_000
"""The answers of all callers together are more than a replica buffers for one client."""
HEAD_START_S = 0.2
"""How long the callers get to make their calls. The result must be the same if that is not enough."""

LINK_BYTES_PER_S = 1_250_000
"""The rate in each direction."""
SLOW_BYTES = 2 * SHORT_LEASE_S * LINK_BYTES_PER_S
"""What is sent over the slow link at once, and then received. Each takes two leases."""
SLOW_VALUE_BYTES = 200_000
SLOWING_SCRIPT = f"""
ip link set lo up mtu 1500
tc qdisc add dev lo root handle 1: htb default 1
for class in 1:1 1:2; do
    tc class add dev lo parent 1: classid $class htb rate 1gbit quantum 1500
    tc qdisc add dev lo parent $class tbf rate {LINK_BYTES_PER_S}bps burst 32kb latency 50ms
done
exec "$@"
"""
FILTER = "tc filter add dev lo parent 1: protocol ip u32 match ip sport {port} 0xffff flowid 1:2"
"""Gives the packets from the server's port a queue of their own. All others use the first."""
SLOW_LOOPBACK = ["unshare", "--map-root-user", "--net", "sh", "-ec", SLOWING_SCRIPT, "sh"]
"""Runs a command in a network namespace of its own."""

RUN_S = 280

Failures = dict[str, list[str]]


def why_no_transfer(subject: Subject) -> str:
    if subject.is_private or subject.row.label not in TRANSFERS:
        return "its calls carry little data, or are those of a shared object in rows/transfers.py"
    return ""


@functools.cache
def why_no_slow_link() -> str:
    if not shutil.which("unshare"):
        return "a slow link needs unshare"
    tried = subprocess.run([*SLOW_LOOPBACK, *FILTER.format(port=0).split()], check=False, capture_output=True)
    return "a slow link needs network namespaces, ip and tc" if tried.returncode else ""


def many_large_answers(subjects: list[Subject]) -> Failures:
    return _in_child([], "many_large_answers", subjects)


def slow_link(subjects: list[Subject]) -> Failures:
    return _in_child(SLOW_LOOPBACK, "slow_link", subjects)


def _in_child(prefix: list[str], situation: str, subjects: list[Subject]) -> Failures:
    command = [*prefix, sys.executable, "-m", __name__, situation, *map(str, subjects)]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True, timeout=RUN_S)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


# --- in the child


def _contains(result: Any, value: bytes) -> bool:
    if isinstance(result, dict):
        result = list(result.values())
    if isinstance(result, list | tuple):
        return any(_contains(part, value) for part in result)
    return result == value


class Trial:
    """A transfer with a new object and value. Each call has a thread or task of its own."""

    def __init__(self, subject: Subject, transfer: Transfer, size: int) -> None:
        self.subject = subject
        self.transfer = transfer
        self._used = subject.make()
        self._value = os.urandom(size)

    async def send(self) -> None:
        await self._call(self.transfer.send, self._value)

    async def receive(self) -> None:
        assert _contains(await self._call(self.transfer.receive), self._value), "the answer lacks the value"

    def _call(self, function: Callable[..., Any], *arguments: bytes) -> Awaitable[Any]:
        if self.subject.row.is_async:
            return function(self._used, *arguments)
        return asyncio.to_thread(function, self._used, *arguments)


@contextlib.asynccontextmanager
async def _noting_failure(failures: Failures, trial: Trial) -> AsyncIterator[None]:
    try:
        yield
    except Exception as error:
        failures[str(trial.subject)].append(f"{trial.transfer.label}: {error!r}")


async def _receive_at_once(cluster: Cluster, trial: Trial) -> None:
    """The answers are due together: one change wakes all callers, or a paused server finds all their calls."""
    sends = range(CALLERS if trial.transfer.consumes else 1)
    if trial.transfer.waits:
        received = asyncio.gather(*[trial.receive() for _ in range(CALLERS)])
        await asyncio.sleep(HEAD_START_S)
        await asyncio.gather(*[trial.send() for _ in sends])
    else:
        await asyncio.gather(*[trial.send() for _ in sends])
        cluster.pause()
        received = asyncio.gather(*[trial.receive() for _ in range(CALLERS)])
        await asyncio.sleep(HEAD_START_S)
        cluster.resume()
    await received


async def _with_many_large_answers(cluster: Cluster, pairs: list[tuple[Subject, Transfer]], failures: Failures) -> None:
    (server,) = cluster.nodes
    for subject, transfer in pairs:
        trial = Trial(subject, transfer, LARGE_BYTES)
        logged = len(server.log())
        async with _noting_failure(failures, trial):
            receiving = asyncio.create_task(_receive_at_once(cluster, trial))
            while not receiving.done():  # a client that is dropped may try again for ever
                await asyncio.wait([receiving], timeout=1)
                assert "does not read" not in server.log()[logged:], "the server has dropped the client"
            await receiving


async def _with_slow_link(cluster: Cluster, pairs: list[tuple[Subject, Transfer]], failures: Failures) -> None:
    """All transfers share the link, and each kind has a call near the end of the line."""
    (server,) = cluster.nodes
    _, _, port = server.address.rpartition(":")
    await asyncio.to_thread(subprocess.run, FILTER.format(port=port).split(), check=True)
    repeats = SLOW_BYTES // SLOW_VALUE_BYTES // len(pairs) + 1
    trials = [Trial(subject, transfer, SLOW_VALUE_BYTES) for subject, transfer in pairs * repeats]

    async def attempt(step: Callable[[Trial], Awaitable[None]], trial: Trial) -> None:
        if not failures[str(trial.subject)]:  # a value that was not sent would be awaited for ever
            async with _noting_failure(failures, trial):
                await step(trial)

    for step in (Trial.send, Trial.receive):
        await asyncio.gather(*[attempt(step, trial) for trial in trials])


def main(situation: str, *labels: str) -> None:
    check, lease_s = {
        "many_large_answers": (_with_many_large_answers, LONG_LEASE_S),
        "slow_link": (_with_slow_link, SHORT_LEASE_S),
    }[situation]
    pairs = [(SUBJECTS[label], transfer) for label in labels for transfer in TRANSFERS[SUBJECTS[label].row.label]]
    failures: Failures = {label: [] for label in labels}
    loop = asyncio.new_event_loop()
    loop.set_default_executor(ThreadPoolExecutor(2 * CALLERS))
    with Cluster(1, memory=True) as cluster:
        os.environ.update(cluster.client_environment(DTHREADING_LEASE=str(lease_s), DTHREADING_PATIENCE=str(lease_s)))
        add_class = ["-m", "dthreading.commands", "objects", "add", "tests.system.situations.shelf:Shelf"]
        subprocess.run([sys.executable, *add_class], check=True, stdout=subprocess.DEVNULL)
        try:
            with dthreading.Lock(name="held meanwhile"):
                loop.run_until_complete(check(cluster, pairs, failures))
        except dthreading.LockLost as error:
            failures = {label: [*found, repr(error)] for label, found in failures.items()}
    print(json.dumps(failures), flush=True)
    os._exit(0)  # after a failure, threads may still wait


if __name__ == "__main__":
    main(*sys.argv[1:])
