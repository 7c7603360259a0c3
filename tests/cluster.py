# SPDX-License-Identifier: Apache-2.0
"""The clusters of `dthreading.testing`, extended for our own tests with raw connections and operator commands."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any, Self

from dthreading.testing.groups import Group
from dthreading.testing.groups.replicas import READY_S, Replica, Site
from dthreading.wire.auth.keys import load_keys
from dthreading.wire.messages import Role
from tests.raw_client import Raw

__all__ = ["READY_S", "ROOT", "Cluster", "Node"]

ROOT = Path(__file__).resolve().parents[1]


class Node(Replica):
    """One replica, to which one may speak past the client."""

    def __init__(self, cluster: Cluster, number: int, site: Site, joins: str) -> None:
        super().__init__(cluster.terms, number, site, joins)
        self.program = "replicas.cli"  # as operators start it; those that were released have nothing else
        self.cluster = cluster
        self.id_known = 0 if joins else number
        """What the group calls it; for one that came later, once it was asked for its status."""

    @property
    def running(self) -> bool:
        return self.alive

    def log_text(self) -> str:
        return self.log()

    def ask(self, query_name: str, *arguments: object, timeout_s: float = 5.0) -> Any:
        """An operator's query to this replica alone, whose refusal is raised."""
        with Raw(self.address, self.cluster.secret, Role.ADMIN, timeout_s) as raw:
            answer = raw.ask(query_name, *arguments)
        if query_name == "status":
            self.id_known = answer["replica"]
        return answer

    def listen(self) -> Self:
        """Start it, until it answers: operators' commands wait for a learner for a few seconds only."""
        self.start(wait=False)
        self.cluster.until(lambda: self.ask("status"))
        return self

    def release(self) -> None:
        """Give the address back."""
        self.site.close()


class Cluster(Group):
    """A group of such. `leader` waits until there is one."""

    def open(self) -> None:
        """Start all of them, until each is in the group and knows who leads. (Without a secret none can be asked.)"""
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
        """What DTHREADING_SERVERS and --cluster take: those that the group was formed with."""
        return ",".join(node.address for node in self.nodes if not node.joins)

    @property
    def secret_file(self) -> Path:
        return self.terms.secret_file

    @property
    def secret(self) -> bytes:
        return load_keys(self.secret_file).first.secret

    def client_environment(self, **more: str) -> dict[str, str]:
        """The whole environment of a client process of this group. It keeps no locks, unless `more` says so: a loop of
        pairs is how tests and benchmarks give a group work.
        """
        given = self.environment(DTHREADING_SERVERS=self.servers, DTHREADING_KEEP_LOCKS="0")
        return {**self.terms.environment, **given, **more}

    def leader(self, timeout_s: float = READY_S) -> Any:
        """The replica that leads, as most of the running ones see it."""
        return self.until(super().leader, timeout_s)

    def wait_until_ready(self) -> Any:
        """Until each that runs knows who leads, which this returns. `leader` goes by what most of them say, and whoever
        comes next may ask another one.
        """

        def led() -> Any:
            told = self.ask("status")
            return len(told) == sum(node.alive for node in self.nodes) and all(status["leader"] for _, status in told)

        self.until(led)
        return self.leader()

    def add_learner(self, joins: str = "", *options: str) -> Node:
        """Another replica, not started: it will ask those of `joins` (all that run now) to let it in."""
        node: Node = self._add(joins or self._running())
        node.options = options
        return node

    def members(self, *arguments: str, servers: str = "", timeout_s: float = 60.0) -> subprocess.CompletedProcess[str]:
        """`dthreading members ...`, asked of those that run."""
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
        """A raw client connection, to the leader unless said otherwise."""
        return Raw((node or self.leader()).address, self.secret, timeout_s=timeout_s)

    def _running(self) -> str:
        return ",".join(node.address for node in self.nodes if node.alive)

    def _replica(self, number: int, site: Site, joins: str) -> Node:
        return Node(self, number, site, joins)
