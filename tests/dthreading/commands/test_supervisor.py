# SPDX-License-Identifier: Apache-2.0
"""Running and stopping the child of `dthreading lock`. Signals and terminals are tested in test_lock.py."""

import signal
import subprocess
import sys

import pytest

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
