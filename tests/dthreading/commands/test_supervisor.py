# SPDX-License-Identifier: Apache-2.0
"""Running and stopping the child of `dthreading lock`. Signals and terminals are tested in test_lock.py."""

import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from dthreading._system import processes
from dthreading.commands.supervisor import Supervisor
from tests.cluster import ROOT

# A supervisor forks and replaces signal handlers, so it gets a process of its own.
PROGRAM = """
import ast, os, select, sys
from dthreading.commands.supervisor import Supervisor
with Supervisor(ast.literal_eval(sys.argv[1])) as supervisor:
    print(supervisor.run(["sh", "-c", sys.argv[2]], os.environ, lambda: not select.select([0], [], [], 0)[0]))
"""


def supervised(script, grace_s):
    """Runs a shell script, which may continue until the supervisor's input is closed."""
    words = [sys.executable, "-c", PROGRAM, repr(grace_s), script]
    return subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize(("script", "status"), [("exit 3", 3), ("kill -KILL $$", 128 + signal.SIGKILL)])
def test_status_is_that_of_a_shell(script, status):
    with supervised(script, 0) as process:
        assert int(process.stdout.read()) == status


def test_command_that_ignores_sigterm_is_killed_with_its_children():
    with supervised("trap '' TERM; sleep 3600 & echo; wait", 0) as process:
        process.stdout.readline()
        process.stdin.close()
        assert int(process.stdout.read()) == 128 + signal.SIGKILL  # the output ends only when `sleep` has, too


def test_watchdog_stops_command_if_supervisor_is_killed():
    with supervised("echo; exec sleep 3600", 3600) as process:
        process.stdout.readline()
        process.kill()
        assert process.stdout.read() == ""


def test_shell_is_signalled_before_its_children(monkeypatch):
    """It would otherwise see its child end, and run its next command without the lock."""
    parents = {os.getpid(): 0, 10**8 + 1: 10**8 + 2, 10**8 + 2: 10**8 + 3, 10**8 + 3: os.getpid()}
    sent = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", lambda _: list(map(str, parents)))
        patch.setattr(os, "kill", lambda pid, number: sent.append((number, pid - 10**8)))
        patch.setattr(processes, "find", lambda pid: SimpleNamespace(pid=pid, parent=parents[pid]))
        Supervisor(0)._stop(10**8 + 3)
    assert sent == [(number, pid) for number in (signal.SIGTERM, signal.SIGCONT, signal.SIGKILL) for pid in (3, 2, 1)]
