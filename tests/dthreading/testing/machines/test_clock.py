# SPDX-License-Identifier: Apache-2.0
"""The wall clock of a machine, which a test can shift."""

import re
import subprocess
import time
from pathlib import Path

import pytest

from dthreading.testing.machines import Machines, machine
from tests.dthreading.testing.machines.conftest import with_clocks


def test_clock_jump_affects_running_program(machines: Machines) -> None:
    web = with_clocks(machines, "web")
    text = "import datetime, time\nwhile input() or True: time.sleep(0.001); print(datetime.datetime.now().timestamp())"
    program = web.start("python", "-c", text)
    for jump, days in ((0, 0), (10, 10), (-30, -20)):
        web.move_clock(jump * 86400)
        program.send()
        assert round((float(program.wait_for(".")) - time.time()) / 86400) == days
    with machines.nemesis("clock"):
        pass
    assert len(re.findall("has its clock moved", machines.story())) >= 5, "there, and back"
    with pytest.raises(ValueError, match="clocks=True"):
        machines("other").move_clock(1)


@pytest.mark.parametrize("shift", [3600.9, -3600.9])
def test_timeout_lasts_as_long_under_shifted_clock(machines: Machines, shift: float) -> None:
    """Without the correction, the wait would take an hour, or no time."""
    web = with_clocks(machines, "web")
    web.move_clock(shift)
    waits = """
import multiprocessing, threading, time
for event in multiprocessing.Event(), threading.Event():
    began = time.monotonic()
    event.wait(0.2)
    assert time.monotonic() - began > 0.1
"""
    assert web.run("python", "-c", waits).returncode == 0


def test_compiler_is_given_a_source_that_exists(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A missing source looks like a broken compiler, for which the other tests of this file are only skipped."""
    sources = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[str]:
        sources.extend(word for word in command if word.endswith(".c"))
        return subprocess.CompletedProcess(command, 0)

    monkeypatch.setattr(subprocess, "run", run)
    machine._compile(tmp_path / "clock.so")
    (source,) = sources
    assert Path(source).is_file()
