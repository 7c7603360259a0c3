# SPDX-License-Identifier: Apache-2.0
"""The embedded group's directory and socket: their location and their permissions."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.discovery.discovery import Finder
from dthreading._client.settings import config
from dthreading.commands import cli
from dthreading.errors import GroupUnreachable
from tests.dthreading._client.discovery.embedded_programs import PROGRAM, ROOT, replicas_in


def test_address_depends_only_on_state_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Processes with different XDG_RUNTIME_DIR, such as a desktop program and a cron job, must find the same group."""
    monkeypatch.setenv("XDG_STATE_HOME", "/home/ada/.state")
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/run/user/1000")
    before = embedded.server_name()
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    assert embedded.server_name() == before
    assert Path(embedded.directory()).parent == Path("/home/ada/.state/dthreading")
    assert before.startswith("unix:/home/ada/.state/dthreading/")


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give a process a /tmp of its own")
def test_long_socket_path_works_with_private_tmp(home: Path) -> None:
    """A service with `PrivateTmp=` shares only the home folder with its user's other programs. So the socket is there
    however long its path is, and not below /tmp.
    """
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:
        state = Path(place) / ("long" * 15) / ("longer" * 40)
        private = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /tmp && exec "$@"', "sh"]
        if subprocess.run([*private, "ls", sys.executable, ROOT], check=False, capture_output=True).returncode:
            pytest.skip("no mounts are allowed here, or what is tested lies below /tmp itself")
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(state)}
        words = [sys.executable, "-c", PROGRAM + "sys.stdin.read()"]  # keeps the program and its group running
        with subprocess.Popen(
            words, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as first:
            try:
                assert first.stdout is not None
                cluster = first.stdout.readline().split()[1]
                service = subprocess.run(
                    [*private, *words],
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    capture_output=True,
                    text=True,
                    timeout=60,
                    check=False,
                )
                assert service.returncode == 0, service.stderr
                assert service.stdout.split()[1] == cluster
            finally:
                first.kill()
                for pid in replicas_in(state):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)


def test_private_folder_creates_parents_with_mode_700(tmp_path: Path) -> None:
    """A user who can write to a parent could replace the folder."""
    former = os.umask(0)
    try:
        embedded.ensure_private_folder(f"{tmp_path}/.local/state/dthreading/machine")
    finally:
        os.umask(former)
    assert [path.stat().st_mode & 0o777 for path in sorted(tmp_path.rglob("*"))] == [0o700] * 4


@pytest.mark.parametrize(("text", "taken"), [("3d1219c7c4c5404aaa1f6d2a48adfda4", True), ("uninitialized", False)])
def test_placeholder_machine_id_is_ignored(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, text: str, taken: bool
) -> None:
    """systemd writes "uninitialized" in an image that was never booted, and all its copies would share that id."""
    (tmp_path / "machine-id").write_text(f"{text}\n")
    monkeypatch.setattr(embedded, "MACHINE_ID_FILES", [f"{tmp_path}/machine-id"])
    assert embedded.directory().endswith(f"/{text}") is taken


def test_missing_home_directory_gives_helpful_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Containers may run under a user id that has no passwd entry."""
    for name in ("DTHREADING_SERVERS", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 54321)
    with pytest.raises(GroupUnreachable, match="XDG_STATE_HOME"):
        embedded.directory()
    assert cli.main(["status"]) == 1
    assert capsys.readouterr().err.startswith("dthreading: the embedded group needs a place")


def test_private_folder_rejects_open_permissions(tmp_path: Path) -> None:
    embedded.ensure_private_folder(f"{tmp_path}/mine")
    (tmp_path / "mine").chmod(0o755)
    with pytest.raises(GroupUnreachable, match="chmod 700"):
        embedded.ensure_private_folder(f"{tmp_path}/mine")
    (tmp_path / "mine").chmod(0o700)
    (tmp_path / "link").symlink_to(tmp_path / "mine")
    with pytest.raises(GroupUnreachable, match="is not a folder of this user"):
        embedded.ensure_private_folder(f"{tmp_path}/link")
    (tmp_path / "file").touch()
    with pytest.raises(GroupUnreachable, match="cannot be made"):
        embedded.ensure_private_folder(f"{tmp_path}/file/below")


def test_folder_permissions_are_checked_before_each_dial(home: Path) -> None:
    """Another user's socket there could pose as the group and hand out pickled items. The check cannot be left to the
    start of the group, which is skipped when a listener answers.
    """
    data = Path(embedded.directory())
    data.mkdir(parents=True)
    settings = config.current()
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(data / "socket"))
        listening.listen()
        listening.setblocking(False)
        data.chmod(0o777)
        with pytest.raises(GroupUnreachable, match="others may enter"):
            Finder(settings, lambda: 0.0, lambda: None).next(0.0)
        with pytest.raises(GroupUnreachable, match="others may enter"):
            ask_any(settings, "locks", ("",))
        with pytest.raises(BlockingIOError):
            listening.accept()
        data.chmod(0o700)
        found = Finder(settings, lambda: 0.0, lambda: None).next(0.0)
    assert found is not None
    assert found[0].address == str(data / "socket")


@pytest.mark.parametrize(("machine_id", "warnings"), [("", 1), ("3d1219c7c4c5404aaa1f6d2a48adfda4", 0)])
def test_new_folder_beside_another_hosts_warns_once_if_named_after_host(
    monkeypatch: pytest.MonkeyPatch, home: Path, caplog: pytest.LogCaptureFixture, machine_id: str, warnings: int
) -> None:
    def start_on(host: str) -> str:
        monkeypatch.setattr(socket, "gethostname", lambda: host)
        folder = embedded._find_directory()
        embedded.ensure_private_folder(folder)
        return folder

    monkeypatch.setattr(embedded, "MACHINE_ID_FILES", [f"{home}/machine-id"])
    (home / "dthreading" / "server").mkdir(parents=True)
    first = start_on("first")
    assert not caplog.messages
    (home / "machine-id").write_text(machine_id)
    start_on("second")
    start_on("second")
    assert len(caplog.messages) == warnings
    for message in caplog.messages:
        assert all(part in message for part in (first, "hostname:", "DTHREADING_SERVERS"))


@pytest.mark.parametrize(("is_chosen", "expected"), [(False, [False, True, False]), (True, [False, False, False])])
def test_node_that_makes_its_group_in_a_shared_home_is_warned_unless_it_has_chosen_that(
    monkeypatch: pytest.MonkeyPatch,
    home: Path,
    capfd: pytest.CaptureFixture[str],
    is_chosen: bool,
    expected: list[bool],
) -> None:
    def is_warned_on(node: str) -> bool:
        (home / "machine-id").write_text(node * 32)
        embedded.ensure_private_folder(embedded._find_directory())
        return "shares no lock or queue with the other machines" in capfd.readouterr().err

    monkeypatch.setattr(embedded, "MACHINE_ID_FILES", [f"{home}/machine-id"])
    monkeypatch.setattr(config, "_bound", config.Settings(servers=(), allows_embedded=is_chosen or None))
    assert list(map(is_warned_on, "abb")) == expected
