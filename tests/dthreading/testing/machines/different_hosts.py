# SPDX-License-Identifier: Apache-2.0
"""Hosts for `--machines=hosts.toml` that differ from the tester's machine.

Each has another user, its own copy of the tested project, and its own environment in another path. It sees neither the
tester's environment nor the tester's temporary folders. The user and the mounts exist only in the host's namespaces.
"""

import importlib.metadata
import os
import shlex
import shutil
import stat
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.ssh_hosts import ROOT, SSHD, UNPACKED, Simulation, configure_sshd

USER = "shop"
USER_ID = 4321
VERSIONS = ("3.15", "3.14")

FOR_WORKERS = ("pytest", "pluggy", "iniconfig", "packaging", "pygments", "pytest-xdist", "execnet", "msgpack")
"""The distributions that each host gets. They work on any version of Python."""

FOR_REPLICAS = ("cryptography", "cffi")
"""These are compiled for the tester's version, so only a host with that version can have a replica."""

SETTINGS = """
HostKey {folder}/host
AuthorizedKeysFile {folder}/user.pub
PidFile none
StrictModes no
UsePAM no
"""


class DifferentHosts(Simulation):
    """The tester's machine, with the folder `project`, and the hosts."""

    @property
    def project(self) -> Path:
        return self.folder / "project"

    def add_host(self, name: str, python: Path) -> None:
        """Add a host whose environment is made of that interpreter, and list it in hosts.toml."""
        self.hosts[name] = host = self.network.host(name, f"10.77.0.{len(self.hosts) + 1}")
        home = self.home(name)
        _make_environment(python, home / "venv")
        self.copy_of_project(name).mkdir()
        for key in ("host", "user.pub"):
            shutil.copy(self.folder / key, home.parent)
        configure_sshd(home, SETTINGS.format(folder=home.parent))
        with (home.parent / "passwd").open("a") as passwd:
            passwd.write(f"{USER}:*:{USER_ID}:{USER_ID}::{home}:/bin/sh\n")
        subprocess.run(["chown", "-R", str(USER_ID), home.parent], check=True)
        prefix = python.parents[1]
        visible = {home.parent: home.parent, self.project: self.copy_of_project(name), prefix: prefix}
        if UNPACKED.exists():
            visible[UNPACKED] = UNPACKED
        self.start_sshd(name, _boot_script(visible))
        self.project.mkdir(exist_ok=True)
        with (self.project / "hosts.toml").open("a") as table:
            table.write(f'[{name}]\nssh = "{USER}@{host.address}"\naddress = "{host.address}"\n')
            table.write(f'python = "{home}/venv/bin/python"\n')

    def copy_of_project(self, name: str) -> Path:
        """The folder that the host has in the place of `project`."""
        return self.home(name) / "project"

    def deploy(self, path: str, text: str) -> None:
        """Write a file of the project, on the tester's machine and on all hosts."""
        for folder in (self.project, *map(self.copy_of_project, self.hosts)):
            (folder / path).parent.mkdir(exist_ok=True)
            (folder / path).write_text(text)

    def start_pytest(self, *arguments: str) -> subprocess.Popen[str]:
        """Start pytest on the tester's machine, with a TMPDIR that no host has or can make."""
        (self.folder / "tmp").mkdir(exist_ok=True)
        environment = {**self.environment, "TMPDIR": f"{self.folder}/tmp", "PYTHONPATH": f"{self.project}/src"}
        command = [
            sys.executable,
            "-P",  # keeps the working directory off `sys.path`, as the command `pytest` does
            "-m",
            "pytest",
            "-q",
            "-pno:cacheprovider",
            "--dthreading=1",
            "--machines=hosts.toml",
        ]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return self.user.start(*command, *arguments, env=environment, cwd=self.project, **pipes)


def other_python() -> Path:
    """An interpreter of another version than this one. Skips the test if there is none."""
    for version in VERSIONS:
        if version != sysconfig.get_python_version():
            found = subprocess.run([ROOT / ".ci/find-python", version], capture_output=True, text=True, check=False)
            if found.returncode == 0:
                return Path(found.stdout.strip()).resolve()
    pytest.skip("it takes a second version of Python (.ci/run fetches those)")


def own_python() -> Path:
    """The interpreter of which this process's environment is made."""
    return Path(sys.executable).resolve()


def _make_environment(python: Path, folder: Path) -> None:
    """Make a virtual environment, and copy dthreading and what it needs into it."""
    subprocess.run([python, "-m", "venv", "--without-pip", folder], check=True)
    (packages,) = folder.glob("lib/*/site-packages")
    for name in ("dthreading", *FOR_WORKERS, *FOR_REPLICAS):
        for file in importlib.metadata.files(name):
            if file.parts[0] != ".." and file.suffix != ".pth" and file.locate().exists():
                (packages / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file.locate(), packages / file)
    half_written = shutil.ignore_patterns("*.pyc.*")  # another process may be compiling a module
    source = ROOT
    if packages.parent.name == "python3.14":
        source = folder / "translated"
        subprocess.run([sys.executable, ROOT / ".ci/for-3.14", source], check=True)
    for package in ("dthreading", "replicas"):  # an editable installation lists only its metadata
        shutil.copytree(source / package, packages / package, ignore=half_written, dirs_exist_ok=True)
    shutil.copy2(source / "pytest_dthreading.py", packages)


def _boot_script(visible: dict[Path, Path]) -> str:
    """A script that hides the tester's folders, mounts each value of `visible` at its key, and executes sshd."""
    closed = [folder for path in visible for folder in path.parents if not folder.stat().st_mode & stat.S_IXOTH]
    hidden = ["/tmp", "/var/tmp", ROOT, sysconfig.get_path("purelib"), *closed]
    lines = [
        "set -e",
        "umask 022",
        "mount -t tmpfs none /run",
        "mkdir /run/sshd",
        'mount --bind "$1/passwd" /etc/passwd',
    ]
    for number, source in enumerate(visible.values()):
        lines += [f"mkdir /run/{number}", f"mount --rbind {_quote(source)} /run/{number}"]
    for folder in map(_quote, hidden):
        lines.append(f"if [ -d {folder} ]; then mount -t tmpfs none {folder}; fi")
    for number, target in enumerate(map(_quote, visible)):
        lines += [f"mkdir -p {target}", f"mount --rbind /run/{number} {target}"]
    return "\n".join([*lines, f'exec {_quote(SSHD)} -D -e -f "$1/sshd_config"'])


def _quote(path: str | Path) -> str:
    return shlex.quote(os.fspath(path))
