# SPDX-License-Identifier: Apache-2.0
"""Bytecodes and Python calls of the common operations in the client, the leader and a follower, and their budgets.

The counts are exact, whatever the load on the machine: see `stepped_group`.

    python -m benchmarks.cost.opcodes               # the counts beside their budgets
    python -m benchmarks.cost.opcodes pair leader   # every function that the leader runs for a lock pair
    python -m benchmarks.cost.opcodes --record      # make the counts the new budgets
"""

import argparse
import contextlib
import gc
import itertools
import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final

import dthreading
import dthreading.queue
from benchmarks.harness.bytecode_counter import ROOT, Counts, charge, counts_so_far, watch
from benchmarks.harness.core import Options, Section, Table
from benchmarks.harness.stepped_group import SteppedGroup
from dthreading._client.session.calls import ACQUIRE, RELEASE, Target
from dthreading._client.transport import runtime
from dthreading.wire.messages import Lifetime

BUDGETS: Final = Path(__file__).with_name("budgets.json")
BUDGETS_PYTHON: Final = (3, 15)
"""The version that the budgets are for. Each version compiles to other bytecodes."""
TOLERANCE: Final = 0.05

PROCESSES: Final = ("client", "leader", "follower")
WARM_UP: Final = 4
REPEATS: Final = 20
TOGETHER: Final = 8
ITEM: Final = b"x" * 100

PROGRAM: Final = """
from benchmarks.harness import manual_clock
manual_clock.install()
from benchmarks.cost import opcodes
opcodes.print_counts()
"""


def operations() -> dict[str, Callable[[], object]]:
    lock, entries = dthreading.Lock(name="lock"), dthreading.Dict(name="dict")
    items, tasks = dthreading.queue.Queue(name="items"), dthreading.queue.Queue(name="tasks")
    targets = [Target("counted", f"lock {number}", "Lock", (), Lifetime.NAMED) for number in range(TOGETHER)]

    keys = itertools.count()

    def new_lock() -> None:
        with dthreading.Lock(name=f"order {next(keys)}"):
            pass

    def task() -> None:
        tasks.put(ITEM)
        with tasks.task():
            pass

    def pairs_together() -> None:
        """As from several threads: the calls share a round, and the service thread reads their answers."""
        client = runtime.client()
        for operation, arguments, policy in (("acquire", (True, 1), ACQUIRE), ("release", (None,), RELEASE)):
            for call in [client.begin(target, operation, arguments, policy) for target in targets]:
                client.end(call)

    return {
        "pair": lambda: (lock.acquire(), lock.release()),
        "write": lambda: entries.__setitem__("key", ITEM),
        "item": lambda: (items.put(ITEM), items.get()),
        "task": task,
        "new-lock": new_lock,
        f"{TOGETHER}-pairs": pairs_together,
    }


def print_counts() -> None:
    """Runs in a process of its own, whose clock is `manual_clock`."""
    found = {}
    with contextlib.ExitStack() as stack:
        group = SteppedGroup(Path(sys.argv[1]), stack)
        gc.disable()  # finalizers would be charged to whoever runs at that moment
        each = operations()
        watch()
        for name, operation in each.items():
            for _ in range(WARM_UP):
                charge("client", operation)
            group.catch_up()
            before = {process: counts_so_far(process) for process in PROCESSES}
            for _ in range(REPEATS):
                charge("client", operation)
            group.catch_up()
            after = {process: counts_so_far(process).since(before[process]) for process in PROCESSES}
            found[name] = {process: [counts.steps, counts.calls] for process, counts in after.items()}
        print(json.dumps(found), flush=True)
        os._exit(0)  # the client's exit would wait for a group that nobody steps


def measure() -> dict[str, dict[str, Counts]]:
    """Return the counts of `REPEATS` operations, by operation and process."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("DTHREADING_", "COV"))}
    environment |= {"DTHREADING_KEEP_LOCKS": "0", "PYTHONHASHSEED": "0"}
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", PROGRAM, folder]
        output = subprocess.check_output(command, cwd=ROOT, env=environment, timeout=120)
    return {
        name: {process: Counts(Counter(steps), Counter(calls)) for process, (steps, calls) in processes.items()}
        for name, processes in json.loads(output).items()
    }


def totals(found: dict[str, dict[str, Counts]]) -> dict[str, int]:
    """Return the bytecodes of one operation, with the keys of the budgets."""
    return {
        f"{name}, {process}": round(counts.steps.total() / REPEATS)
        for name, processes in found.items()
        for process, counts in processes.items()
    }


def budgets() -> dict[str, int]:
    return json.loads(BUDGETS.read_text())


def run(_options: Options | None = None) -> Section:
    section = Section("Bytecodes per operation")
    section.notes.append(
        f"What CPython {sys.version_info.major}.{sys.version_info.minor} runs for a lock pair, a write to a Dict, a"
        f" `put` with its `get` or its `task()`, {TOGETHER} pairs at once, and a pair on a new lock, with three"
        " durable replicas."
    )
    found, recorded = measure(), budgets() if sys.version_info[:2] == BUDGETS_PYTHON else {}
    calls = [counts.calls.total() / REPEATS for processes in found.values() for counts in processes.values()]
    for (what, steps), called in zip(totals(found).items(), calls, strict=True):
        budget = recorded.get(what)
        note = f"{called:.0f} calls" + (f"; {steps / budget:.2f} of the budget" if budget else "")
        section.add(what, steps, "bytecodes", budget and round(budget * (1 + TOLERANCE)), note)
    return section


def by_function(counts: Counts) -> Table:
    """Tabulate the functions by their own bytecodes for one operation."""
    rows = [
        [name, steps / REPEATS, f"{counts.calls[name] / REPEATS:.2f}"] for name, steps in counts.steps.most_common()
    ]
    return Table(["function", "bytecodes", "calls"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("operation", nargs="?", choices=operations())
    parser.add_argument("process", nargs="?", choices=PROCESSES)
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if options.record:
        if sys.version_info[:2] != BUDGETS_PYTHON:
            parser.error(f"the budgets are for CPython {'.'.join(map(str, BUDGETS_PYTHON))}")
        BUDGETS.write_text(json.dumps(totals(measure()), indent=2) + "\n")
    elif options.operation:
        for process, counts in measure()[options.operation].items():
            if options.process in {None, process}:
                print(f"{process}:\n\n{by_function(counts).markdown()}\n")
    else:
        print(run().markdown())


if __name__ == "__main__":
    main()
