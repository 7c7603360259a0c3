# SPDX-License-Identifier: Apache-2.0
"""The clusters of `dthreading.testing`, extended for our own tests with raw connections and operator commands."""

import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

from dthreading.testing.groups import Group
from dthreading.testing.groups.replicas import READY_S, Replica, Site
from dthreading.wire.auth.keys import load_keys
from dthreading.wire.messages import ConnectorRole
from tests.raw_client import Raw

__all__ = ["INTERPRETER", "READY_S", "ROOT", "Cluster", "Node", "UnixCluster", "interpreter_for"]

ROOT = Path(__file__).resolve().parents[1]

INTERPRETER = "TEST_INTERPRETER"
"""The variable that names another interpreter for a replica or a program, such as that of an earlier release."""


def interpreter_for(environment: Mapping[str, str]) -> str:
    """Return the interpreter that runs a process with that environment."""
    return environment.get(INTERPRETER, sys.executable)


class Node(Replica):
    """A replica process that tests can query directly, without the client library."""

    def __init__(self, cluster: Cluster, number: int, site: Site, joins: str) -> None:
        super().__init__(cluster.terms, number, site, joins)
        self.program = "replicas.cli"  # as operators start it; released versions have no other entry point
        self.cluster = cluster
        self.id_known = 0 if joins else number
        """The replica's id in the group. For one that joined later it is 0 until its status has been queried."""

    @property
    def running(self) -> bool:
        return self.alive

    def log_text(self) -> str:
        return self.log()

    def ask(self, query_name: str, *arguments: object, timeout_s: float = 5.0) -> Any:
        """Send an operator's query to this replica and return the answer. Raise `Refused` if it is rejected."""
        with Raw(self.address, self.cluster.secret, ConnectorRole.ADMIN, timeout_s) as raw:
            answer = raw.ask(query_name, *arguments)
        if query_name == "status":
            self.id_known = answer["replica"]
        return answer

    def listen(self) -> Self:
        """Start the replica and wait until it answers, since operator commands wait only briefly for a learner."""
        self.start(wait=False)
        self.cluster.until(lambda: self.ask("status"))
        return self

    def release(self) -> None:
        """Free the replica's address."""
        self.site.close()

    def _command(self, listening: socket.socket | None) -> list[str]:
        _, *arguments = super()._command(listening)
        return [interpreter_for(self.terms.environment), *arguments]


class Cluster(Group):
    """A group of `Node` replicas."""

    def open(self) -> None:
        """Start all replicas and wait until each knows the leader. Without a secret they cannot be queried."""
        super().open()
        if self.terms.has_secret:
            try:
                self.wait_until_ready()
            except BaseException:
                self.close()
                raise

    @property
    def nodes(self) -> list[Any]:
        return self.replicas

    @property
    def servers(self) -> str:
        """The addresses of the founding members, in the format of DTHREADING_SERVERS and --cluster."""
        return ",".join(node.address for node in self.nodes if not node.joins)

    @property
    def secret_file(self) -> Path:
        return self.terms.secret_file

    @property
    def secret(self) -> bytes:
        return load_keys(self.secret_file).first.secret

    def client_environment(self, **more: str) -> dict[str, str]:
        """Return the complete environment for a client process of this group.

        Kept locks are off unless `more` turns them on, because tests and benchmarks load a group with a loop of acquire
        and release.
        """
        given = self.environment(DTHREADING_SERVERS=self.servers, DTHREADING_KEEP_LOCKS="0")
        return {**self.terms.environment, **given, **more}

    def leader(self, timeout_s: float = READY_S) -> Any:
        """Wait until a majority of the running replicas agree on a leader, and return it."""
        return self.until(super().leader, timeout_s)

    def wait_until_ready(self) -> Any:
        """Wait until every running replica knows the leader, and return the leader.

        `leader` waits only for a majority, and the next query may go to one of the others.
        """

        def led() -> Any:
            told = self.ask("status")
            return len(told) == sum(node.alive for node in self.nodes) and all(status["leader"] for _, status in told)

        self.until(led)
        return self.leader()

    def add_learner(self, joins: str = "", *options: str) -> Node:
        """Create a replica, not yet started, that will ask to join through `joins` (default: all running replicas)."""
        node: Node = self._add(joins or self._running())
        node.options = options
        return node

    def members(self, *arguments: str, servers: str = "", timeout_s: float = 60.0) -> subprocess.CompletedProcess[str]:
        """Run `dthreading members ...` against `servers` (default: all running replicas)."""
        return subprocess.run(
            [sys.executable, "-m", "dthreading.commands", "members", *arguments],
            env=self.client_environment(DTHREADING_SERVERS=servers or self._running()),
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )

    def client(self, node: Node | None = None, timeout_s: float = 20.0) -> Raw:
        """Open a raw client connection to `node` (default: the leader)."""
        return Raw((node or self.leader()).address, self.secret, timeout_s=timeout_s)

    def _running(self) -> str:
        return ",".join(node.address for node in self.nodes if node.alive)

    def _make_replica(self, number: int, site: Site, joins: str) -> Node:
        return Node(self, number, site, joins)


class UnixCluster(Cluster):
    """A group on Unix sockets. These need no secret, so version 0.1.0, which proves it in another way, takes part."""

    def _make_site(self, name: str) -> Site:
        return Site(name, f"unix:{self.directory / name}")
