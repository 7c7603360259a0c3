# SPDX-License-Identifier: Apache-2.0
"""Fixtures: a PostgreSQL instance for each test, servers that use it, and client programs."""

import ast
import contextlib
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.cluster import Cluster
from tests.replicas.daemon.conftest import logged, loop, start_daemon  # noqa: F401 - fixtures
from tests.replicas.postgres.postgres import Postgres, Servers, programs

OBEYS = """
import sys, dthreading, dthreading.queue
from dthreading.objects import named
from dthreading.objects.ready import Counter
lock, jobs = dthreading.Lock(name="lock"), dthreading.queue.Queue(name="jobs")
def put(items): return [jobs.put(item) for item in items] and None
def drain(): return [jobs.get() for _ in range(jobs.qsize())]
for line in sys.stdin:
    try:
        print(repr(eval(line)), flush=True)
    except dthreading.DThreadingError as error:
        print(repr(type(error).__name__), flush=True)
"""


class Program:
    """A process with a `lock` and a queue `jobs` that evaluates expressions. A dthreading error gives its name."""

    def __init__(self, group: Cluster, **environment: str) -> None:
        environment = {"DTHREADING_LEASE": "120", "DTHREADING_NAMESPACE": "test", **environment}
        self.process = group.keeper.start(
            [sys.executable, "-c", OBEYS],
            env=group.client_environment(**environment),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def begin(self, expression: str) -> None:
        print(expression, file=self.process.stdin, flush=True)

    def result(self) -> Any:
        return ast.literal_eval(self.process.stdout.readline())

    def __call__(self, expression: str) -> Any:
        self.begin(expression)
        return self.result()


@pytest.fixture
def postgres() -> Iterator[Postgres]:
    if programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with Postgres() as made:
        yield made


@pytest.fixture
def group(postgres: Postgres) -> Iterator[Servers]:
    """Two servers with a long election timeout, so that the leader stays on a busy machine."""
    with Servers(postgres.url, options=("--heartbeat-ms", "100", "--election-ms", "3000")) as made:
        yield made


@pytest.fixture
def short_timeouts(postgres: Postgres) -> Iterator[Servers]:
    """Two servers with a short election timeout, for tests that need a timeout to expire."""
    with Servers(postgres.url, options=("--heartbeat-ms", "100", "--election-ms", "400")) as made:
        yield made


@pytest.fixture
def program() -> Iterator[Callable[..., Program]]:
    with contextlib.ExitStack() as stack:

        def start(group: Cluster, **environment: str) -> Program:
            started = Program(group, **environment)
            stack.enter_context(started.process)
            stack.callback(started.process.kill)
            return started

        yield start
