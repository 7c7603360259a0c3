# SPDX-License-Identifier: Apache-2.0
"""Recognizing a test run among the ancestors of a process. Real runs are in tests/system."""

import contextlib
import os
import sys
from unittest import mock

import pytest

from dthreading._client.settings import runner_process
from tests.dthreading._client.settings.process_tree import set_ancestry


@pytest.fixture
def process(monkeypatch):
    """`with process(command, parent, ..., VARIABLE=value):` plays a process that was started without variables."""

    @contextlib.contextmanager
    def play(*commands, started_with=None, **variables):
        with monkeypatch.context() as patch, mock.patch.dict(os.environ, variables, clear=True):
            set_ancestry(patch, runner_process, *commands, environment=started_with)
            patch.setattr(runner_process, "_run_name", None)
            patch.setattr(sys, "orig_argv", commands[0].split())
            yield

    return play


@pytest.mark.parametrize("runner", ["python -m unittest", "python /shop/manage.py test", "python -m doctest a.txt"])
def test_current_finds_runner_by_its_command_line(process, runner):
    with process("python -c pass", "sh -c run", runner, "bash"):
        assert runner_process.current() == runner


def test_current_finds_pytest_by_variables_set_since_its_start(process):
    with process("python -c embedded", "bash", PYTEST_VERSION="8"):
        assert runner_process.current() == "python -c embedded"


def test_current_in_xdist_worker_is_its_parent(process):
    with process("python -c worker", "python -m pytest", PYTEST_XDIST_TESTRUNUID="1"):
        assert runner_process.current() == "python -m pytest"


def test_current_finds_outermost_file_of_tests(process, tmp_path):
    commands = [f"python {tmp_path}/test_{name}.py" for name in ("helper", "main")]
    for name in ("helper", "main"):
        (tmp_path / f"test_{name}.py").write_text("def test_it(): pass")
    with process(*commands, "bash"):
        assert runner_process.current() == commands[1]


def test_program_outside_a_run_has_no_runner(process):
    with process("python /shop/manage.py runserver", "bash"):
        assert runner_process.current() == ""
        assert runner_process.environment_of_runner() is None


def test_program_with_another_home_is_outside_the_run_but_sees_its_environment(process):
    with process("python -c pass", "python -m unittest", started_with={"HOME": "/home/ada"}, HOME="/elsewhere"):
        assert runner_process.current() == ""
        assert runner_process.environment_of_runner() == {"HOME": "/home/ada"}
