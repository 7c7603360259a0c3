# SPDX-License-Identifier: Apache-2.0
"""DTHREADING_EXPLAIN in a program that forks."""

import re
from collections.abc import Iterator

import pytest

from tests.cluster import Cluster
from tests.command_runner import run

PROGRAM = """
import os
import dthreading as threading
import dthreading.queue as queue

class MyLock(threading.Lock):
    pass

def main():
    free = [threading.Lock() for _ in range(3)]  # forked
    held = threading.RLock()  # forked
    ready = threading.Condition()  # forked
    stop = threading.Event(private=True)  # forked
    results = queue.Queue()  # forked
    mine = MyLock()  # forked
    unused = queue.Queue()
    held.acquire()
    for number in range(2):
        if not os.fork():
            with free[0], ready, mine:
                results.put(number)
            os._exit(0)
        print(results.get(), flush=True)
        os.wait()
    with threading.Lock():
        unused.put(stop.is_set())

main()
"""


@pytest.fixture(scope="module")
def environment() -> Iterator[dict[str, str]]:
    with Cluster(1, memory=True) as cluster:
        yield cluster.client_environment(DTHREADING_NAMING="auto")


def test_fork_reports_each_line_once_for_all_children(environment: dict[str, str]) -> None:
    done = run(["-W", "error::UserWarning", "-c", PROGRAM], environment | {"DTHREADING_EXPLAIN": "1"})
    assert done.stdout == "0\n1\n"
    found = re.findall(r"^dthreading: <string>:(\d+) .*?(\w+)\. ", done.stderr, re.MULTILINE)
    marked = [(str(number), line.split()[-1]) for number, line in enumerate(PROGRAM.splitlines(), 1) if "#" in line]
    assert sorted(found) == sorted(marked)
    assert "DTHREADING_EXPLAIN" not in done.stderr  # as an unknown variable


def test_fork_reports_nothing_without_the_variable(environment: dict[str, str]) -> None:
    done = run(["-c", PROGRAM], environment)
    assert done.stdout == "0\n1\n"
    assert "in the group" not in done.stderr
