# SPDX-License-Identifier: Apache-2.0
"""The steps that `install` and `uninstall` plan for a root folder. tests/system/deploy performs them."""

import os
import subprocess
import tomllib
from pathlib import Path

import pytest

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.address import BadOptions
from replicas.installing import command
from replicas.installing.systemd_service import CONFIG, DATA, SECRET, UNIT
from tests.command_runner import run

DATABASE_URL = "postgresql://locks@db.example.org/locks"
THREE = "127.0.0.1:7450,127.0.0.1:7451,127.0.0.1:7452"


class Root:
    """Runs the command as if by root. Its steps are recorded instead of performed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.resolve()
        self.inputs: dict[str, bytes] = {}
        """The standard input of each step, by its last argument without the root folder."""
        self.exit_code = 0

    def run(self, verb: str, *words: object) -> None:
        command.run(verb, ["--root", str(self.folder), *map(str, words)])

    def record(self, words: tuple[str, ...], stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        self.inputs[words[-1].removeprefix(str(self.folder))] = stdin
        return subprocess.CompletedProcess(words, self.exit_code, b"", b"no space")

    def write(self, path: str, text: str) -> Path:
        file = Path(f"{self.folder}{path}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    @property
    def options(self) -> dict[str, object]:
        return tomllib.loads(self.inputs[CONFIG].decode())


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Root:
    made = Root(tmp_path)
    monkeypatch.setattr(command, "run_locally", made.record)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return made


def test_first_member_gets_new_secret_and_default_paths(root: Root, capsys: pytest.CaptureFixture[str]) -> None:
    root.run("install", "--cluster", THREE)
    assert root.options == {"cluster": THREE, "secret-file": SECRET, "data-dir": DATA}
    assert len(bytes.fromhex(root.inputs[SECRET].decode())) == 32
    assert f"Give the other members a copy of {SECRET}" in capsys.readouterr().out


def test_repeated_install_leaves_options_and_secret_alone(root: Root) -> None:
    root.write(CONFIG, f'secret-file = "{SECRET}"\ndata-dir = "{DATA}"')
    root.write(SECRET, "a" * 64)
    root.run("install")
    assert root.inputs.keys() & {CONFIG, SECRET, UNIT} == {UNIT}


def test_cluster_option_replaces_stored_join_and_keeps_other_options(root: Root) -> None:
    root.write(CONFIG, 'join = "127.0.0.1:7451"\nreplace = "3"\nzone = "north"')
    root.run("install", "--cluster", THREE)
    assert root.options == {"cluster": THREE, "zone": "north", "secret-file": SECRET, "data-dir": DATA}


def test_joining_member_gets_copy_of_given_secret(root: Root) -> None:
    root.run("install", "--join", "127.0.0.1:7451", "--secret-file", root.write("/copy", "a" * 64))
    assert (root.inputs[SECRET], root.options["secret-file"]) == (b"a" * 64, SECRET)


def test_grant_in_place_of_secret_is_refused(root: Root) -> None:
    grant = root.write("/grant", f"group=1f id=2e role=client {'a' * 64}")
    with pytest.raises(BadOptions, match="holds a grant"):
        root.run("install", "--secret-file", grant)
    assert not root.inputs


@pytest.mark.parametrize(("port", "is_low"), [(1023, True), (1024, False)])
def test_low_port_of_any_listener_gets_capability(root: Root, port: int, is_low: bool) -> None:
    root.run("install", "--page", f"127.0.0.1:{port}")
    assert (b"AmbientCapabilities=CAP_NET_BIND_SERVICE" in root.inputs[UNIT]) == is_low


def test_other_user_than_root_gets_only_dry_run(
    root: Root, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(BadOptions, match="install must be run as root"):
        root.run("install")
    root.run("install", "--dry-run")
    assert "write the unit" in capsys.readouterr().out
    assert not root.inputs


def test_missing_root_folder_is_refused(root: Root) -> None:
    root.folder /= "missing"
    with pytest.raises(BadOptions, match="is not a folder"):
        root.run("install")


def test_failed_step_stops_installation(root: Root) -> None:
    root.exit_code = 1
    with pytest.raises(FatalError, match="has failed: no space") as raised:
        root.run("install")
    assert (raised.value.code, len(root.inputs)) == (ExitCode.FAILED, 1)


def test_uninstall_without_service_does_nothing(root: Root, capsys: pytest.CaptureFixture[str]) -> None:
    root.run("uninstall")
    assert (capsys.readouterr().out, root.inputs) == ("There is no service.\n", {})


def run_server(*words: object) -> subprocess.CompletedProcess[str]:
    return run(["-m", "replicas.cli", *map(str, words)], {})


def test_install_with_database_has_no_data_directory(tmp_path: Path) -> None:
    done = run_server("install", "--dry-run", "--root", tmp_path, "--database", DATABASE_URL)
    assert done.returncode == 0, done.stderr
    assert f'database = "{DATABASE_URL}"' in done.stdout
    assert "data-dir" not in done.stdout


def test_install_rejects_password_in_options(tmp_path: Path) -> None:
    """Every user may read the service's options file."""
    (tmp_path / "server.toml").write_text('database = "postgresql://me:hush@db/x"')
    done = run_server("install", "--dry-run", "--root", tmp_path, "--config", tmp_path / "server.toml")
    assert (done.returncode, done.stdout) == (2, "")
    assert "/var/lib/dthreading/.pgpass" in done.stderr
    assert "hush" not in done.stderr


def test_install_with_database_rejects_restore_option(tmp_path: Path) -> None:
    done = run_server(
        "install", "--dry-run", "--root", tmp_path, "--database", DATABASE_URL, "--restore", tmp_path / "backup"
    )
    assert (done.returncode, done.stdout) == (2, "")
    assert "--restore FILE --database URL" in done.stderr
