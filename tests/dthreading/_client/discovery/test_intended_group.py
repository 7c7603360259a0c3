# SPDX-License-Identifier: Apache-2.0
"""The signs that a process is meant for another group than it has."""

import socket

import pytest

from dthreading._client.discovery import embedded, intended_group
from dthreading._client.settings import client_file, config, projects, runner_detection
from dthreading.errors import WrongGroup

ALONE = config.Settings(servers=())


@pytest.fixture(autouse=True)
def _no_other_machine(monkeypatch):
    monkeypatch.setattr(embedded, "sign_of_other_machine", lambda: "")


def is_refused(settings=ALONE):
    try:
        intended_group.check(settings)
    except WrongGroup:
        return True
    return False


@pytest.mark.parametrize("sign", ["secret", "other machine"])
@pytest.mark.parametrize(
    ("run", "doubtful_script", "expected"), [("", None, True), ("1.2", None, False), ("1.2", "test_mail.py", True)]
)
def test_only_a_test_run_ignores_a_secret_or_another_machine(monkeypatch, sign, run, doubtful_script, expected):
    monkeypatch.setattr(runner_detection, "current", lambda: run)
    monkeypatch.setattr(runner_detection, "doubtful_runner", lambda: doubtful_script)
    monkeypatch.setattr(client_file, "ignored_in_doubt", lambda: ("", []))
    if sign == "other machine":
        monkeypatch.setattr(embedded, "sign_of_other_machine", lambda: "another machine runs its group")
    assert is_refused(ALONE._replace(secret="/secret") if sign == "secret" else ALONE) == expected


def test_misspelt_variable_is_a_sign_in_a_test_run_too(monkeypatch):
    monkeypatch.setenv("DTHREADING_SERVER", "a:1")
    assert is_refused()


@pytest.fixture
def used(monkeypatch):
    """The servers on record for the program's project."""
    servers = []
    monkeypatch.setattr(intended_group, "of_project", lambda project, _: {projects.program(): servers}.get(project))
    return servers


@pytest.mark.parametrize("server", ["one.invalid:7450", "locks.invalid", "192.0.2.1:7450", "127.invalid:7450"])
def test_remote_server_on_record_is_a_sign_without_being_contacted(used, monkeypatch, server):
    monkeypatch.setattr(intended_group, "_listens", lambda *_: pytest.fail("it was contacted"))
    used.append(server)
    assert is_refused()
    assert not is_refused(ALONE._replace(allows_embedded=True))


def test_port_of_this_machine_is_a_sign_only_while_it_listens(used):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        used.append(f"127.0.0.1:{server.getsockname()[1]}")
        assert not is_refused()
        server.listen()
        assert is_refused()


@pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="there are no Unix sockets")
def test_unix_socket_that_was_left_behind_is_no_sign(used, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the whole path may be too long
    used.append("unix:socket")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("socket")
        server.listen()
        assert is_refused()
    assert not is_refused()


@pytest.mark.parametrize(
    ("line", "settings", "expected"),
    [
        ('servers = "a:1"', ALONE, True),
        ('servers = "a:1"', ALONE._replace(allows_embedded=True), False),
        ('servers = "a:1"', config.Settings(servers=("b:1",)), False),
        ('namespace = "shop"', config.Settings(servers=("b:1",)), True),
        ("lease = 5", ALONE, False),
    ],
)
def test_doubtful_test_is_refused_if_it_would_ignore_its_group(monkeypatch, tmp_path, line, settings, expected):
    (tmp_path / "client.toml").write_text(line)
    monkeypatch.setattr(client_file, "ignored_in_doubt", lambda: ("test_shop.py", [str(tmp_path / "client.toml")]))
    assert is_refused(settings) == expected
