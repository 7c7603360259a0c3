# SPDX-License-Identifier: Apache-2.0
"""The embedded group beside `multiprocessing` and its Manager: what a program pays with nothing configured.

With `--slow-disk`, a second group takes its turns too, whose syncs are delayed. Both are in temporary folders, so set
TMPDIR to choose the disk.
"""

from __future__ import annotations

import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.harness.core import Options, Section, Table
from dthreading.testing import slow_disk
from tests.cluster import ROOT


class Row(NamedTuple):
    """A method of `manager_workloads.Workloads`, and its targets."""

    workload: str
    title: str
    at_least: float | None
    """Its rate, relative to the Manager's."""
    slow_at_least: float | None = None
    """Its rate on the slow disk, relative to that on the quick one."""
    needs_manager: bool = False


ROWS: Final = (
    Row("flag", "`is_set()` of an unchanged event", 20),
    Row("flag_beside_writes", "the same while another object is written", 20, needs_manager=True),
    Row("read", "reads of an unchanged `Dict`", 4, needs_manager=True),
    Row("loop_over_keys", "lookups in a loop over the keys of a changed `Dict`", None, needs_manager=True),
    Row("lock", "pairs of a lock, four processes", 0.42, 0.9),
    Row("queue", "single queue items", 0.30, 0.9),
    Row("write", "writes", 0.25, 0.9, needs_manager=True),
    Row("counter", "a counter under a lock, four processes", 0.32, 0.9),
    Row("permanent_write", "writes to a named `Dict`, each synced", None, needs_manager=True),
)

MAKE_FOLDER: Final = (
    "from dthreading._client.discovery import embedded;"
    " embedded.ensure_private_folder(embedded.directory()); print(embedded.directory())"
)


def run(options: Options) -> Section:
    turns, seconds = options.pick(5, 1), options.span_s(0.4, 0.2)
    section = Section(
        "One machine", notes=[f"Operations a second: medians of {turns} alternating turns of {seconds} s."]
    )
    table = Table(["", "dthreading", "`Manager`", "ratio", "`multiprocessing`"], [])
    section.tables.append(table)
    with contextlib.ExitStack() as stack:
        measure = stack.enter_context(_program(seconds, sync_ms=0))
        sides = {source: partial(measure, source) for source in ("dthreading", "Manager", "multiprocessing")}
        if options.slow_disk_ms:
            sides["slow"] = partial(stack.enter_context(_program(seconds, options.slow_disk_ms)), "dthreading")
            table.heads.append(f"dthreading, syncs {options.slow_disk_ms:g} ms slower")
        for row in ROWS:
            rates = _median_rates(row, sides, turns)
            ours, theirs = rates["dthreading"], rates["Manager"]
            cells = [row.title, ours, theirs, ours / theirs, rates.get("multiprocessing", "")]
            _add_goal(section, row.title, ours, "Manager", theirs, row.at_least)
            if "slow" in rates:
                cells.append(rates["slow"])
                _add_goal(section, f"{row.title}, slow disk", rates["slow"], "quick disk", ours, row.slow_at_least)
            table.rows.append(cells)
    return section


def _median_rates(row: Row, sides: dict[str, Callable[[str], float]], turns: int) -> dict[str, float]:
    order = [side for side in sides if not (row.needs_manager and side == "multiprocessing")]
    rates: dict[str, list[float]] = {side: [] for side in order}
    for _ in range(turns):
        for side in order:
            rates[side].append(sides[side](row.workload))
        order.reverse()
    return {side: statistics.median(found) for side, found in rates.items()}


def _add_goal(section: Section, what: str, rate: float, base: str, base_rate: float, at_least: float | None) -> None:
    if at_least is not None:
        floor = f"{base} {base_rate:.0f}/s"
        section.goal(what, rate / base_rate, "x", measured=f"{rate:.0f}/s", floor=floor, at_least=at_least)


@contextlib.contextmanager
def _program(seconds: float, sync_ms: float) -> Iterator[Callable[[str, str], float]]:
    """Run the workloads' program with a group of its own. Yield a function that measures one source and workload."""
    command, pipe = [sys.executable, "-m", "benchmarks.harness.manager_workloads"], subprocess.PIPE
    with (
        _embedded_group(sync_ms) as environment,
        subprocess.Popen(command, cwd=ROOT, env=environment, stdin=pipe, stdout=pipe, text=True) as program,
    ):

        def measure(source: str, workload: str) -> float:
            print(workload, source, seconds, file=program.stdin, flush=True)
            assert program.stdout is not None
            rate = program.stdout.readline()
            assert rate, "the program has failed"
            return float(rate)

        yield measure


@contextlib.contextmanager
def _embedded_group(sync_ms: float) -> Iterator[dict[str, str]]:
    """Run an embedded replica, and yield the environment in which programs find it."""
    with tempfile.TemporaryDirectory() as home:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
        environment |= {"XDG_STATE_HOME": home, "XDG_CONFIG_HOME": home}
        folder = subprocess.check_output(
            [sys.executable, "-c", MAKE_FOLDER], cwd=ROOT, env=environment, text=True
        ).strip()
        server = "replicas.cli"
        if sync_ms:
            server = slow_disk.__name__
            slow_disk.set_delay(Path(folder), sync_ms / 1000)
        command = [sys.executable, "-m", server, "--embedded", folder, "--idle-exit", "600", "--log-level", "warning"]
        # In a session of its own, as when a client starts it: Linux shares the CPU between sessions first.
        with subprocess.Popen(
            command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, start_new_session=True
        ) as replica:
            try:
                assert replica.stdout is not None
                assert replica.stdout.readline(), "the replica has failed"
                yield environment
            finally:
                replica.terminate()
