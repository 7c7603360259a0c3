# SPDX-License-Identifier: Apache-2.0
"""File ownership and access when root and other users share a home directory.

`sudo` may keep HOME, a server may drop root in its workers, and root may maintain a service's directory. None of
these may lock users out of their own files.
"""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.files import chown_to_folder_owner, make_folders
from replicas.storage import Storage
from replicas.storage.disk import Directory

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_S = 60
ADA = 54321

LOADED = """
import concurrent.futures.thread, encodings.ascii, encodings.idna, encodings.utf_8_sig
import os, shutil, signal, subprocess, sys
import dthreading, dthreading.queue
dthreading.Lock
"""
"""Preloads lazily imported modules, which may be readable only by root when root's interpreter runs the tests."""

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="only root works in other people's places")


@pytest.fixture
def home() -> Iterator[Path]:
    """Ada's home. It is outside pytest's folders, which only root may enter."""
    with tempfile.TemporaryDirectory() as base:
        Path(base).chmod(0o755)
        path = Path(base) / "ada"
        path.mkdir(mode=0o700)
        os.chown(path, ADA, ADA)
        yield path


def run(program: str, home: Path, *arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
    """Run a program as root with that HOME, as `sudo -E` does."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("DTHREADING_", "XDG_"))}
    return subprocess.run(
        [sys.executable, "-c", LOADED + program, *arguments],
        env={**kept, "PYTHONPATH": str(ROOT), "HOME": str(home), **more},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def owners(home: Path) -> set[int]:
    return {path.lstat().st_uid for path in home.rglob("*")}


def test_files_root_creates_in_home_belong_to_home_owner(home: Path) -> None:
    """This covers the data, the secret and all parent folders, so that the user can run the same program afterwards."""
    program = """
from replicas import cli
from replicas.daemon.process import distribution
from replicas import lifecycle
from replicas.daemon import readiness
from replicas.daemon.settings import options
distribution.version(), distribution.foreign_package()
if len(sys.argv) > 1: os.setgid(int(sys.argv[1])); os.setuid(int(sys.argv[1]))
ready = readiness.say
readiness.say = lambda *words: (ready(*words), signal.raise_signal(signal.SIGTERM))
sys.exit(cli.main(["--listen", "127.0.0.1:0"]))
"""
    result = run(program, home)
    assert result.returncode == 0, result.stderr
    assert (home / ".config" / "dthreading" / "secret").exists()
    assert (home / ".local" / "state" / "dthreading" / "server" / "lock").exists()
    assert owners(home) == {ADA}
    again = run(program, home, str(ADA))
    assert again.returncode == 0, again.stderr


def test_embedded_group_of_root_is_in_roots_home(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Root unpickles the contents of its group, so the user must not own it. The user's own location stays free."""
    where = "from dthreading._client.discovery import embedded; print(embedded.directory())"
    for state in ({}, {"XDG_STATE_HOME": str(home / ".state")}):
        place = run(where, home, **state)
        assert place.stdout.startswith(f"{Path('~root').expanduser()}/.local/state/dthreading/"), place.stderr
    as_ada = run(f"{where.partition(';')[0]}; os.setuid({ADA}); {where}", home)
    mine = Path(as_ada.stdout.strip())
    assert mine.is_relative_to(home)
    make_folders(mine.parent)
    mine.mkdir()
    assert run(where, home).stdout == as_ada.stdout, "a group of root's that version 0.1.0 left there must stay in use"


@pytest.mark.parametrize("name", ["HOME", "XDG_STATE_HOME"])
def test_worker_that_dropped_root_gets_clear_error(home: Path, name: str) -> None:
    """Web server workers do this after a fork. The error must not sound like a broken disk."""
    os.chown(home, 0, 0)
    program = f"""
import dthreading
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os.setgid({ADA}); os.setuid({ADA})
try:
    dthreading.Lock(name="x").acquire()
except dthreading.GroupUnreachable as error:
    print(error, flush=True)
os._exit(0)
"""
    result = run(program, home, **{name: str(home)})
    assert f"runs as user {ADA}, and its {name}, {home}, belongs to root: " in result.stdout, result.stderr
    assert "gives up root" in result.stdout
    assert "client.toml, if there is one: this user cannot enter its folder" in result.stderr


def test_directory_created_by_root_is_usable_by_service_user(home: Path) -> None:
    """Root runs `dthreading-server --recover-unsafe`, and the service's user then serves the result."""
    storage = Storage.open(Directory(home / "new" / "data"))
    storage.format(bytes(16))
    storage.close()
    assert owners(home) == {ADA}


def test_hard_linked_root_file_is_not_chowned(home: Path) -> None:
    precious = home.parent / "precious"
    precious.touch()
    (home / "lock").hardlink_to(precious)
    with (home / "lock").open("w") as file:
        chown_to_folder_owner(file.fileno(), home)
    assert precious.stat().st_uid == 0


@contextlib.contextmanager
def handed(home: Path, *options: str) -> Iterator[str]:
    """Run root's replica on a socket that anyone may open, as systemd creates them, and yield its address."""
    path = home.parent / "open.sock"
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(path))
        path.chmod(0o666)
        listening.listen()
        with subprocess.Popen(
            [sys.executable, "-m", "replicas.cli", "--memory", "--listen-fd", str(listening.fileno()), *options],
            env={**os.environ, "PYTHONPATH": str(ROOT), "HOME": "/dev/null"},
            stdout=subprocess.PIPE,
            pass_fds=[listening.fileno()],
            text=True,
        ) as process:
            try:
                assert process.stdout is not None
                assert "ready" in process.stdout.readline()
                yield f"unix:{path}"
            finally:
                process.kill()


LOCK = """
import dthreading
from dthreading.commands import cli
if len(sys.argv) > 1: os.setgid(int(sys.argv[1])); os.setuid(int(sys.argv[1]))
try:
    with dthreading.Lock(name="x"): print("got it")
except dthreading.NotAuthenticated as error:
    print(error)
cli.main(["status"])
"""


def test_other_users_authenticate_with_secret_on_unix_socket(home: Path) -> None:
    """The owner needs no secret. Other users authenticate as on TCP, with commands as well as programs."""
    right, wrong = home / "right", home / "wrong"
    for path, text in ((right, "5e" * 32), (wrong, "0f" * 32)):
        path.write_text(text)
        path.chmod(0o600)
        os.chown(path, ADA, ADA)
    with handed(home, "--secret-file", str(right)) as address:

        def said(*user: str, secret: Path) -> str:
            result = run(LOCK, home, *user, DTHREADING_SERVERS=address, DTHREADING_SECRET_FILE=str(secret))
            return result.stdout + result.stderr

        assert "got it" in (own := said(secret=home / "none"))
        assert "leader" in own
        assert "got it" in (theirs := said(str(ADA), secret=right))
        assert "leader" in theirs
        for secret in (wrong, home / "none"):
            refused = said(str(ADA), secret=secret)
            assert "could not prove that it knows this client's secret" in refused
            assert "got it" not in refused
            assert "leader" not in refused


def test_unix_socket_without_secret_admits_only_owner(home: Path) -> None:
    """A service may have no home in which to keep a secret, and has so far served only its own user."""
    with handed(home) as address:
        assert "got it" in run(LOCK, home, DTHREADING_SERVERS=address).stdout
        assert (
            "accepts only clients that run as its own user"
            in run(LOCK, home, str(ADA), DTHREADING_SERVERS=address).stdout
        )
        with socket.socket(socket.AF_UNIX) as client:  # asks for encryption, which needs a secret
            client.connect(address.removeprefix("unix:"))
            client.sendall(b"\x16" * 100)
            assert client.recv(100) == b""
        assert "got it" in run(LOCK, home, DTHREADING_SERVERS=address).stdout
