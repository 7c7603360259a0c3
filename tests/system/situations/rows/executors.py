# SPDX-License-Identifier: Apache-2.0
"""The rows of the executor. Each use starts a process, so one use has all the methods."""

from dthreading.futures import Executor
from tests.system.situations.in_flight import Place
from tests.system.situations.table import Row, Use


def make(cls, name, *arguments):
    return cls(*arguments, name=name)


def is_shut_down(pool):
    return pool._is_shut_down


def run_calls(pool):
    with pool:
        results = list(pool.map(abs, [-1, -2, -3], buffersize=2))
        future = pool.submit(pow, 2, 8)
        pool.shutdown(wait=False)
    pool.terminate_workers()
    pool.kill_workers()
    return results, future.result(0)


USES = [Use(run_calls, returns=([1, 2, 3], 256), leaves=True)]
EXEMPT = {
    **dict.fromkeys(["pickle", "fork", "spawn", "fork_server"], "an executor belongs to one process"),
    **dict.fromkeys((f"stopped_{place.name.lower()}" for place in Place), "only its own threads call the group"),
    "other_group": "it refuses the name of a Group",
    "temporary": "its name keeps no data",
    "interrupt": "each step would start a process; tests/dthreading/futures interrupts one that has started",
}
NAMED_EXEMPT = {
    **dict.fromkeys(["gevent", "eventlet"], "the workers of a name each need a real thread for their event loop"),
    "private": "it has a row of its own",
}

ROWS = [
    Row(label, Executor, is_shut_down, USES, arguments=[1], make=make, exempt=EXEMPT | exempt)
    for label, exempt in {"Executor": NAMED_EXEMPT, "local.Executor": {"shared": "it has a row of its own"}}.items()
]
