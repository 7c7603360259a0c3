# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install`, the automatic restart and `uninstall` under a real systemd."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicas.installing.systemd_service import DATA, SECRET
from tests.system.deploy.systemd_host import SYSTEMD, SystemdHost, own_control_group, systemd_host, until

pytestmark = pytest.mark.deep

PROCESSES = "/sys/fs/cgroup/system.slice/dthreading.service/cgroup.procs"

CLIENT = (
    "env",
    "DTHREADING_SERVERS=127.0.0.1:7450",
    f"DTHREADING_SECRET_FILE={SECRET}",
    "/opt/python/bin/python3",
    "-c",
)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[SystemdHost]:
    group = own_control_group()
    if os.geteuid() != 0 or group is None or not Path(SYSTEMD).exists():
        pytest.skip("it takes root, systemd, and the unified hierarchy of control groups")
    if subprocess.run(["unshare", "--pid", "--mount", "--fork", "true"], check=False).returncode:
        pytest.skip("this machine allows no namespaces")
    with systemd_host(group, tmp_path) as made:
        yield made


def test_installed_replica_is_restarted_after_sigkill_with_its_data(host: SystemdHost) -> None:
    """It has a worker of users' classes, a name server on port 53, and a process that ignores SIGTERM, as the name
    server does while it waits for a resolver.
    """
    count = "from dthreading.objects import named, ready; print(named('visits', ready.Counter).add())"
    host.run("dthreading-server", "install", "--domain", "locks.example.org")
    assert (host.show("SubState"), host.show("UnitFileState")) == ("running", "enabled")
    assert host.show("StatusText").endswith(f"durable in {DATA}")
    assert host.run(*CLIENT, count) == "1"
    assert len(host.run("cat", PROCESSES).split()) >= 3
    host.run("sh", "-c", f"trap '' TERM; sleep infinity > /dev/null 2>&1 & echo $! > {PROCESSES}")

    # With no timeout, a unit that waited for one of its processes would never be restarted.
    (host.root / "etc/systemd/system/service.d/stop.conf").write_text("[Service]\nTimeoutStopSec=infinity\n")
    host.run("systemctl", "daemon-reload")
    host.run("systemctl", "kill", "--kill-who=main", "--signal=SIGKILL", "dthreading")
    until(lambda: host.show("NRestarts") == "1" and host.show("SubState") == "running")
    assert host.run(*CLIENT, count) == "2"

    host.run("dthreading-server", "uninstall", "--purge")
    assert (host.show("LoadState"), host.show("MainPID")) == ("not-found", "0")
    assert "INFO replica 1: stopped" in host.log()
    assert "dthreading" not in (host.root / "etc/passwd").read_text()


def test_installed_replica_is_restarted_after_sighup(host: SystemdHost) -> None:
    host.run("dthreading-server", "install")
    host.run("systemctl", "kill", "--kill-who=main", "--signal=SIGHUP", "dthreading")
    until(lambda: host.show("NRestarts") == "1" and host.show("SubState") == "running")


def test_install_on_first_host_does_not_wait_for_the_others(host: SystemdHost) -> None:
    host.run("dthreading-server", "install", "--cluster", "127.0.0.1:7450,127.0.0.1:7451,127.0.0.1:7452")
    assert "calls wait for the rest of the group" in host.show("StatusText")
