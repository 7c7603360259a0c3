# SPDX-License-Identifier: Apache-2.0
"""Cleaning up a test's processes and folder. An owner that is killed is tested with a whole group, in test_group.py."""

import os
import signal
import subprocess

from dthreading.testing.groups.reaper import Reaper


def test_close_kills_all_processes_and_removes_folder():
    with Reaper() as reaper:
        (reaper.folder / "data").touch()
        shared, apart = reaper.start(["sleep", "3600"]), reaper.start_in_own_group(["sleep", "3600"])
        assert (os.getpgid(shared.pid), os.getpgid(apart.pid)) == (reaper.group, apart.pid)
    assert not reaper.folder.exists()
    assert shared.wait() == apart.wait() == -signal.SIGKILL
    reaper.close()


def test_forgotten_group_is_left_alone():
    with Reaper() as reaper, reaper.start_in_own_group(["cat"], stdin=subprocess.PIPE) as process:
        reaper.forget(process)
        reaper.close()
    assert process.returncode == 0


def test_close_does_not_wait_for_child_that_has_inherited_the_pipe():
    with Reaper() as reaper:
        child = reaper.start(["sleep", "20"], pass_fds=[reaper._helper.stdin.fileno()])  # as after a fork
    assert child.wait() == -signal.SIGKILL
