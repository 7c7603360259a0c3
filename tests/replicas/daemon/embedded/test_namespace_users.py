# SPDX-License-Identifier: Apache-2.0
"""Tracking which processes keep the embedded group's unnamed objects alive, as far as the kernel reports it."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from dthreading._system.modules.module_names import of_run
from dthreading._system.processes import find
from replicas.daemon.embedded.program_lifetimes import NamespaceUsers
from replicas.objects.owners import process_key
from tests.system.programs import until

FORKS = """
import os, sys
if os.fork():
    os.wait()
else:
    print(os.getpid(), flush=True)
    sys.stdin.readline()
"""


@pytest.fixture
def program() -> Iterator[subprocess.Popen[str]]:
    """A child process that forks, prints its child's pid, and waits for that child."""
    command = [sys.executable, "-c", FORKS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as started:
        yield started
        started.kill()


def said(program: subprocess.Popen[str]) -> int:
    assert program.stdout is not None
    return int(program.stdout.readline())


def test_namespace_is_kept_by_forking_parent_but_not_its_launcher(
    program: subprocess.Popen[str],
) -> None:
    programs = NamespaceUsers(grace_s=10)
    worker = said(program)
    programs.add(worker, "jobs", 0.0)
    assert programs.announce_exit(worker) == [], "its parent lives"
    assert programs.must_keep("jobs", 0.0)
    program.communicate("go\n")
    assert not programs.must_keep("jobs", 0.0), "we have started it, and live"
    assert not programs.must_keep("jobs", 0.0), "nor is it forgotten whose it was"


def test_pid_stands_for_a_known_user_only_until_its_end_is_noted() -> None:
    """The system may then give that pid to another process."""
    programs, pid = NamespaceUsers(grace_s=10), os.getpid()
    programs.add(pid, "jobs", 0.0)
    assert (programs.is_user(pid, "jobs"), programs.is_user(pid, "others")) == (True, False)
    programs.note_end(pid, 1.0)
    assert not programs.is_user(pid, "jobs")


def test_last_process_to_end_releases_namespace(program: subprocess.Popen[str]) -> None:
    programs = NamespaceUsers(grace_s=10)
    worker = said(program)
    programs.add(worker, "jobs", 0.0)
    programs.add(os.getpid(), "others", 0.0)
    assert programs.announce_exit(worker) == []
    assert programs.announce_exit(program.pid) == ["jobs"], "although it has used nothing of it itself"


def test_namespace_without_known_users_gets_grace_period() -> None:
    """This happens after the replica restarts, or when the processes are in another container."""
    programs = NamespaceUsers(grace_s=10)
    programs.add(0, "jobs", 0.0)
    assert programs.must_keep("jobs", 100.0)
    assert programs.must_keep("jobs", 109.9)
    assert not programs.must_keep("jobs", 110.0)
    programs.forget("jobs")
    assert programs.must_keep("jobs", 200.0)


def test_test_run_namespace_is_kept_by_runner_process() -> None:
    programs = NamespaceUsers(grace_s=0)
    assert programs.must_keep(of_run("/shop", str(find(os.getpid()))), 0.0)
    assert not programs.must_keep(of_run("/shop", f"{os.getpid()}.1"), 0.0), "another process had this number before"


def test_time_of_last_user_survives_a_sweep(program: subprocess.Popen[str]) -> None:
    programs = NamespaceUsers(grace_s=10)
    worker = said(program)
    for key in "jobs", "gone":
        programs.add(worker, key, 1.0)
    programs.poll(2.0)
    program.communicate("go\n")
    programs.poll(3.0)
    programs.sweep({"jobs"})
    assert (programs.last_seen_s("jobs"), programs.last_seen_s("gone")) == (2.0, None)


def test_process_is_kept_by_its_forks(program: subprocess.Popen[str]) -> None:
    programs = NamespaceUsers(grace_s=0)
    worker, key = said(program), process_key("parent")
    programs.add(program.pid, key, 0.0)
    program.kill()
    program.wait()
    assert programs.must_keep(key, 0.0)
    program.communicate("go\n")
    until(lambda: find(worker) is None)
    assert not programs.must_keep(key, 0.0)


REMOTE_WORKER = """
import os, subprocess, sys
os.environ["PYTEST_XDIST_TESTRUNUID"] = "remote"
subprocess.run([sys.executable, "-uc", "import os; print(os.getpid()); input()"])
print(0, flush=True)
sys.stdin.read()
"""


def test_remote_run_is_kept_by_the_worker_whose_child_has_used_it() -> None:
    programs = NamespaceUsers(grace_s=10)
    key = of_run("/shop", "xdist-remote")
    command = [sys.executable, "-c", REMOTE_WORKER]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        programs.add(said(worker), key, 0.0)
        print(file=worker.stdin, flush=True)
        said(worker)
        assert programs.must_keep(key, 100.0)
    assert not programs.must_keep(key, 100.0)
