# SPDX-License-Identifier: Apache-2.0
"""Helpers for the tests of commands: replicas with prepared answers, and running a command against real ones."""

import copy
import errno
import os
import subprocess
from typing import Any, NamedTuple

from dthreading.wire.versions import MACHINE_VERSION
from tests.cluster import Cluster
from tests.command_runner import run

FIRST, LEADER, THIRD, FOURTH = (f"127.0.0.1:{port}" for port in range(1, 5))
SERVERS = f"--servers {FIRST},{LEADER},{THIRD}"
"""The option by which an advised command names the fake group."""


class Result(NamedTuple):
    code: int
    out: str
    err: str


def ask(cluster: Cluster, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs the command in a subprocess."""
    return run(["-m", "dthreading.commands", *arguments], cluster.client_environment(**variables))


def status(address: str, **fields: object) -> dict[str, Any]:
    """The status of a healthy member."""
    return {
        "address": address, "replica": int(address[-1]), "role": "leader" if address == LEADER else "follower",
        "cluster": "g1", "leader": 2, "epoch": 1, "servers": [FIRST, LEADER, THIRD], "ids": [1, 2, 3],
        "applied": 9, "chosen": 9, "version": "0.4.0", "machine_version": MACHINE_VERSION, "serves_page": False,
        "forced": "", **fields,
    }  # fmt: skip


def party(session: int, **fields: object) -> dict[str, Any]:
    """A holder or waiter."""
    return {"session": session, "label": f"job{session}.py", "thread": 1, **fields}


def entry(name: str, kind: str = "Lock", **fields: Any) -> dict[str, Any]:
    """An object, as a replica lists it."""
    idle = {"kind": kind, "name": name, "namespace": "shop", "attached": 0, "holders": [], "waiters": [], "fault": ""}
    return {**idle, "waiting": len(fields.get("waiters", ())), **fields}


class FakeGroup:
    """Answers operators' queries in the place of `admin_client`'s connections."""

    def __init__(self) -> None:
        self.statuses: dict[str, Any] = {address: status(address) for address in (FIRST, LEADER, THIRD)}
        """By address, the status or the exception that connecting raises. Any other address refuses connections."""
        self.objects: list[dict[str, Any]] = []
        self.queries: list[tuple[Any, ...]] = []
        """(server, name, *arguments) of each query that has got a prepared answer."""
        self._answers: dict[str, list[Any]] = {"record": [True]}

    def answer(self, name: str, *answers: object) -> None:
        """Prepares the answers to a query, in order. The last one is repeated, and an exception is raised."""
        self._answers[name] = list(answers)

    def with_connection(self, _settings: object, server: str, speak: Any, _timeout_s: float = 0) -> Any:
        known = self.statuses.get(server, ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED)))
        if isinstance(known, Exception):
            raise known
        return speak(lambda name, *arguments: copy.deepcopy(self._reply(server, name, arguments)))

    def _reply(self, server: str, name: str, arguments: tuple[Any, ...]) -> Any:
        if name == "status":
            return self.statuses[server]
        if name == "locks":
            return [one for one in self.objects if arguments[0] in one["name"]]
        self.queries.append((server, name, *arguments))
        answers = self._answers[name]
        answer = answers.pop(0) if answers[1:] else answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer
