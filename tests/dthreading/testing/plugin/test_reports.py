# SPDX-License-Identifier: Apache-2.0
"""What the plugin adds to pytest's report, and that a run in which no test ran fails."""

import pytest

import dthreading.errors
from dthreading.testing.plugin import reports
from tests.cluster import ROOT
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


@pytest.mark.parametrize("fault", ["partition-leader", "replace-member"])
def test_run_fails_when_requested_faults_are_unavailable(pytester: pytest.Pytester, fault: str) -> None:
    """It fails even if an available fault would have been drawn first."""
    text = f"@pytest.mark.nemesis('pause', {fault!r})\ndef test_it(): pass"
    assert "no test has run" in run(pytester, text, "--dthreading=1", status=1, skipped=1)


SLOW_TO_SPEAK = """
from dthreading.testing.machines import real_hosts
say = real_hosts._send
real_hosts._send = lambda process, line: (process.wait(), say(process, line))
"""


def test_run_fails_when_ssh_host_is_unreachable(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """`ssh` exits before anything is written to it, as it does for a host with a port."""
    pytester.makeconftest(SLOW_TO_SPEAK)
    pytester.makefile("", ssh="#!/bin/sh\nexit 255").chmod(0o755)
    monkeypatch.setenv("PATH", str(pytester.path), prepend=":")
    pytester.makefile(".toml", hosts='[a]\nssh = "a.invalid:2222"\naddress = "127.0.0.1"')
    said = run(pytester, "def test_it(): pass", "--dthreading=1", "--machines=hosts.toml", status=1, skipped=1)
    assert "1 skipped, since a cannot be used" in said
    assert 'as "-p 2222 me@one"' in said


def test_unavailable_machines_skip_tests_and_fail_run(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(pytester.path))  # has no nsenter
    said = run(pytester, "def test_it():\n    raise RuntimeError", "--machines=2", status=1, skipped=1)
    assert "dthreading: 1 skipped, since machines in namespaces need " in said


def test_actions_line_keeps_latest_actions_and_counts_earlier_ones() -> None:
    assert reports.actions_line(["kill r1", "start r1"]) == "kill r1, start r1"
    line = reports.actions_line([str(number) for number in range(reports.ACTIONS_MAX + 2)])
    assert line.startswith("(2 more), 2, 3, ")


def test_log_tail_drops_routine_lines_before_it_cuts() -> None:
    lines = [f"12:00 WARNING replica 1: event {number}" for number in range(reports.LOG_LINES_MAX + 1)]
    routine = ["12:00 INFO replica 1: linked to replica 2"] * 100
    assert reports.log_tail("\n".join(lines + routine)).splitlines() == lines[1:]


def test_frames_are_hidden_only_inside_block() -> None:
    with reports.our_frames_hidden():
        assert vars(dthreading.errors)["__tracebackhide__"]
    assert "__tracebackhide__" not in vars(dthreading.errors)


LEAVES_GROUP = """
from unittest import mock
from tests.system.programs import temporary_home

def test_stays():
    dthreading.Event(name="ready").set()

def test_clears_environment():
    with temporary_home() as home, mock.patch.dict(os.environ, {"HOME": str(home)}, clear=True):
        dthreading.Event(name="ready").set()

def test_names_other_server(monkeypatch):
    monkeypatch.setenv("DTHREADING_SERVERS", "unix:/nowhere")
    monkeypatch.setenv("DTHREADING_LEASE", "1")
    dthreading.Event(name="ready").set()

def test_is_back():
    dthreading.Event(name="ready").set()
"""


@pytest.mark.parametrize("workers", ["-n0", pytest.param("-n1", marks=pytest.mark.deep)])
def test_summary_names_tests_that_have_left_the_group(pytester: pytest.Pytester, workers: str) -> None:
    said = run(pytester, LEAVES_GROUP, "--dthreading=1", workers, "-Werror", f"-opythonpath={ROOT}", passed=3, failed=1)
    assert [line for line in said.splitlines() if reports.LEFT_GROUP in line] == [
        f"dthreading: test_it.py::test_clears_environment has passed, but {reports.LEFT_GROUP}the embedded group",
        f"dthreading: test_it.py::test_names_other_server has not passed, and {reports.LEFT_GROUP}unix:/nowhere",
    ]
