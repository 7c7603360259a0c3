# SPDX-License-Identifier: Apache-2.0
"""Inspecting a host: the state of its replica, and what keeps it from running one."""

import fcntl
import hashlib
import socket
from pathlib import Path

import pytest

from replicas.installing.remote import survey
from replicas.installing.remote.survey import Facts


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A replica's empty folder, on a host whose only programs are those that a test puts beside it."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "replica").mkdir()
    return tmp_path / "replica"


def fake_systemctl(folder: Path, properties: str) -> None:
    program = folder.with_name("systemctl")
    program.write_text(f"#!/bin/sh\nprintf '%s\\n' {properties}\n")
    program.chmod(0o755)


def facts(folder: object) -> Facts:
    return Facts(**survey.facts(str(folder), "unit.service", "identity"))


def problems(
    folder: Path, ports: tuple[tuple[str, int], ...] = (), peers: tuple[tuple[str, int], ...] = ()
) -> set[str]:
    return set(survey.problems(str(folder), list(ports), list(peers))["problems"])


@pytest.mark.parametrize("name", ["~/new", "new"])
def test_facts_of_new_host_resolve_folder_and_create_nothing(folder: Path, name: str) -> None:
    found = facts(name)
    assert (found.folder, found.files, found.bundles, found.options) == (str(folder.with_name("new")), {}, [], {})
    assert not any((found.has_data, found.has_systemd, found.is_started, found.is_running))
    assert not Path(found.folder).exists()


def test_facts_give_digest_of_secret_but_not_its_text(folder: Path) -> None:
    files = {"secret": "c0ffee", "version": "1.2\n", "server.toml": 'zone = "north"', "data/identity": ""}
    for name, text in {**files, "lib/dthreading-1f/module.py": ""}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    found = facts(folder)
    assert found.files["secret"] == hashlib.sha256(b"c0ffee").hexdigest()
    assert "'c0ffee'" not in repr(found)
    assert (found.version, found.options, found.bundles) == ("1.2", {"zone": "north"}, ["dthreading-1f"])
    assert found.has_data


def test_replica_without_systemd_runs_while_pid_file_is_locked(folder: Path) -> None:
    fake_systemctl(folder, "LoadState=loaded SubState=running")
    with (folder / "pid").open("w") as pid:
        assert not facts(folder).is_running
        fcntl.flock(pid, fcntl.LOCK_EX)
        assert (facts(folder).is_running, facts(folder).has_systemd) == (True, False)


@pytest.mark.parametrize(
    ("properties", "is_started", "is_running"),
    [
        ("LoadState=not-found SubState=dead", False, False),
        ("LoadState=loaded SubState=running", True, True),
        ("LoadState=loaded SubState=dead Job=12", True, True),
        ("LoadState=loaded SubState=dead Job=", True, False),
        ("LoadState=loaded SubState=auto-restart", True, False),
    ],
)
def test_unit_state_is_read_from_systemctl(folder: Path, properties: str, is_started: bool, is_running: bool) -> None:
    fake_systemctl(folder, properties)
    found = facts(folder)
    assert (found.has_systemd, found.is_started, found.is_running) == (True, is_started, is_running)


def test_unit_of_other_folder_is_recognized(folder: Path) -> None:
    fake_systemctl(folder, f"LoadState=loaded SubState=running ExecStart=path={folder}/bin/dthreading-server")
    assert (facts(folder).is_elsewhere, facts(folder / "other").is_elsewhere) == (False, True)


def test_foreign_files_are_problem_unless_folder_has_bundle(folder: Path) -> None:
    problem = f"{folder} holds other files: name an empty `folder`"
    (folder / "lost+found").mkdir()
    assert problem not in problems(folder)
    (folder / "notes").touch()
    assert problem in problems(folder)
    (folder / "lib/dthreading-1f").mkdir(parents=True)
    assert problem not in problems(folder)


@pytest.mark.parametrize(
    ("limit", "value", "text"),
    [("FREE_BYTES_MIN", 10**30, "MB left"), ("NOT_DURABLE", {"rw"}, "is on a file system that is not durable (rw)")],
)
def test_unsuitable_disk_is_problem(
    folder: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: object, text: str
) -> None:
    monkeypatch.setattr(survey, limit, value)
    assert any(text in problem for problem in problems(folder / "not/made/yet"))


def test_port_in_use_is_problem_but_peer_that_refuses_is_not(folder: Path, nobody: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        host, port = taken.getsockname()
        found = problems(folder, ((host, port), (host, 0)), ((host, int(nobody.rpartition(":")[2])),))
    (problem,) = [problem for problem in found if host in problem]
    assert problem.startswith(f"it cannot listen at {host}:{port} ")


@pytest.mark.parametrize(("listed", "point"), [(b"/a\\040b", "/a b"), (b"/a\\134b", "/a\\b"), (b"/a\xe9", "/a\udce9")])
def test_mount_is_found_whatever_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listed: bytes, point: str
) -> None:
    mounts = tmp_path / "mounts"
    mounts.write_bytes(b"/dev/sda1 / ext4 rw 0 0\nnone " + listed + b" tmpfs rw,noexec 0 0\n")
    monkeypatch.setattr(survey, "Path", lambda path: mounts if path == "/proc/self/mounts" else Path(path))
    assert survey._mount_type_and_options(Path(point, "replica")) == {"tmpfs", "rw", "noexec"}
    assert survey._mount_type_and_options(Path("/home")) == {"ext4", "rw"}
