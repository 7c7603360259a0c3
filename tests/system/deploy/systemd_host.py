# SPDX-License-Identifier: Apache-2.0
"""A host whose first process is a real systemd, in namespaces of its own.

Its root is an empty file system in memory, on which only /usr, Python and our source are mounted, read-only. It has no
units but three empty targets, no network but its loopback, and one control group, which is removed at the end.
"""

import contextlib
import os
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.cluster import READY_S, ROOT

SYSTEMD = "/usr/lib/systemd/systemd"
BIN = "/opt/dthreading/bin"
ENVIRONMENT = ("LD_LIBRARY_PATH=/opt/python/lib", "PYTHONPATH=/opt/source:/opt/packages")

BOOT = f"""
mount -n -t tmpfs -o mode=755 root "$1"
cd "$1"
share() {{ mkdir -p "$2"; mount -n --bind -o ro "$1" "$2"; }}
share /usr usr; share "$2" opt/python; share "$3" opt/packages; share "$4" opt/source
for name in bin sbin lib lib64; do ln -s usr/$name $name; done
for name in system system-generators system-environment-generators system-shutdown; do
    test ! -d usr/lib/systemd/$name || mount -n -t tmpfs -o ro empty usr/lib/systemd/$name
done
test ! -d usr/local/lib/systemd || mount -n -t tmpfs -o ro empty usr/local/lib/systemd

mkdir -p proc sys dev run tmp var/tmp var/lib var/log etc/systemd/system old .{BIN}
mount -n -t proc proc proc
share proc/sys proc/sys
mount -n -t sysfs -o ro sysfs sys
mount -n -t cgroup2 cgroup2 sys/fs/cgroup
mount -n -t tmpfs -o mode=755 dev dev
for name in null zero full random urandom tty; do cp -a /dev/$name dev; done
ln -s pts/ptmx dev/ptmx
chmod 1777 tmp var/tmp

echo root:x:0:0::/:/bin/sh > etc/passwd
echo root:x:0: > etc/group
echo 0123456789abcdef0123456789abcdef > etc/machine-id
for name in sysinit basic multi-user; do
    printf '[Unit]\\nDefaultDependencies=no\\nAllowIsolate=yes\\n' > etc/systemd/system/$name.target
done
printf '[Manager]\\nDefaultEnvironment={" ".join(ENVIRONMENT)}\\n' > etc/systemd/system.conf
mkdir etc/systemd/system/service.d
printf '[Service]\\nStandardOutput=append:/var/log/services\\n' > etc/systemd/system/service.d/log.conf
for command in dthreading:dthreading.commands.cli dthreading-server:replicas.cli; do
    printf '#!/opt/python/bin/%s\\nfrom %s import main\\nraise SystemExit(main())\\n' "$5" ${{command#*:}} \\
        > .{BIN}/${{command%:*}}
done
chmod +x .{BIN}/*

pivot_root . old
umount -l /old
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-sys_rawio \\
    env -i container=test {SYSTEMD} --unit=multi-user.target
"""


def own_control_group() -> Path | None:
    """The folder of this process's control group in the unified hierarchy; None if it may not make one there."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if line.split()[2] == "cgroup2"]
    own = [line[3:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")]
    return Path(mounts[0] + own[0]) if mounts and own and os.access(mounts[0] + own[0], os.W_OK) else None


class SystemdHost:
    """The running host. `pid` is its systemd, as this machine numbers it."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.root = Path(f"/proc/{pid}/root")

    def run(self, *words: str, code: int | None = 0) -> str:
        """The output of a command on the host. `code` is the exit code that it must have; None: any."""
        enter = ("nsenter", f"--target={self._pid}", "--all", "env", "-i", f"PATH={BIN}:/usr/bin:/usr/sbin")
        done = subprocess.run([*enter, *ENVIRONMENT, *words], capture_output=True, text=True, timeout=300, check=False)
        assert code in {None, done.returncode}, f"{done.stdout}{done.stderr}{self.log()}"
        return done.stdout.strip()

    def show(self, name: str) -> str:
        """A property of the replica's unit."""
        return self.run("systemctl", "show", "--value", f"--property={name}", "dthreading")

    def log(self) -> str:
        """What the services have written."""
        file = self.root / "var/log/services"
        return file.read_text() if file.exists() else ""


def until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 2 * READY_S
    while not condition():
        assert time.monotonic() < deadline_s, "the condition is still false"
        time.sleep(0.1)


@contextlib.contextmanager
def systemd_host(parent_group: Path, folder: Path) -> Iterator[SystemdHost]:
    """Boots a host. `folder` is an empty one, on which its root is mounted in its own namespace."""
    group = Path(tempfile.mkdtemp(prefix="dthreading-test-", dir=parent_group))
    group.chmod(0o755)
    join = ("sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', group)
    unshare = (
        "setpriv",
        "--pdeathsig=KILL",
        "unshare",
        "--pid",
        "--mount",
        "--net",
        "--ipc",
        "--uts",
        "--cgroup",
        "--kill-child",
    )
    places = (folder, sys.base_prefix, sysconfig.get_path("purelib"), ROOT, Path(sys.executable).resolve().name)
    command = (*join, *unshare, "sh", "-ec", BOOT, "boot", *places)
    try:
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, umask=0o022) as process:
            try:
                first = group / "init.scope/cgroup.procs"
                until(lambda: process.poll() is not None or (first.exists() and first.read_text()))
                assert process.poll() is None, "the host did not boot"
                host = SystemdHost(int(first.read_text().split()[0]))
                until(lambda: host.run("systemctl", "is-system-running", code=None) == "running")
                yield host
            finally:
                process.kill()
    finally:
        until(lambda: "populated 0" in (group / "cgroup.events").read_text())
        for path, _, _ in os.walk(group, topdown=False):
            Path(path).rmdir()
