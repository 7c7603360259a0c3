# SPDX-License-Identifier: Apache-2.0
"""The arguments that `dthreading up` hands over to the program that deploys a group."""

import os
import sys

import pytest


@pytest.fixture
def executed(monkeypatch):
    """The command lines that would have replaced this process."""
    lines = []
    monkeypatch.setattr(os, "execv", lambda _, words: lines.append(words))
    return lines


@pytest.mark.parametrize(
    ("typed", "passed"),
    [
        ("", ["up", "", ""]),
        ("down", ["down", "", ""]),
        ("logs", ["logs", "", ""]),
        ("logs one", ["logs", "one", ""]),
        ("replace one four", ["replace", "one", "four"]),
        ("run members list --json", ["run", "", "", "members", "list", "--json"]),
    ],
)
def test_file_verb_and_hosts_are_passed_by_position(command, executed, typed, passed):
    command("up", "hosts.toml", *typed.split())
    assert executed == [[sys.executable, "-P", "-m", "replicas.installing.remote", "hosts.toml", *passed]]


def test_replace_without_host_is_usage_error(command, executed):
    with pytest.raises(SystemExit, match="2"):
        command("up", "hosts.toml", "replace")
    assert not executed


def test_windows_is_refused(command, executed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("dthreading.commands.manage.up.sys", type("sys", (), {"platform": "win32"}))
        result = command("up", "hosts.toml")
    assert (result.code, executed) == (2, [])
    assert "WSL" in result.err
