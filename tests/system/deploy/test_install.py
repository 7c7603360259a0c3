# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install` and `uninstall`, always with a root of the test's own."""

import stat
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest

from replicas.installing import systemd_service
from replicas.installing.systemd_service import InstallStep, StepFailed, perform
from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.deploy.install_helpers import can_install, service_in

THREE = "127.0.0.1:7450,127.0.0.1:7451,127.0.0.1:7452"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "root").mkdir()
    return tmp_path / "root"


def typed(root: Path, verb: str, *words: object, code: int = 0) -> str:
    done = run(["-m", "replicas.cli", verb, "--root", str(root), *map(str, words)], {})
    assert done.returncode == code, done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def files(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def options(root: Path) -> dict[str, Any]:
    return tomllib.loads((root / "etc/dthreading/server.toml").read_text())


def rights(path: Path) -> tuple[int, int, int]:
    return path.stat().st_uid, path.stat().st_gid, stat.S_IMODE(path.stat().st_mode)


def ids(root: Path) -> tuple[int, int]:
    (user,) = [line.split(":") for line in (root / "etc/passwd").read_text().splitlines() if "dthreading" in line]
    assert user[-1].endswith("nologin")
    return int(user[2]), int(user[3])


@can_install
def test_dry_run_install_and_uninstall(root: Path) -> None:
    planned = typed(root, "install", "--cluster", THREE, "--dry-run")
    assert not list(root.iterdir())
    said = typed(root, "install", "--cluster", THREE)
    assert said.startswith(planned)
    assert f"\n    dthreading use {THREE} --secret-file " in said
    uid, gid = ids(root)
    assert rights(root / "var/lib/dthreading") == (uid, gid, 0o700)
    assert rights(root / "etc/dthreading/secret") == (0, gid, 0o640)
    assert (root / "etc/dthreading/secret").read_text().strip() not in said
    assert options(root) == {"cluster": THREE, "data-dir": systemd_service.DATA, "secret-file": systemd_service.SECRET}
    enabled = root / "etc/systemd/system/multi-user.target.wants/dthreading.service"
    assert enabled.is_symlink()
    assert service_in(root)["CapabilityBoundingSet"] == service_in(root)["AmbientCapabilities"] == ""

    (root / "var/lib/dthreading/log").write_text("all that the group knows")
    with (root / "etc/dthreading/server.toml").open("a") as file:
        file.write("# somebody's remark\n")
    before = files(root)
    typed(root, "uninstall")
    assert not enabled.is_symlink()
    assert not Path(f"{root}{systemd_service.UNIT}").exists()
    typed(root, "install")
    assert files(root) == before
    for _ in range(2):
        typed(root, "uninstall", "--purge")
        assert not [
            name for name, text in files(root).items() if b"dthreading" in name.encode() + text and name[-1] != "-"
        ]


@can_install
def test_install_adds_options_and_grants_port_53_only_on_request(root: Path) -> None:
    typed(root, "install", "--domain", "locks.example.org", "--dns-listen", "127.0.0.1:5353", "--log-json")
    assert not service_in(root)["AmbientCapabilities"]
    typed(root, "install", "--dns-listen", "127.0.0.1:53", "--data-dir", "/srv/100% ours", "--zone", 'a "rack" \\ é')
    unit = service_in(root)
    assert unit["CapabilityBoundingSet"] == unit["AmbientCapabilities"] == "CAP_NET_BIND_SERVICE"
    assert "ours" in unit["ReadWritePaths"]
    assert rights(root / "srv/100% ours") == (*ids(root), 0o700)
    assert (options(root)["log-json"], options(root)["zone"]) == (True, 'a "rack" \\ é')


@can_install
def test_install_never_overwrites_existing_secret(root: Path, tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / name).write_text(name * 64)
    joining = ("install", "--join", "127.0.0.1:7451", "--secret-file")
    for _ in range(2):
        typed(root, *joining, tmp_path / "a")
    assert "holds another secret" in typed(root, *joining, tmp_path / "b", code=2)
    assert (root / "etc/dthreading/secret").read_text() == "a" * 64


@can_install
@pytest.mark.parametrize(
    ("words", "said"),
    [
        (f"--cluster {THREE} --listen 127.0.0.1:7451", "needs the group's secret"),
        ("--join 127.0.0.1:7451", "needs the group's secret"),
        ("--cluster 127.0.0.1:7450,127.0.0.1:7451", "a group is formed with 1, 3, 5 or 7"),
        ("--secret-file /dev/null", "is empty"),
        ("--secret-file /nowhere/secret", "No such file"),
        ("--data-dir /srv", "holds other files"),
        ("--data-dir /home/ada/data", "a path that the service cannot use"),
        ("--data-dir /s*", "a path that the service cannot use"),
        ("--listen unix:/run/locks", "cannot make the socket"),
        ("--check /srv", "cannot be used for a service"),
        ("--custer a", "unrecognized arguments"),
    ],
)
def test_invalid_install_is_refused_before_any_change(words: str, said: str, root: Path) -> None:
    (root / "srv/www").mkdir(parents=True)
    assert said in typed(root, "install", *words.split(), code=2)
    assert list(root.iterdir()) == [root / "srv"]


@can_install
def test_install_restores_from_backup(root: Path, tmp_path: Path) -> None:
    with Cluster(1) as cluster:
        backup = run(["-m", "dthreading.commands", "backup", str(tmp_path / "backup")], cluster.client_environment())
        assert backup.returncode == 0
    typed(root, "install", "--restore", tmp_path / "backup")
    data = root / "var/lib/dthreading"
    assert {rights(path)[:2] for path in data.iterdir()} == {ids(root)}
    assert run(["-m", "replicas.cli", "--check", str(data)], {}).returncode == 0


def test_install_steps_run_on_any_host_until_first_failure() -> None:
    """The steps are self-contained, so the host may be remote."""
    ran: list[InstallStep] = []

    def host(command: Any, stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        ran.append(InstallStep("", command, stdin))
        return subprocess.CompletedProcess(command, "daemon-reload" in command, b"no bus")

    steps = list(systemd_service.install(systemd_service.SystemdService("/opt/x", {"zone": "a"}, b"secret")))
    with pytest.raises(StepFailed, match="`systemctl daemon-reload` has failed: no bus"):
        perform(steps, host)
    assert [step[1:] for step in ran] == [step[1:] for step in steps[:-1]]
    assert steps[-1].command == ("systemctl", "restart", "dthreading")
