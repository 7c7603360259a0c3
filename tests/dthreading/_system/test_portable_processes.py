# SPDX-License-Identifier: Apache-2.0
"""What psutil shows of processes."""

import os
import subprocess
import sys

import psutil
import pytest

from dthreading._system import processes
from dthreading._system.processes import UNKNOWN_START, parent_of, start_time
from tests.call_helpers import until


def test_child_is_visible_until_it_exits_even_if_not_waited_for():
    with subprocess.Popen([sys.executable, "-S", "-c", "open(0).read()"], stdin=subprocess.PIPE) as child:
        began = start_time(child.pid)
        assert began >= start_time(os.getpid()) > UNKNOWN_START
        assert parent_of(child.pid, began) == os.getpid()
        child.stdin.close()
        until(lambda: not start_time(child.pid))


def test_start_time_does_not_move_with_the_clock(monkeypatch):
    """This fails if psutil drops the private attribute that has the steady time."""
    before = start_time(os.getpid())
    monkeypatch.setattr(psutil.Process, "create_time", lambda _: 12345.0)
    assert start_time(os.getpid()) == before


def test_process_that_cannot_be_inspected_counts_as_running(monkeypatch):
    def deny(pid):
        raise psutil.AccessDenied(pid)

    monkeypatch.setattr(psutil, "Process", deny)
    assert start_time(os.getpid()) == UNKNOWN_START


@pytest.mark.parametrize("pid", [0, -1, 2**40])
def test_impossible_pid_is_not_running(pid):
    assert start_time(pid) == 0


def test_younger_process_with_pid_of_parent_is_no_parent_on_windows(monkeypatch):
    monkeypatch.setattr(processes, "IS_POSIX", False)
    monkeypatch.setattr(processes, "_creator", lambda *_: os.getpid())
    began = start_time(os.getpid())
    assert parent_of(7, began + 1) == os.getpid()
    assert parent_of(7, began - 1) == 0
