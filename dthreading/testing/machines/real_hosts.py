# SPDX-License-Identifier: Apache-2.0
"""Runs a test's replicas and workers on real hosts, over the user's own `ssh`. A TOML file lists the hosts:

    [a]
    ssh = "me@a.example"        # as typed after `ssh`, with options where there are any
    address = "10.0.0.5"        # where the others find it
    python = "/srv/shop/.venv/bin/python"   # if it is not where it is here

The project and its virtual environment are at the same places on each host. The first hosts have a replica each, and
every host runs tests.
"""

from __future__ import annotations

import contextlib
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading.testing import NotHere
from dthreading.testing.groups import Group
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import Replica, Site
from dthreading.testing.pipes import TEXT_PIPES, read_line, write_json

__all__ = ["RealHost", "SshGroup", "read_hosts"]

PORT: Final = 17450
"""The replicas' port. It is not the default one, on which a production group may be serving."""

HOLDER: Final = Path(__file__).with_name("ssh_holder.py")
KEYS: Final = frozenset({"ssh", "address", "python"})


class RealHost(NamedTuple):
    """One table of the hosts file."""

    name: str
    ssh: tuple[str, ...]
    address: str
    python: str

    def command(self, line: str, *options: str) -> list[str]:
        """The command that runs a line of shell there."""
        return ["ssh", "-T", "-o", "BatchMode=yes", *options, *self.ssh, line]

    def holder_command(self, *options: str) -> list[str]:
        """The command that runs `ssh_holder` there."""
        return self.command(shlex.join([self.python, "-I", "-S", str(HOLDER)]), *options)


def read_hosts(path: Path) -> list[RealHost]:
    """Parses the hosts file.

    Raises:
        ValueError: the file is unreadable or invalid; the message says what to change.

    """
    try:
        table = tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ValueError(f"{path} is not a TOML file: {error}") from None
    hosts = []
    for name, about in table.items():
        if not isinstance(about, dict) or not {"ssh", "address"} <= about.keys() <= KEYS:
            raise ValueError(f"{path}: [{name}] says `ssh` and `address`, and `python` if it is elsewhere there")
        if not all(type(value) is str and value for value in about.values()):
            raise ValueError(f"{path}: [{name}] has a value that is no text")
        ssh = tuple(shlex.split(about["ssh"]))
        hosts.append(RealHost(name, ssh, about["address"], about.get("python", sys.executable)))
    if not hosts:
        raise ValueError(f"{path} names no host")
    return hosts


class SshSite(Site):
    """A real host as the site of a replica."""

    def __init__(self, name: str, host: RealHost, secret_file: Path) -> None:
        super().__init__(name, f"{host.address}:{PORT}")
        self._host = host
        self._secret_file = secret_file

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts it under `ssh_holder`. Its output comes back through ssh."""
        order = {
            "files": {str(self._secret_file): self._secret_file.read_text()} if self._secret_file.exists() else {},
            "words": [self._host.python, *command[1:]],
            "folder": str(options.pop("cwd")),
            "environment": {"PYTHONPATH": options.pop("env").get("PYTHONPATH", "")},
        }
        options["stdin"] = subprocess.PIPE
        process = keeper.start(self._host.holder_command(), **options)
        _send(process, order)
        return process

    def signal(self, process: subprocess.Popen[Any], number: int) -> None:
        _send(process, int(number))


class SshGroup(Group):
    """A group on real hosts, one replica on each of the first ones. Link faults are not supported."""

    def __init__(self, size: int, hosts: list[RealHost]) -> None:
        if size > len(hosts):
            raise ValueError(f"{size} replicas need as many hosts, and there are {len(hosts)}")
        self._hosts = hosts
        self.control_sockets: dict[str, str] = {}
        """The path of the `GroupServer`'s socket on each host, by the command that starts a worker there."""
        self._holders: list[subprocess.Popen[Any]] = []
        super().__init__(size)

    def prepare_hosts(self, control: Path) -> dict[str, str]:
        """Copies the secret to each host, and forwards a socket from there to `control`. Returns, for each host, the
        command that starts an interpreter there.
        """
        secret = {str(self.terms.secret_file): self.terms.secret_file.read_text()}
        for host in self._hosts:
            forwarding = "-o", "ExitOnForwardFailure=yes", "-R", f"{self._control_socket_of(host)}:{control}"
            holder = self.keeper.start(host.holder_command(*forwarding), **TEXT_PIPES)
            self._holders.append(holder)
            _send(holder, {"files": secret, "remove": [str(self.directory), self._control_socket_of(host)]})
        for host, holder in zip(self._hosts, self._holders, strict=True):
            if read_line(holder) != "ready\n":
                raise NotHere(f"{host.name} cannot be used: `{shlex.join(['ssh', *host.ssh])}` did not get there")
        return {host.name: self._worker_command(host) for host in self._hosts}

    def close(self) -> None:
        """Kills the replicas and removes their files, on all hosts."""
        self.kill()
        for holder in self._holders:
            holder.communicate()
        super().close()

    def _control_socket_of(self, host: RealHost) -> str:
        return f"{self.terms.directory}-{host.name}.ctl"

    def _worker_command(self, host: RealHost) -> str:
        """Writes a script by which execnet starts a worker there. It quotes its arguments for the remote shell."""
        script = self.terms.directory / f"worker-{host.name}"
        here = shlex.quote(str(Path.cwd()))
        *words, line = host.command(f"cd {here} && exec {shlex.quote(host.python)}")
        script.write_text(
            f'for word; do words="$words \'$word\'"; done\nexec {shlex.join(words)} {shlex.quote(line)}"$words"\n'
        )
        starter = f"/bin/sh {script}"
        self.control_sockets[starter] = self._control_socket_of(host)
        return starter

    def replace(self, replica: Replica | str) -> Any:
        """As `Group.replace`. If no host is free, the old replica is killed first."""
        if len(self.replicas) == len(self._hosts) and self.find(replica).alive:
            self.kill(replica)
        return super().replace(replica)

    def slow_disk(self, replica: Replica | str, seconds: float) -> None:  # noqa: ARG002 - as in `Group`
        raise NotHere("the disks of real hosts are not slowed by a test: --machines=N has replicas for that")

    def need_links(self) -> None:
        raise NotHere("the links between real hosts are not cut or slowed by a test: --machines=N has links for that")

    def _site(self, name: str) -> Site:
        number = int(name.removeprefix("r"))
        if number > len(self._hosts):
            raise NotHere(f"there is no host for another replica: there are {len(self._hosts)}")
        return SshSite(name, self._hosts[number - 1], self.terms.secret_file)


def _send(process: subprocess.Popen[Any], value: object) -> None:
    with contextlib.suppress(BrokenPipeError):  # it has exited, which the next read shows
        write_json(process, value)
