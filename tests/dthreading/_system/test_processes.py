# SPDX-License-Identifier: Apache-2.0
"""Reading processes from /proc, and the lock files that show that one runs."""

import fcntl
import os
import shutil
import subprocess
import sys

import pytest

from dthreading._system import nonces, processes, session_processes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


@pytest.fixture
def child(tmp_path):
    """A running shell whose program name looks like further fields of /proc/PID/stat."""
    program = tmp_path / "a) Z (b"
    program.symlink_to(shutil.which("sh"))
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": {"SUM": "1+1=2"}}
    with subprocess.Popen(["sh", "-c", "echo; read line"], executable=program, **options) as process:
        process.stdout.readline()
        yield process


def test_find_reads_parent_command_line_and_environment(child):
    found = processes.find(child.pid)
    assert (found.pid, found.parent) == (child.pid, os.getpid())
    assert found.command_line[:3] == ["sh", "-c", "echo; read line"]
    assert found.environment == {"SUM": "1+1=2"}


def test_zombie_is_not_alive(child):
    name = str(processes.find(child.pid))
    assert processes.is_alive(name)
    child.kill()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert processes.find(child.pid) is None
    assert not processes.is_alive(name)
    assert processes.stack_of(child.pid) == 0


def test_is_alive_is_false_for_reused_pid_or_malformed_name():
    own = processes.find(os.getpid())
    assert not any(map(processes.is_alive, [str(own._replace(began=own.began - 1)), "", "None", "self.1"]))


def test_fresh_nonces_differ_but_name_same_process():
    one, other = session_processes.fresh_nonce(), session_processes.fresh_nonce()
    assert one != other
    assert nonces.process_in(one, processes.pid_space()) == os.getpid()
    assert nonces.program_in(one) == nonces.program_in(other) is not None


def test_contained_ignores_process_of_another_boot():
    namespace = processes.pid_space().partition(b" ")[2]
    assert session_processes.contained(nonces.make_nonce(bytes(16), b"other " + namespace, os.getpid())) == 0


def test_lock_file_holds_shared_lock_until_closed(tmp_path):
    path = tmp_path / "present"
    with os.fdopen(session_processes.lock_file(str(path))) as held, path.open() as observer:
        os.close(session_processes.lock_file(str(path)))
        with pytest.raises(BlockingIOError):
            fcntl.flock(observer, fcntl.LOCK_EX | fcntl.LOCK_NB)
        held.close()
        fcntl.flock(observer, fcntl.LOCK_EX)


def test_lock_file_removes_file_that_it_cannot_lock(tmp_path):
    with (tmp_path / "present").open("w") as observer:
        fcntl.flock(observer, fcntl.LOCK_EX)
        with pytest.raises(BlockingIOError):
            session_processes.lock_file(observer.name)
    assert not list(tmp_path.iterdir())
