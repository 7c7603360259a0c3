# SPDX-License-Identifier: Apache-2.0
"""A group whose replicas run on machines of their own, started as operators do: one file copied, one command a host."""

import json
from pathlib import Path

from dthreading.testing.groups import until
from dthreading.testing.machines import Machine, Machines, Program
from tests.cluster import ROOT

__all__ = ["ROOT", "SECRET", "OperatedGroup", "empty", "until_well"]

SECRET = Path(".config/dthreading/secret")


def empty(machines: Machines, name: str) -> Machine:
    """Return a machine whose folder is its user's home."""
    machine = machines(name)
    machine.environment["HOME"] = str(machine.folder)
    return machine


def until_well(machine: Machine) -> None:
    """Wait until `dthreading status` reports no problem. A lock needs only a majority, so a replica may be late."""
    until(lambda: machine.run("dthreading", "status", check=False).returncode == 0, ())


class OperatedGroup:
    """Three machines with one replica each, and client machines on demand."""

    def __init__(self, machines: Machines, *options: str) -> None:
        self.options = options
        self.hosts = [empty(machines, name) for name in ("r1", "r2", "r3")]
        self.replicas: list[Program] = []
        self.servers = ",".join(f"{host.address}:7450" for host in self.hosts)
        self.hosts[0].run("dthreading", "secret")
        self.secret = self.hosts[0].folder / SECRET
        for host in self.hosts[1:]:
            host.put(self.secret, str(SECRET))
        self._machines = machines

    def client(self, name: str = "client") -> Machine:
        """Return another machine, which has the secret."""
        machine = empty(self._machines, name)
        machine.environment["DTHREADING_SERVERS"] = self.servers
        machine.put(self.secret, str(SECRET))
        return machine

    def start(self) -> None:
        """Start the replicas, with the same command on each host."""
        self.replicas = [
            host.start("dthreading-server", "--cluster", self.servers, *self.options) for host in self.hosts
        ]

    def leader(self) -> Machine:
        """Wait until a replica reports itself as the leader, and return its machine."""
        return until(self._leader, ())

    def _leader(self) -> Machine | None:
        for asker in self.hosts:  # a host that is cut off reaches only itself
            said = asker.run("dthreading", "status", "--json", "--servers", self.servers, check=False).stdout
            replicas = json.loads(said)["replicas"] if said.startswith("{") else []
            leaders = {replica["asked"] for replica in replicas if replica.get("role") == "leader"}
            for host in self.hosts:
                if f"{host.address}:7450" in leaders:
                    return host
        return None
