# SPDX-License-Identifier: Apache-2.0
"""The `dthreading-server` and `dthreading` commands: errors give one line and an exit code, never a traceback."""

import json
import os
import re
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import dthreading
import replicas
from tests.cluster import ROOT, Cluster
from tests.command_runner import run
from tests.raw_client import Raw

TIMEOUT_S = 60


def serve(*arguments: str, python: tuple[str, ...] = (), **environment: str) -> subprocess.CompletedProcess[str]:
    """Runs the server until it exits."""
    return run([*python, "-m", "replicas.cli", *arguments], environment)


def refused(result: subprocess.CompletedProcess[str], code: int, message: str) -> None:
    assert result.returncode == code, result.stderr
    assert result.stdout == ""
    (line,) = result.stderr.splitlines()
    assert line.startswith("dthreading-server: ") or " ERROR replica " in line
    assert message in line


def test_invalid_options_exit_with_one_line_error() -> None:
    refused(serve("--listen", "0.0.0.0:0"), 2, "--advertise")


def test_server_refuses_to_run_with_assertions_disabled(tmp_path: Path) -> None:
    """Assertions keep a bug from granting a lock twice."""
    refused(serve("--data-dir", str(tmp_path), python=("-O",)), 2, "python -O")
    refused(serve("--data-dir", str(tmp_path), PYTHONOPTIMIZE="1"), 2, "python -O")


def test_foreign_data_directory_is_refused_and_untouched(tmp_path: Path) -> None:
    (tmp_path / "thesis.tex").write_text("precious")
    result = serve("--listen", "127.0.0.1:0", "--data-dir", str(tmp_path), "--secret-file", str(tmp_path / "s"))
    refused(result, 2, "is not a dthreading directory")
    assert sorted(path.name for path in tmp_path.iterdir()) in (["lock", "thesis.tex"], ["thesis.tex"])


def test_data_dir_that_is_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    refused(serve("--data-dir", str(tmp_path / "file")), 2, "cannot be used as a data directory")


def test_port_in_use_is_refused(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        result = serve("--listen", address, "--data-dir", str(tmp_path / "d"), "--secret-file", str(tmp_path / "s"))
    refused(result, 2, f"cannot listen on {address}: another process listens there already")


@pytest.mark.deep
def test_locked_and_corrupt_data_dirs_have_distinct_exit_codes(tmp_path: Path) -> None:
    with Cluster(1, directory=tmp_path / "c") as cluster:
        (node,) = cluster.nodes
        options = ("--data-dir", str(node.data), "--secret-file", str(cluster.secret_file), "--listen", "127.0.0.1:0")
        refused(serve(*options), 4, "in use by another process")
        with cluster.client() as client:
            client.open()
            lock = client.attach("Lock", "a")
            for _ in range(5):
                client.call(lock, "acquire", True, 1)
                client.call(lock, "release", None)
        node.kill()
        segment = next(path for path in sorted(node.data.iterdir()) if path.name.startswith("log-"))
        data = bytearray(segment.read_bytes())
        data[600:700] = bytes(100)
        segment.write_bytes(data)
        refused(serve(*options), 5, "is damaged")


def test_full_disk_at_first_start_exits_with_disk_error(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "replicas.cli", "--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "data")]
    small = "import os, resource, sys; resource.setrlimit(resource.RLIMIT_FSIZE, (65536, 65536))"
    refused(run(["-c", f"{small}; os.execv(sys.argv[1], sys.argv[1:])", *command], {}), 3, "File too large")


def test_world_readable_secret_file_is_refused(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("00" * 32)
    secret.chmod(0o644)
    result = serve("--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "d"), "--secret-file", str(secret))
    refused(result, 2, "chmod 600")


def test_first_start_creates_private_secret_file(tmp_path: Path) -> None:
    """The file is in a private folder, where this user's clients look for it too."""
    with Cluster(1, directory=tmp_path / "c") as cluster:
        cluster.nodes[0].kill()
        home = tmp_path / "home"
        environment = {"XDG_CONFIG_HOME": str(home), "XDG_STATE_HOME": str(home / "state")}
        arguments = [sys.executable, "-m", "replicas.cli", "--listen", "127.0.0.1:0"]
        with subprocess.Popen(
            arguments,
            cwd=ROOT,
            env={**cluster.terms.environment, **environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        ) as process:
            assert process.stdout is not None
            line = process.stdout.readline()
            address = re.search(r"at (\S+), durable", line)
            assert address is not None, line
            secret = home / "dthreading" / "secret"
            assert stat.S_IMODE(secret.stat().st_mode) == 0o600
            assert stat.S_IMODE(secret.parent.stat().st_mode) == 0o700
            status = run(
                ["-m", "dthreading.commands", "status", "--json", "--servers", address[1]],
                {"XDG_CONFIG_HOME": str(home)},
            )
            assert json.loads(status.stdout)["replicas"][0]["sessions"] == 0
            wrong = run(["-m", "dthreading.commands", "status", "--servers", address[1], "--secret-file", "/none"], {})
            assert wrong.returncode == 1
            assert "cannot be read" in wrong.stderr
            process.send_signal(signal.SIGTERM)
            assert process.wait(TIMEOUT_S) == 0


@pytest.mark.parametrize("option", ["--listen", "--metrics", "--dns-listen"])
def test_malformed_host_name_is_refused(option: str, tmp_path: Path) -> None:
    """Python raises a different error for it than for an unknown name."""
    usual = ["--memory", "--listen", "127.0.0.1:0", "--secret-file", str(tmp_path / "secret")]
    usual += ["--domain", "locks.example.org"] if option == "--dns-listen" else []
    result = serve(*usual, option, "a..b:7450")
    assert (result.returncode, "Traceback" in result.stderr) == (2, False)
    assert "a..b:7450: a part of the name is empty or too long" in result.stderr


def test_conflicting_replicas_package_is_reported() -> None:
    """Two distributions may install the same top-level package, and pip does not warn."""
    program = (
        "import replicas, sys; replicas.__version__ = {}; from replicas import cli;"
        "from replicas.daemon.process import distribution;"
        "distribution.version = lambda: '0.1.0'; sys.exit(cli.main([]))"
    )
    for version in ("'9.9.9'", "None"):
        result = run(["-c", program.format(version)], {})
        refused(result, 2, str(ROOT / "replicas" / "__init__.py"))
        assert version.strip("'") in result.stderr


def test_version_is_consistent_across_packages_and_manifests() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert replicas.__version__ == dthreading.__version__ == project["version"]
    assert f"/dthreading:{project['version']}\n" in (ROOT / "deploy" / "statefulset.yaml").read_text()


def test_version_and_help_options() -> None:
    assert serve("--version").stdout.startswith("dthreading-server ")
    client = run(["-m", "dthreading.commands", "--version"], {})
    assert client.stdout == f"dthreading {replicas.__version__}\n"
    help_text = serve("--help").stdout
    assert "exit codes:" in help_text
    assert "--data-dir" in help_text
    assert "`uninstall` removes the service" in help_text


def test_missing_subcommand_lists_commands() -> None:
    done = run(["-m", "dthreading.commands"], {})
    assert done.returncode == 2
    assert "\n  status " in done.stderr


def test_systemd_notifications_and_json_logs(tmp_path: Path) -> None:
    """The server sends READY when it serves and STOPPING when it is told to stop. Each log line is one JSON object."""
    supervisor = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified:
        notified.bind(str(supervisor))
        notified.settimeout(TIMEOUT_S)
        cluster = Cluster(1, directory=tmp_path / "c", options=("--log-json",))
        cluster.terms.environment["NOTIFY_SOCKET"] = str(supervisor)
        with cluster:
            assert notified.recv(4096).startswith(b"READY=1")
            assert cluster.nodes[0].stop() == 0
            assert notified.recv(4096) == b"STOPPING=1"
            lines = [json.loads(line) for line in cluster.nodes[0].log_text().splitlines()]
    assert {"time", "level", "replica", "text"} <= set(lines[0])


def test_waiting_learner_keeps_notifying_systemd(tmp_path: Path, nobody: str) -> None:
    """A learner may wait long for an operator, and systemd stops a starting service after 90 seconds of silence."""
    program = (
        "import sys; from replicas import cli; from replicas.daemon import readiness; readiness.PROGRESS_S = 0;"
        "sys.exit(cli.main(sys.argv[1:]))"
    )
    (tmp_path / "secret").write_text("5e" * 32)
    (tmp_path / "secret").chmod(0o600)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified:
        notified.bind(str(tmp_path / "notify"))
        notified.settimeout(TIMEOUT_S)
        options = ["--join", nobody, "--listen", "127.0.0.1:0", "--memory", "--secret-file", str(tmp_path / "secret")]
        with subprocess.Popen(
            [sys.executable, "-c", program, *options],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT), "NOTIFY_SOCKET": str(tmp_path / "notify")},
        ) as process:
            try:
                first = notified.recv(4096).decode()
                assert first == f"EXTEND_TIMEOUT_USEC=90000000\nSTATUS=asking {nobody} to be let into the group"
                while "STATUS=cannot join through" not in (said := notified.recv(4096).decode()):
                    assert said == first
                process.send_signal(signal.SIGTERM)
                assert process.wait(TIMEOUT_S) == 0
            finally:
                process.kill()


# --- the embedded group


def embedded(directory: Path, idle_s: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "replicas.cli", "--embedded", str(directory), "--idle-exit", idle_s],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.deep
def test_embedded_daemon_is_exclusive_and_exits_when_idle(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    (tmp_path / "log").write_text("what its starter keeps beside it\n")
    with embedded(tmp_path, "3") as first:
        assert first.stdout is not None
        assert "ready" in first.stdout.readline()
        address = f"unix:{tmp_path / 'socket'}"
        assert stat.S_IMODE((tmp_path / "socket").stat().st_mode) == 0o600
        with Raw(address, None) as client:  # keeps the first daemon running, however long the second takes to start
            with embedded(tmp_path, "3") as second:
                assert second.wait(TIMEOUT_S) == 4, "the lock is the only election"
                assert second.stderr is not None
                assert "another process" in second.stderr.read()
            client.open(1000)
            client.call(client.attach("Lock", "a"), "acquire", True, 1)
        # The departed client's session holds the lock until its lease ends. Then the group is idle.
        assert first.wait(TIMEOUT_S) == 0
    assert not (tmp_path / "socket").exists()
    with embedded(tmp_path, "60") as third:
        assert third.stdout is not None
        assert "ready" in third.stdout.readline()
        with Raw(address, None) as client:
            client.open(1000)
            assert client.call(client.attach("Lock", "a"), "locked") is False
        third.send_signal(signal.SIGTERM)
        assert third.wait(TIMEOUT_S) == 0


def test_embedded_daemon_starts_despite_stale_socket(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    for _ in range(2):
        with embedded(tmp_path, "60") as process:
            assert process.stdout is not None
            assert "ready" in process.stdout.readline()
            process.kill()
    assert (tmp_path / "socket").exists()


def test_embedded_daemon_exits_when_its_socket_is_removed(tmp_path: Path) -> None:
    """New clients could not find the daemon, and would start a separate group. It leaves its successor's
    socket alone.
    """
    tmp_path.chmod(0o700)
    with embedded(tmp_path, "60") as first:
        assert first.stdout is not None
        assert "ready" in first.stdout.readline()
        with Raw(f"unix:{tmp_path / 'socket'}", None) as client:
            client.open(60_000)
            client.call(client.attach("Lock", "a"), "acquire", True, 1)
            first.send_signal(signal.SIGSTOP)
            shutil.rmtree(tmp_path / "replica")
            (tmp_path / "socket").unlink()
            with embedded(tmp_path, "60") as second:
                assert second.stdout is not None
                assert "ready" in second.stdout.readline()
                first.send_signal(signal.SIGCONT)
                try:
                    assert first.wait(TIMEOUT_S) == 0
                    with Raw(f"unix:{tmp_path / 'socket'}", None) as other:
                        other.open(1000)
                finally:
                    first.kill()
                    second.kill()


def test_embedded_daemon_requires_private_directory(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    result = serve("--embedded", str(tmp_path))
    assert result.stdout == result.stderr, (
        "its starter reads one stream, and sends the other to a file that may be full"
    )
    result.stdout = ""
    refused(result, 2, "chmod 700")


def test_server_as_process_1_handles_sigterm_before_its_loop_runs() -> None:
    program = """
import os, signal
from replicas import cli
from replicas import lifecycle
os.getpid = lambda: 1
lifecycle.run = lambda _: signal.raise_signal(signal.SIGTERM)
raise SystemExit(cli.main(["--memory"]))
"""
    refused(run(["-c", program], {}), 0, "interrupted")


def test_config_shows_accented_namespace_in_ascii_locale(tmp_path: Path) -> None:
    environment = {"LC_ALL": "C", "PYTHONUTF8": "0", "HOME": str(tmp_path), "DTHREADING_NAMESPACE": "café"}
    done = run(["-m", "dthreading.commands", "config"], environment)
    assert r"caf\xe9" in done.stdout, done.stderr
