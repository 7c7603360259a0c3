# SPDX-License-Identifier: Apache-2.0
"""The four users of `process_trees`, crossed with the processes that are hard to find or to end."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from dthreading._system import process_trees
from dthreading._system.platforms import IS_LINUX
from tests.cluster import ROOT
from tests.dthreading.commands.test_lock_signals import wait_for_scan
from tests.system.programs import until

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="other systems show less of a tree")

ENDED, SPARED, AWAITED = "ended", "spared", "awaited"


class Outcomes(NamedTuple):
    """What becomes of a process when its tree is ended by each of the users."""

    lock: str
    watchdog: str
    executor: str
    harness: str


# The users differ on purpose. No part of a command may work without its lock, so `lock` and its watchdog spare only a
# daemon. An executor spares every other session, which is how a call keeps a subprocess. To the harness a program is
# one process group, and the rest belongs to the machine. Nobody can end another user's process.
TABLE = {
    "another group": Outcomes(ENDED, ENDED, ENDED, SPARED),
    "another session": Outcomes(ENDED, ENDED, SPARED, SPARED),
    "dead main thread": Outcomes(ENDED, ENDED, ENDED, ENDED),
    "stopped": Outcomes(ENDED, ENDED, ENDED, ENDED),
    "dead parent": Outcomes(ENDED, ENDED, ENDED, ENDED),
    "dead parent, another group": Outcomes(ENDED, ENDED, ENDED, SPARED),
    "dead parent, another session": Outcomes(SPARED, SPARED, SPARED, SPARED),
    "another user": Outcomes(AWAITED, AWAITED, SPARED, SPARED),
}

# Forks a process with the traits in its first argument. Once that has them, it writes both pids into a file.
TREE = """
import ctypes, os, signal, sys, threading, time
traits, root = sys.argv[1].split(", "), os.getpid()
if os.fork():
    time.sleep(600)
os.closerange(1, 3)  # the harness would wait for the end of the output
if "dead parent" in traits:
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == parent:
        time.sleep(0.01)
if "another group" in traits:
    os.setpgrp()
if "another session" in traits:
    os.setsid()
with open(sys.argv[2], "w") as file:
    if "another user" in traits:
        os.setuid(65534)
    if "stopped" in traits:  # it ends only if the signal wakes its main thread
        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    for _ in range(4):
        threading.Thread(target=time.sleep, args=[600]).start()
    print(root, os.getpid(), file=file)
if "dead main thread" in traits:
    ctypes.CDLL(None).pthread_exit(None)
time.sleep(600)
"""

# Each program runs its arguments, ends them when a line of input comes, and then prints a line.
SUPERVISOR = """
import os, select, sys
from dthreading.commands.supervisor import Supervisor
with Supervisor(600) as supervisor:
    supervisor.run(sys.argv[1:], os.environ, lambda: not select.select([0], [], [], 0)[0])
print()
"""
EXECUTOR = """
import subprocess, sys
from dthreading.futures import Executor
with Executor(1) as pool:
    pool.submit(subprocess.call, sys.argv[1:])
    input()
    pool.kill_workers()
print()
"""
HARNESS = """
import sys
from dthreading.testing.machines import Machines
with Machines() as machines:
    program = machines("web").start(*sys.argv[1:])
    input()
    program.stop()
    print()
    sys.stdin.read()  # the end of the machines would kill what is left
"""
PROGRAMS = {"lock": SUPERVISOR, "watchdog": SUPERVISOR, "executor": EXECUTOR, "harness": HARNESS}

WITHOUT_CAP_KILL = ["setpriv", "--bounding-set=-kill"]
"""Runs a program of root that can no more signal another user's processes than an ordinary user's can."""


def states_of_threads(process: psutil.Process) -> set[str]:
    """Those of its threads that have not exited; psutil would take a dead main thread for a dead process."""
    states = set()
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for path in Path(f"/proc/{process.pid}/task").glob("*/stat"):
            states.add(path.read_text().rpartition(")")[2].split()[0])
    return states - {"Z", "X"}


def kill(process: psutil.Process) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        process.kill()


@contextlib.contextmanager
def started(user: str, traits: str, folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], list[psutil.Process]]]:
    """Yields the user's program, and the root of its tree together with the process that has the traits."""
    launcher = WITHOUT_CAP_KILL if traits == "another user" else []
    words = [*launcher, sys.executable, "-uc", PROGRAMS[user], sys.executable, "-Sc", TREE, traits, folder / "pids"]
    options = {"cwd": folder, "env": os.environ | {"PYTHONPATH": str(ROOT)}}
    with contextlib.ExitStack() as stack:
        program = stack.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options))
        until(lambda: (folder / "pids").exists() and (folder / "pids").read_text())
        tree = [psutil.Process(int(pid)) for pid in (folder / "pids").read_text().split()]
        for process in tree:
            stack.callback(kill, process)
        if traits == "dead main thread":
            until(lambda: tree[1].status() == psutil.STATUS_ZOMBIE)
        if traits == "stopped":
            until(lambda: states_of_threads(tree[1]) == {"S"})
            tree[1].suspend()
            until(lambda: states_of_threads(tree[1]) == {"T"})
        yield program, tree


@pytest.mark.parametrize("user", Outcomes._fields)
@pytest.mark.parametrize("traits", TABLE)
def test_awkward_process_fares_as_the_table_says(traits: str, user: str, tmp_path: Path) -> None:
    if os.geteuid() != 0 and (traits == "another user" or user == "harness"):
        pytest.skip("needs root")
    expected = getattr(TABLE[traits], user)
    with started(user, traits, tmp_path) as (program, (root, awkward)):
        ender = psutil.Process(program.pid)
        if user == "watchdog":
            (ender,) = [child for child in ender.children() if child.name() == "lock-watchdog"]
            wait_for_scan(ender)
            program.kill()
        else:
            os.write(program.stdin.fileno(), b"\n")
        until(lambda: not states_of_threads(root))
        if expected == AWAITED:
            pauses = ender.num_ctx_switches().voluntary
            until(lambda: ender.num_ctx_switches().voluntary > pauses + 10)  # so it has not exited
            awkward.kill()
        if user == "watchdog":
            until(lambda: not states_of_threads(ender))
        else:
            assert program.stdout.readline() == b"\n"
        if expected == SPARED:
            assert states_of_threads(awkward)
        else:
            until(lambda: not states_of_threads(awkward))


def test_thread_that_has_just_ended_does_not_hide_the_children_of_other_threads(monkeypatch):
    listdir = os.listdir
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, monkeypatch.context() as patch:
        patch.setattr(os, "listdir", lambda path: ["0", *listdir(path)])  # no thread has the id 0
        assert child.pid in process_trees.descendants(os.getpid())
