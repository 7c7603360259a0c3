# SPDX-License-Identifier: Apache-2.0
"""Empty hosts, each with a real sshd, and a user's machine, all in Linux namespaces private to the test.

Each host has its own network, processes and home directory, and a bare Python. It sees neither this project nor
its dependencies. The user's SSH keys and configuration belong to the test.
"""

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.testing.machines import Network
from tests.pytest_runs import require_machines

ROOT = Path(__file__).resolve().parents[1]
UNPACKED = ROOT / "build" / "sshd"
SSHD = shutil.which("sshd", path=f"/usr/sbin:{UNPACKED}/usr/sbin")
FOLDER = ".local/share/dthreading/replica-7450"
WAIT_S = 500

PATIENT = "election-ms = 2500"
"""A long election timeout, so that a busy machine does not cause an election."""

SETTINGS = """
HostKey {keys}/host
AuthorizedKeysFile {keys}/user.pub
PidFile none
StrictModes no
UsePAM no
PermitRootLogin prohibit-password
SetEnv PATH={home}/bin
"""

# sshd is the first process of its PID namespace, so killing it ends everything started on the host.
BOOT = """set -e
mount -t tmpfs none /run && mkdir -m 755 /run/sshd
mount --bind "$1/passwd" /etc/passwd
for hidden in {hidden}; do mount -t tmpfs none "$hidden"; done
exec {sshd} -D -e -f "$1/sshd_config"
"""

TOOLS = ("sh", "env", "install", "rm", "mv", "sync", "tail")
"""The only programs besides Python that `up` may expect on a host."""


class Simulation:
    """The user's machine, whose working directory is `folder`, and the hosts."""

    def __init__(self, network: Network, folder: Path) -> None:
        self.network, self.folder = network, folder
        self.user = network.host("user", "10.77.0.100")
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.hosts = {}
        for key in ("host", "user"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
        (folder / "known_hosts").write_text(f"10.77.0.* {(folder / 'host.pub').read_text()}")
        (folder / "ssh_config").write_text(
            f"IdentityFile {folder}/user\nIdentityAgent none\nUserKnownHostsFile {folder}/known_hosts\n"
        )
        # ssh ignores HOME. This wrapper also records its arguments.
        self.script(
            folder / "bin/ssh",
            f'echo "$@" >> {folder}/arguments\nexec {shutil.which("ssh")} -F {folder}/ssh_config "$@"',
        )
        path = os.pathsep.join([f"{folder}/bin", sysconfig.get_path("scripts"), os.environ["PATH"]])
        self.environment = {"PATH": path, "HOME": str(folder), "PYTHONPATH": f"{ROOT}:{folder}"}

    def add(self, *names: str) -> None:
        """Add hosts. The first gets the address 10.77.0.1."""
        for name in names:
            self.hosts[name] = self.network.host(name, f"10.77.0.{len(self.hosts) + 1}")
            home = self.home(name)
            (home / "bin").mkdir(parents=True)
            for tool in TOOLS:
                (home / "bin" / tool).symlink_to(shutil.which(tool))
            (home / "bin/python3").symlink_to(Path(sys.executable).resolve())
            configure_sshd(home, SETTINGS.format(keys=self.folder, home=home))
            self.boot(name)

    def boot(self, name: str) -> None:
        hidden = shlex.join([str(ROOT / "dthreading"), str(ROOT / "replicas"), sysconfig.get_path("purelib")])
        self.start_sshd(name, BOOT.format(hidden=hidden, sshd=SSHD))

    def start_sshd(self, name: str, script: str) -> None:
        """Run the shell script, which ends by executing sshd, as the first process of the host."""
        apart = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
        words = (*apart, "sh", "-c", script, "sh", self.home(name).parent)
        self.running[name] = sshd = self.hosts[name].start(*words, stderr=subprocess.PIPE)
        said = sshd.stderr.readline()
        assert b"Server listening" in said, said

    def switch_off(self, name: str) -> None:
        """Kill all processes of a host."""
        sshd = self.running.pop(name)
        first = int(Path(f"/proc/{sshd.pid}/task/{sshd.pid}/children").read_text())
        os.kill(first, 9)
        sshd.communicate()

    def home(self, name: str) -> Path:
        return self.folder / name / "home"

    def script(self, path: Path, text: str) -> None:
        path.parent.mkdir(exist_ok=True)
        path.unlink(missing_ok=True)
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(0o755)

    def write(self, above: str = "", **hosts: str) -> None:
        """Write the user's hosts.toml, with a table of extra lines for each named host."""
        tables = [f'[{name}]\nssh = "{self.hosts[name].address}"\n{lines}\n' for name, lines in hosts.items()]
        (self.folder / "hosts.toml").write_text(f"{above}\n{PATIENT}\n{''.join(tables)}")

    def type(self, *words: str, code: int = 0) -> str:
        """Run a command on the user's machine, check its exit code, and return its output."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = self.user.run(*words, env=self.environment, cwd=self.folder, check=False, timeout=WAIT_S, **pipes)
        print(f"$ {shlex.join(words)}\n{done.stdout}")
        assert done.returncode == code, done.stdout
        assert "Traceback" not in done.stdout
        return done.stdout

    def up(self, *words: str, code: int = 0) -> str:
        return self.type("dthreading", "up", "hosts.toml", *words, code=code)

    def files(self) -> dict[Path, int]:
        """Return the modification time of each file that `up` may have created."""
        paths = [path for name in self.hosts for path in self.home(name).glob(".local/**/*")]
        return {path: path.stat().st_mtime_ns for path in paths if path.is_file() and not _is_replicas(path)}


def _is_replicas(path: Path) -> bool:
    return bool({"data", "log", "__pycache__"} & {*path.parts})


def configure_sshd(home: Path, settings: str) -> None:
    """Write the files that `BOOT` needs, next to the home folder."""
    (home.parent / "passwd").write_text(f"root:*:0:0::{home}:/bin/sh\nsshd:*:999:999::/run/sshd:/bin/false\n")
    for part in ("session", "auth"):  # separate programs since OpenSSH 9.8 and 10.0
        if (path := UNPACKED / f"usr/lib/openssh/sshd-{part}").exists() and SSHD.startswith(str(UNPACKED)):
            settings += f"Sshd{part.title()}Path {path}\n"
    (home.parent / "sshd_config").write_text(settings)


def require_sshd() -> None:
    if SSHD is None or shutil.which("ssh") is None or os.geteuid() != 0:
        pytest.skip("it takes root, ssh and sshd (.ci/run fetches those)")
    require_machines()


@contextlib.contextmanager
def new_simulation(kind: type[Simulation] = Simulation) -> Iterator[Simulation]:
    require_sshd()
    # Not in /tmp, which may be a memory file system that `up` would refuse.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, Network() as network:
        simulation = kind(network, Path(folder))
        try:
            yield simulation
        finally:
            for name in list(simulation.running):
                simulation.switch_off(name)
