# SPDX-License-Identifier: Apache-2.0
"""Times each row with dthreading and with what it replaces, in alternating turns.

Each row has a new embedded group, and a new process for each side. Their files are in a temporary folder, so set TMPDIR
to choose the disk.
"""

import contextlib
import importlib
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from benchmarks.features import sides
from benchmarks.features.rows import ROWS, TOPICS, Row
from benchmarks.harness.core import Options, Section, Table
from benchmarks.peers.harness.turns import Figures, alternate, two_digits
from dthreading.testing import slow_disk
from tests.cluster import ROOT

MAKE_FOLDER: Final = (
    "from dthreading._client.discovery import embedded;"
    " embedded.ensure_private_folder(embedded.directory()); print(embedded.directory())"
)


def run(options: Options) -> Section:
    turns, seconds = options.pick(5, 1), options.span_s(0.1, 0.05)
    table = Table(["one operation", "beside", "that takes", "dthreading takes", "ratio"], [])
    note = f"Medians of {turns} alternating turns of {seconds} s. A ratio above 1 means that dthreading is slower."
    section = Section("Each feature beside what it replaces", notes=[note], tables=[table])
    for row in chosen_rows(options.rows):
        print(f"  {row.title}", file=sys.stderr, flush=True)
        theirs, ours = _measure(row, turns, seconds, options.slow_disk_ms)
        pairs = zip(ours["turns"], theirs["turns"], strict=True)
        ratio = statistics.median(our["seconds"] / their["seconds"] for our, their in pairs)
        their_time, our_time = duration(theirs["seconds"]), duration(ours["seconds"])
        table.rows.append([row.title, row.beside, their_time, our_time, two_digits(ratio)])
        if row.at_most:
            floor = f"{row.beside} {their_time}"
            section.goal(row.title, ratio, "x", measured=our_time, floor=floor, at_most=row.at_most)
    return section


def chosen_rows(pattern: str) -> list[Row]:
    """Return the rows in whose title the regular expression is found, in the order of the table."""
    for topic in TOPICS:
        importlib.import_module(f"benchmarks.features.{topic}")
    found = [row for title, row in ROWS.items() if re.search(pattern, title)]
    return sorted(found, key=lambda row: (TOPICS.index(row.topic), row.line))


def duration(seconds: float) -> str:
    """Return the time with two digits and a unit."""
    seconds = float(f"{seconds:.2g}")  # first, since that may change the unit
    units = ((1, "s"), (1e-3, "ms"), (1e-6, "us"))
    size, unit = next((found for found in units if seconds >= found[0]), (1e-9, "ns"))
    return f"{two_digits(seconds / size)} {unit}"


def _measure(row: Row, turns: int, seconds: float, sync_ms: float) -> tuple[Figures, Figures]:
    with (
        _embedded_group(sync_ms) as environment,
        _program(row, seconds, {**environment, sides.VARIABLE: "theirs"}) as theirs,
        _program(row, seconds, {**environment, sides.VARIABLE: "ours"}) as ours,
    ):
        measured = alternate({"theirs": theirs, "ours": ours}, turns)
    return measured["theirs"], measured["ours"]


@contextlib.contextmanager
def _program(row: Row, seconds: float, environment: Mapping[str, str]) -> Iterator[Callable[[], Figures]]:
    """Run one side of the row, and yield a function that measures a turn."""
    command, pipe = [sys.executable, "-m", "benchmarks.features.program", row.title, str(seconds)], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdin=pipe, stdout=pipe, text=True) as program:

        def answer() -> str:
            assert program.stdout is not None
            line = program.stdout.readline()
            assert line, f"{row.title}: the program has failed"
            return line

        def measure() -> Figures:
            print(file=program.stdin, flush=True)
            return {"seconds": float(answer())}

        answer()
        yield measure


@contextlib.contextmanager
def _embedded_group(sync_ms: float) -> Iterator[dict[str, str]]:
    """Run an embedded replica, and yield the environment in which programs find it."""
    with tempfile.TemporaryDirectory() as home:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
        environment |= {"XDG_STATE_HOME": home, "XDG_CONFIG_HOME": home, "DTHREADING_CONFIG": os.devnull}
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
