# SPDX-License-Identifier: Apache-2.0
"""`dthreading config`: the sources of settings, and the namespaces of a file."""

import json
import os

import pytest

from dthreading.commands.cli import main
from tests.client_files import write


def test_config_shows_each_source(host, capsys):
    write(host.system, 'servers = "a:1"')
    os.environ["DTHREADING_LEASE"] = "5s"
    assert main(["config", "--secret-file", "/s"]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    for row in (
        ["servers", "a:1", str(host.system)],
        ["lease", "5", "DTHREADING_LEASE"],
        ["patience", "2", "default"],
        ["secret-file", "/s", "--secret-file"],
        ["Group:", "a:1"],
    ):
        assert row in rows


def test_config_shows_the_namespaces_of_a_file(host, capsys):
    write(host.home / "shop/pyproject.toml", "")
    write(host.home / "shop/tools/job.py", "")
    assert main(["config", "--json", "~/shop/tools/job.py"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert shown["embedded"]
    assert (shown["namespace"], shown["unnamed_namespace"]) == (f"{host.home}/shop", f"{host.home}/shop/tools/job.py")
    assert main(["config", "~/shop/missing.py"]) == 2


@pytest.mark.parametrize(("name", "is_test"), [("test_shop.py", True), ("testimonials.py", False)])
def test_config_guesses_whether_a_file_is_a_test_run(host, capsys, name, is_test):
    write(host.home / name, "def testimonials_of(customer): pass")
    assert main(["config", "--json", str(host.home / name)]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert shown["test_run"] == ("(test run " in shown["namespace"]) == is_test


def test_config_shows_that_there_is_no_group_while_other_commands_refuse(host, capsys):
    write(host.user, "Embedded = false")
    assert main(["config"]) == 0
    shown = capsys.readouterr().out
    assert ["embedded", "false", str(host.user)] in [line.split() for line in shown.splitlines()]
    assert "Group: none, since no servers are set" in shown
    assert main(["config", "--json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["group"], shown["embedded"]) == (None, False)
    for words in (["status"], ["lock", "report", "--", "true"], ["worker", "jobs"]):
        assert main(words) == 2
        assert "no servers are set" in capsys.readouterr().err
