# SPDX-License-Identifier: Apache-2.0
"""Recognizing a test run among the ancestors of a process. Real runs are in tests/system."""

import contextlib
import os
import sys
from unittest import mock

import pytest

from dthreading._client.settings import client_file, runner_detection
from tests.client_files import write
from tests.dthreading._client.settings.process_tree import set_ancestry


@pytest.fixture
def process(monkeypatch):
    """`with process(command, parent, ..., VARIABLE=value):` plays a process that was started without variables."""

    @contextlib.contextmanager
    def play(*commands, started_with=None, **variables):
        with monkeypatch.context() as patch, mock.patch.dict(os.environ, variables, clear=True):
            set_ancestry(patch, runner_detection, *commands, environment=started_with)
            patch.setattr(runner_detection, "_run_name", None)
            patch.setattr(sys, "orig_argv", commands[0].split())
            yield

    return play


@pytest.mark.parametrize("runner", ["python -m unittest", "python /shop/manage.py test", "python -m doctest a.txt"])
def test_current_finds_runner_by_its_command_line(process, runner):
    with process("python -c pass", "sh -c run", runner, "bash"):
        assert runner_detection.current() == runner


def test_current_finds_pytest_by_variables_set_since_its_start(process):
    with process("python -c embedded", "bash", PYTEST_VERSION="8"):
        assert runner_detection.current() == "python -c embedded"


def test_current_in_xdist_worker_is_its_parent(process):
    with process("python -c worker", "python -m pytest", PYTEST_XDIST_TESTRUNUID="1"):
        assert runner_detection.current() == "python -m pytest"


def test_current_finds_outermost_file_of_tests(process, tmp_path):
    commands = [f"python {tmp_path}/test_{name}.py" for name in ("helper", "main")]
    for name in ("helper", "main"):
        (tmp_path / f"test_{name}.py").write_text("def test_it(): pass")
    with process(*commands, "bash"):
        assert runner_detection.current() == commands[1]


def test_program_outside_a_run_has_no_runner(process):
    with process("python /shop/manage.py runserver", "bash"):
        assert runner_detection.current() == ""
        assert runner_detection.environment_of_runner() is None


def test_program_with_another_home_is_outside_the_run_but_sees_its_environment(process):
    with process("python -c pass", "python -m unittest", started_with={"HOME": "/home/ada"}, HOME="/elsewhere"):
        assert runner_detection.current() == ""
        assert runner_detection.environment_of_runner() == {"HOME": "/home/ada"}


@pytest.mark.parametrize("ancestors", [(), ("sshd",)])
@pytest.mark.parametrize("started_with", [None, {"HOME": "/home/ada"}])
def test_remote_xdist_worker_is_named_after_its_run(process, ancestors, started_with):
    variables = {"HOME": "/home/ada", "PYTEST_XDIST_TESTRUNUID": "1"}
    with process("python -c worker", *ancestors, started_with=started_with, **variables):
        runner_detection.find(os.getpid()).environment["HOME"] = "/home/ada"
        assert runner_detection.current() == "xdist-1"


@pytest.mark.parametrize(("worker", "variables"), [("python -u -c worker", {}), ("[idle]", {"PYTEST_VERSION": "9"})])
def test_local_xdist_worker_belongs_to_script_that_calls_pytest(process, worker, variables):
    with process(worker, "python ci.py", PYTEST_XDIST_TESTRUNUID="1", **variables):
        assert runner_detection.current() == "python ci.py"


@pytest.fixture
def configured(tmp_path):
    """The variables of a user who has a client.toml."""
    write(tmp_path / "dthreading/client.toml", 'namespace = "production"')
    return {"XDG_CONFIG_HOME": str(tmp_path)}


def test_remote_xdist_worker_that_changes_its_home_ignores_client_file(process, configured):
    home = {"HOME": "/home/ada"}
    with process("python -c worker", "sshd", started_with=home, PYTEST_XDIST_TESTRUNUID="1", **configured):
        assert client_file.files() == []


@pytest.mark.parametrize(("source", "is_doubtful"), [("def test_it(): pass", True), ("unittest.main()", False)])
def test_only_doubtful_script_is_reported_with_the_client_file_that_it_ignores(
    process, configured, tmp_path, source, is_doubtful
):
    write(tmp_path / "test_shop.py", source)
    with process(f"python {tmp_path}/test_shop.py", "bash", **configured):
        assert client_file.files() == []
        assert client_file.ignored_in_doubt()[1] == [f"{tmp_path}/dthreading/client.toml"] * is_doubtful


@pytest.mark.parametrize("children", [[], ["python -c pass"]])
@pytest.mark.parametrize(
    ("name", "function", "warnings"),
    [("testorders", "testclear", 1), ("ordertests", "testclear", 1), ("orders", "testclear", 0), ("tests", "f", 0)],
)
def test_program_that_resembles_tests_warns_once_that_it_uses_client_file(
    process, configured, tmp_path, caplog, children, name, function, warnings
):
    write(tmp_path / f"{name}.py", f"def {function}(orders): pass")
    with process(*children, f"python {tmp_path}/{name}.py", "bash", **configured):
        assert client_file.files() == client_file.files() != []
    assert caplog.text.count("counts as a program") == warnings


def test_remote_xdist_worker_counts_as_its_own_runner(process):
    with process("python -c worker", "sshd", started_with={}, PYTEST_XDIST_TESTRUNUID="1"):
        assert runner_detection._environment_of_ancestor_runner() is os.environ
