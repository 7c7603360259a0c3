# SPDX-License-Identifier: Apache-2.0
"""Running tests on hosts reached by ssh. Both hosts are this machine, through the test's own server on loopback."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.testing.machines.real_hosts import read_hosts
from tests.addresses import reserved
from tests.ssh_hosts import BOOT, SSHD, configure_sshd, require_sshd

pytest_plugins = ["pytester"]

SETTINGS = """
ListenAddress 127.0.0.1:{port}
HostKey {folder}/host
AuthorizedKeysFile {folder}/key.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
PermitRootLogin yes
AllowStreamLocalForwarding yes
"""

TOGETHER = """
import os
import dthreading

def test_hosts_meet(worker_barrier, dthreading_group, tmp_path):
    assert os.environ["SSH_CONNECTION"]
    counted = dthreading.Semaphore(0, name="counted")
    counted.release()
    worker_barrier.wait()
    assert dthreading.Semaphore(0, name="counted").acquire(timeout=60)
    if os.environ["PYTEST_XDIST_WORKER"] == "a":
        dthreading_group.kill("r1")
        dthreading_group.start("r1")
    with dthreading.Lock(name="after that"):
        pass
"""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    """The arguments of `ssh` that reach this host."""
    require_sshd()
    (tmp_path / "home").mkdir()
    for name in ("host", "key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / name], check=True)
    with contextlib.ExitStack() as stack:
        host, port = stack.enter_context(reserved()).split(":")
        configure_sshd(tmp_path / "home", SETTINGS.format(port=port, folder=tmp_path))
        boot = ["unshare", "--mount", "sh", "-c", BOOT.format(hidden="", sshd=SSHD), "sh", tmp_path]
        running = stack.enter_context(subprocess.Popen(boot, stderr=subprocess.DEVNULL))
        stack.callback(running.terminate)
        while True:
            try:
                socket.create_connection((host, int(port))).close()
                break
            except ConnectionRefusedError:
                assert running.poll() is None, "sshd did not start"
        me = "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
        yield f"-F none -i {tmp_path}/key -p {port} {me} 127.0.0.1"


@pytest.mark.deep
def test_plugin_runs_tests_on_ssh_hosts(server: str, pytester: pytest.Pytester) -> None:
    hosts = "".join(f'[{name}]\nssh = "{server}"\naddress = "127.0.0.1"\n' for name in ("a", "b"))
    (pytester.path / "hosts.toml").write_text(hosts)
    pytester.makepyfile(test_it=TOGETHER)
    result = pytester.runpytest_subprocess("-pno:cacheprovider", "--dthreading=1", "--machines=hosts.toml", timeout=100)
    result.assert_outcomes(passed=2)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "names no host"),
        ("[a", "is not a TOML file: "),
        ("a = 1", r"\[a\] must have the keys `ssh` and `address`, and may have `python`"),
        ('[a]\nssh = "me@a"', r"\[a\] must have the keys `ssh` and `address`"),
        ('[a]\nssh = "me@a"\naddress = 7', r"\[a\] has a value that is empty or not a string"),
    ],
)
def test_invalid_hosts_file_raises(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "hosts.toml"
    path.write_text(text)
    with pytest.raises(ValueError, match=message):
        read_hosts(path)
