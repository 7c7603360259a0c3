# SPDX-License-Identifier: Apache-2.0
"""Three durable replicas and their client in one process, which take turns, so that each run does exactly the same.

All of them are the code that ships, with its sockets, its files and the client's service thread. Only waiting differs:
where the main thread would sleep, it moves `manual_clock` and lets the others run, one at a time.
"""

import contextlib
import random
import select
import threading
import time
from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final
from unittest import mock

import dthreading
from benchmarks.harness import manual_clock
from benchmarks.harness.bytecode_counter import charge
from dthreading._client.transport import long_waits, reader, service
from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.admin_queries import AdminQueries
from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page.page_server import PageService
from replicas.daemon.process.loop import Loop
from replicas.daemon.readiness import why_unready
from replicas.daemon.server import Daemon
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets import listener
from replicas.daemon.sockets.credentials import Credentials
from replicas.paxos.consensus import Role

STEP_US: Final = 500
"""How far the clock moves in each step: about a real round trip, so that timers have their usual share."""

START_STEP_US: Final = 20_000


class SteppedReplica:
    """A daemon on a loop of its own. What it runs for its sockets and its alarm is charged to `account`."""

    def __init__(self, folder: Path, number: int, stack: contextlib.ExitStack) -> None:
        addresses = [f"unix:{folder}/{each}.socket" for each in range(3)]
        words = ["--listen", addresses[number], "--cluster", ",".join(addresses), "--data-dir", f"{folder}/{number}"]
        options = parse([*words, "--log-level", "error"], {})
        self.account: str | None = None
        self._loop = loop = stack.enter_context(contextlib.closing(Loop()))
        self.daemon = daemon = Daemon(options, stack.enter_context(open_storage(options)), Credentials(None), loop)
        stack.callback(daemon.close)
        daemon.rng = random.Random(number).random
        health = HealthCheck(daemon)
        daemon.admin = AdminQueries(daemon, health, PageService(daemon, health))
        listener.Listener(options, stack.enter_context(listener.listen(options)), daemon.clients.accept, loop)
        loop.call_soon(daemon.start)
        serve = loop.sockets.select
        loop.sockets.select = lambda timeout: charge(self.account if self.has_work() else None, serve, timeout)

    def has_work(self) -> bool:
        sockets = self._loop.sockets
        return sockets.alarm_s <= time.monotonic() or bool(select.select([sockets._all], [], [], 0)[0])  # noqa: SLF001

    def run_once(self) -> None:
        self._loop.stop()
        self._loop.run_forever()

    def is_ready(self) -> bool:
        core = self.daemon.core
        return not why_unready(core) and core.machine.limits.machine_version == MACHINE_VERSION


class SteppedGroup:
    """Starts the replicas in `folder`, and makes this process the client of their leader. `stack` stops them."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self._replicas = [SteppedReplica(folder, number, stack) for number in range(3)]
        while not all(replica.is_ready() for replica in self._replicas):
            manual_clock.advance(START_STEP_US)
            for replica in self._replicas:
                replica.run_once()
            self._run_replicas()
        self._replicas.sort(key=lambda replica: replica.daemon.core.paxos.role is not Role.LEADER)
        leader, follower, _ = self._replicas
        leader.account, follower.account = "leader", "follower"

        self._caller = threading.get_ident()
        self._asleep: SimpleQueue[Callable[[], bool]] = SimpleQueue()
        """While the service thread sleeps, this holds a function that tells whether it would wake."""
        self._resume: SimpleQueue[None] = SimpleQueue()
        for module in (reader, service):
            stack.enter_context(mock.patch.object(module, "new_poll", partial(_Poll, self)))
        sleep = long_waits.sleep

        def sleep_in_steps(call: Any, *arguments: Any) -> None:
            self.wait(lambda: not call.wake.locked())
            sleep(call, *arguments)

        stack.enter_context(mock.patch.object(long_waits, "sleep", sleep_in_steps))
        dthreading.configure(servers=str(leader.daemon.options.listen), namespace="counted")

    def wait(self, is_over: Callable[[], bool]) -> None:
        """Let the others run until the calling thread has no more reason to sleep."""
        if threading.get_ident() != self._caller:
            self._asleep.put(is_over)
            self._resume.get()
            return
        while not is_over():
            self._run_service()
            manual_clock.advance(STEP_US)
            charge(None, self._run_replicas)
            self._run_service()

    def catch_up(self) -> None:
        """Let the followers apply what they have postponed."""
        for replica in self._replicas:
            charge(replica.account, replica.daemon.core.applier.apply)

    def _run_service(self) -> None:
        while (would_wake := self._asleep.get())():
            self._resume.put(None)
        self._asleep.put(would_wake)

    def _run_replicas(self) -> None:
        while any(replica.has_work() for replica in self._replicas):
            for replica in self._replicas:
                if replica.has_work():
                    replica.run_once()


class _Poll:
    """Replaces the client's `select.poll`."""

    def __init__(self, group: SteppedGroup) -> None:
        self._group, self._poll = group, select.poll()
        self.register = self._poll.register

    def poll(self, timeout_ms: float | None) -> list[tuple[int, int]]:
        until = inf if timeout_ms is None else time.monotonic() + timeout_ms / 1000
        self._group.wait(lambda: bool(self._poll.poll(0)) or time.monotonic() >= until)
        return self._poll.poll(0)
