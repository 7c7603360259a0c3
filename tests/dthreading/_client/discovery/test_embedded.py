# SPDX-License-Identifier: Apache-2.0
"""The embedded group's directory and socket: their location and their permissions."""

import contextlib
import fcntl
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.discovery.endpoints import Finder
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
    assert capsys.readouterr().err.startswith("dthreading: the embedded group needs a folder")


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


@pytest.fixture
def folder_on(monkeypatch: pytest.MonkeyPatch, home: Path) -> Callable[..., str]:
    """Moves to a host with that name and machine id, and returns the folder of its group."""

    def move(host: str, machine_id: str = "") -> str:
        monkeypatch.setattr(socket, "gethostname", lambda: host)
        (home / "machine-id").write_text(machine_id)
        return embedded._find_directory()

    monkeypatch.setattr(embedded, "MACHINE_ID_FILES", [f"{home}/machine-id"])
    monkeypatch.setattr(embedded, "directory", embedded._find_directory)
    (home / "dthreading" / "server").mkdir(parents=True)
    return move


def test_changed_host_name_is_a_sign_until_the_data_is_moved(folder_on: Callable[..., str]) -> None:
    embedded.ensure_private_folder(first := folder_on("first"))
    assert not embedded.sign_of_other_machine()
    second = folder_on("second")
    sign = embedded.sign_of_other_machine()
    assert all(part in sign for part in (first, second, "name has changed", "hostname:"))
    embedded.ensure_private_folder(second)  # as a private object does
    assert embedded.sign_of_other_machine() == sign
    shutil.rmtree(second)
    Path(first).rename(second)
    assert not embedded.sign_of_other_machine()


def test_former_folder_without_named_data_is_no_sign(folder_on: Callable[..., str]) -> None:
    embedded.ensure_private_folder(first := folder_on("first"))
    Path(first, "no-named-data").touch()
    second = folder_on("second")
    assert not embedded.sign_of_other_machine()
    embedded.ensure_private_folder(second)
    folder_on("third")
    assert f"without the data in {second}." in embedded.sign_of_other_machine()


def test_group_that_was_chosen_after_a_change_of_the_host_name_stays_accepted(
    monkeypatch: pytest.MonkeyPatch, folder_on: Callable[..., str]
) -> None:
    embedded.ensure_private_folder(folder_on("first"))
    monkeypatch.setattr(config, "_bound", config.Settings(servers=(), allows_embedded=True))
    embedded.ensure_private_folder(folder_on("second"))
    assert not embedded.sign_of_other_machine()


def test_folder_of_another_machine_id_is_a_sign_only_while_its_replica_runs(folder_on: Callable[..., str]) -> None:
    lock = Path(folder_on("first", "a" * 32), "replica", "lock")
    lock.parent.mkdir(parents=True)
    own = folder_on("second", "b" * 32)
    with lock.open("wb") as file:
        assert not embedded.sign_of_other_machine()
        embedded.ensure_private_folder(own)
        fcntl.flock(file, fcntl.LOCK_EX)
        assert str(lock.parents[1]) in embedded.sign_of_other_machine()
