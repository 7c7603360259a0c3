# SPDX-License-Identifier: Apache-2.0
"""Which processes a machine's faults and the end of a test reach: its daemons, and nothing outside the machine."""

import contextlib
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from dthreading.testing.groups import reaper
from tests.pytest_runs import require_machines
from tests.system.programs import PATIENCE_S, processes_with, temporary_home, until

# It leaves its process group, and echoes until the test closes its connection.
DAEMON = """
import os, socket, sys
if os.fork():
    if "wait" in sys.argv:
        os.wait()
    sys.exit()
os.setsid()
if "wait" not in sys.argv:
    os.closerange(0, 3)
test = socket.socket(socket.AF_UNIX)
test.connect(sys.argv[1])
test.send(b"%d" % os.getpid())
while data := test.recv(1):
    test.send(data)
"""

TEST_RUN = """
import sys
from dthreading.testing.machines import Machines
with Machines() as machines:
    machines("web").run(*sys.argv[1:])
    input()
"""


class Daemon:
    def __init__(self, connection):
        connection.settimeout(PATIENCE_S)
        self.connection = connection
        self.process = psutil.Process(int(connection.recv(20)))

    def answers(self):
        with contextlib.suppress(ConnectionError):
            self.connection.send(b".")
            return self.connection.recv(1) == b"."
        return False

    def is_paused(self):
        return self.process.status() == psutil.STATUS_STOPPED


@pytest.fixture
def start_daemon():
    """`start_daemon(run)` passes the command to `run`. With "wait", the parent stays, and both keep the output open."""
    require_machines()
    with contextlib.ExitStack() as cleanup:
        path = cleanup.enter_context(tempfile.TemporaryDirectory()) + "/socket"
        listener = cleanup.enter_context(socket.create_server(path, family=socket.AF_UNIX))
        listener.settimeout(PATIENCE_S)

        def start(run, *arguments):
            run(sys.executable, "-I", "-S", "-c", DAEMON, path, *arguments)
            return Daemon(cleanup.enter_context(listener.accept()[0]))

        yield start


def run_outside(*command):
    subprocess.run(command, check=True)


def test_faults_reach_daemons_of_that_machine_only(machines, start_daemon):
    other, db = machines("other", "db")  # the switch is inside the last one
    daemon, neighbour, outsider = map(start_daemon, (db.run, other.run, run_outside))
    db.pause()
    until(daemon.is_paused)
    assert (neighbour.answers(), outsider.answers()) == (True, True)
    db.resume()
    assert daemon.answers()
    db.kill()
    assert (daemon.answers(), neighbour.answers(), outsider.answers()) == (False, True, True)
    with pytest.raises(ProcessLookupError, match="nothing runs on db"):
        db.kill()
    assert db.run("uname", "-n").stdout == "db\n"
    machines.close()
    assert (neighbour.answers(), outsider.answers()) == (False, True)
    with pytest.raises(ProcessLookupError, match="nothing runs on other"):
        other.kill()


def test_kill_reaches_child_that_has_left_its_process_group(machines, start_daemon):
    db = machines("db")
    daemon = start_daemon(db.start, "wait")
    db.kill()
    assert not daemon.answers()
    machines.check()


def test_resuming_one_program_resumes_daemons_but_no_other_program(machines, start_daemon):
    db = machines("db")
    daemon = start_daemon(db.start, "wait")
    other = psutil.Process(db.start("sleep", "3600").pid)
    db.pause()
    until(lambda: daemon.is_paused() and other.status() == psutil.STATUS_STOPPED)
    db.programs[0].resume()
    assert daemon.answers()
    assert other.status() == psutil.STATUS_STOPPED


def test_daemon_ends_when_test_run_is_killed(start_daemon):
    outsider = start_daemon(run_outside)
    runs = []

    def start_test_run(*command):
        runs.append(subprocess.Popen([sys.executable, "-c", TEST_RUN, *command], stdin=subprocess.PIPE))

    daemon = start_daemon(start_test_run)
    with runs[0] as run:
        run.kill()
    until(lambda: not daemon.answers())
    assert outsider.answers()


def test_own_namespace_is_never_selected():
    require_machines()
    with Path("/proc/self/ns/net").open("rb") as own:
        assert list(reaper.processes_in([own.fileno()])) == []


def test_kill_spares_embedded_group_and_its_workers(machines):
    require_machines()
    uses_class = "from dthreading.objects import named, ready; named('n', ready.Counter).add(); input('counted\\n')"
    with temporary_home() as home:
        web = machines("web")
        web.start("python", "-c", uses_class, env={"HOME": str(home)}).wait_for("counted")
        (replica,) = map(psutil.Process, processes_with("--embedded", str(home)))
        workers = replica.children()
        assert workers
        web.kill()
        assert not {process.status() for process in (replica, *workers)} & {"zombie", "stopped"}
