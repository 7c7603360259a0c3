# SPDX-License-Identifier: Apache-2.0
"""Whole programs and commands, from their start to their exit, while the embedded group runs."""

import subprocess
import sys
from pathlib import Path
from typing import Final

from benchmarks.features.data import database
from benchmarks.features.results import finish_job, queue_with_results
from benchmarks.features.rows import Run, row
from benchmarks.features.sides import OURS, calling, scratch_file, threading

COMMAND: Final = (sys.executable, "-m", "dthreading")


def _running(*command: str) -> Run:
    return calling(lambda: subprocess.run(command, check=True, stdout=subprocess.DEVNULL))


def _querying(content: dict[str, object], query: str) -> Run:
    """Store the content in a table of `sqlite3`, and run a script that prints the result of the query."""
    database(content).close()
    script = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute(sys.argv[2]))"
    return _running(sys.executable, "-c", script, scratch_file("data.db"), query)


@row("a program that takes a private lock", "`threading`", "import {} as t\ndef f():\n with t.Lock(): pass\nf()")
@row("a program that takes a shared lock", "`threading`", "import {} as t\nlock = t.Lock()\nwith lock: pass")
def program(text: str) -> Run:
    path = scratch_file(f"with_{threading.__name__}.py")
    Path(path).write_text(text.format(threading.__name__))
    return _running(sys.executable, path)


@row("`dthreading lock`", "flock(1)")
def lock() -> Run:
    if OURS:
        return _running(*COMMAND, "lock", "--local", "job", "--", "true")
    return _running("flock", scratch_file("job"), "true")


@row("`dthreading show` of 20 entries", "a script with `sqlite3`", 20)
@row("`dthreading show` of 20 among 50,000", "a script with `sqlite3`", 50_000)
def show(size: int) -> Run:
    content: dict[str, object] = {f"key {number}": number for number in range(size)}
    if OURS:
        threading.Dict(name="table").update(content)
        return _running(*COMMAND, "show", "table")
    return _querying(content, "select * from entries limit 20")


@row("`dthreading show --id` of a finished job", "a script with `sqlite3`")
def show_job() -> Run:
    if OURS:
        finish_job(queue_with_results(), 1)
        return _running(*COMMAND, "show", "jobs", "--id", "1")
    return _querying({"1": 1}, "select * from entries where key = '1'")
