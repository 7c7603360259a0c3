# SPDX-License-Identifier: Apache-2.0
"""The files of deploy/, judged by the programs that they are written for. (The StatefulSet: see tests/system/machines.)"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from replicas.daemon.settings import options
from replicas.installing.systemd_service import Service
from tests.cluster import ROOT, Cluster
from tests.system.deploy.install_helpers import service_of

TIMEOUT_S = 60

UNIT = (ROOT / "deploy" / "dthreading.service").read_text(encoding="utf-8")


def judged(program: str, *words: str) -> str:
    """All that it says; it must be content."""
    if shutil.which(program) is None:
        pytest.skip(f"there is no {program} here")
    done = subprocess.run([program, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_the_unit_is_the_one_that_is_installed() -> None:
    assert Service("/opt/dthreading/bin/dthreading-server").unit() == UNIT


@pytest.mark.parametrize("more", [{}, {"has_low_port": True, "data": "/srv/100% ours"}])
def test_systemd_takes_the_unit(more: dict[str, object], tmp_path: Path) -> None:
    """It only warns of a line that it does not know, and of the other units of this machine as well."""
    program = tmp_path / "a 100% place" / "dthreading-server"
    program.parent.mkdir()
    program.touch(0o755)
    (tmp_path / "dthreading.service").write_text(Service(str(program))._replace(**more).unit())
    assert "dthreading" not in judged("systemd-analyze", "verify", str(tmp_path / "dthreading.service"))


def test_prometheus_takes_the_alerts() -> None:
    assert "SUCCESS" in judged("promtool", "check", "rules", "--lint-fatal", str(ROOT / "deploy" / "alerts.yaml"))


def test_replicas_that_are_away_are_missed() -> None:
    assert "SUCCESS" in judged(
        "promtool", "test", "rules", str(Path(__file__).with_name("missing_replica_alerts.yaml"))
    )


def test_a_replica_tells_systemd_what_the_unit_expects(tmp_path: Path) -> None:
    """That it is ready, also before the others are there, and that it is alive."""
    cluster = Cluster(3, directory=tmp_path / "cluster")
    options = ["--cluster", cluster.servers, "--data-dir", tmp_path / "data", "--secret-file", tmp_path / "secret"]
    watched = {"WATCHDOG_USEC": str(int(service_of(UNIT)["WatchdogSec"]) * 1_000_000)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified, cluster.nodes[0].site.listening() as listening:
        notified.bind(str(tmp_path / "notify"))
        notified.settimeout(TIMEOUT_S)
        process = subprocess.Popen(
            [sys.executable, "-m", "replicas.cli", *options, "--listen-fd", str(listening.fileno())],
            env={**os.environ, "PYTHONPATH": str(ROOT), "NOTIFY_SOCKET": str(tmp_path / "notify"), **watched},
            pass_fds=[listening.fileno()],
        )
        try:
            assert notified.recv(4096).startswith(b"READY=1")
            assert notified.recv(4096) == b"WATCHDOG=1"
            process.send_signal(signal.SIGTERM)
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.kill()
            process.wait()
            cluster.close()


def test_what_needs_a_person_is_not_restarted() -> None:
    """All codes of the table but those after which a restart may help."""
    table = (ROOT / "docs" / "operations.md").read_text(encoding="utf-8")
    codes = re.findall(r"^\| (\d) \| ", table, re.MULTILINE)
    needing = [code for code in codes if code not in {"0", "1", "2"}]
    assert service_of(UNIT)["RestartPreventExitStatus"].split() == needing


def test_the_deployment_is_valid_and_its_server_takes_its_words(tmp_path: Path) -> None:
    *_, deployment = documents = list(yaml.safe_load_all((ROOT / "deploy" / "deployment.yaml").read_text()))
    for document in documents:
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)
    (tmp_path / "server.toml").write_text('database = "postgresql://locks:word@db/locks"')
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    words = [
        word.replace("/etc/dthreading", str(tmp_path)).replace("$(POD_IP)", "10.0.0.1") for word in container["args"]
    ]
    chosen = options.parse(words, {})
    assert (str(chosen.address), str(chosen.listen)) == ("10.0.0.1:7450", "0.0.0.0:7450")
    assert chosen.database
