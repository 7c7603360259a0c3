# SPDX-License-Identifier: Apache-2.0
"""Sets up the pytest plugin once a run has asked for a group (`pytest_dthreading` has the options).

The process that the user starts owns the group (`Starter`). Each process that runs tests, that one or a worker of
pytest-xdist, puts them in namespaces of their own and gives them the group (`tests.Tests`).
"""

from __future__ import annotations

import os
import shlex
import socket
import sys
from pathlib import Path
from typing import Any, Final

import pytest

from dthreading._system.modules.module_names import of_run
from dthreading._system.processes import find
from dthreading.testing import NotHere
from dthreading.testing.groups import Group
from dthreading.testing.machines import MachineGroup
from dthreading.testing.machines.real_hosts import SshGroup, read_hosts
from dthreading.testing.plugin.isolation import Isolation
from dthreading.testing.plugin.remote import GroupServer, RemoteGroup
from dthreading.testing.plugin.reports import SKIPPED, Tally
from dthreading.testing.plugin.tests import Tests
from dthreading.testing.relay import Relay

__all__ = ["begin", "configure"]

REPLICAS: Final = 3
"""The size of the group if only `--machines` is given."""

RESTARTS_EACH: Final = 4
"""How often a worker may be replaced; one that cannot start would be replaced for ever."""

RERUNS_PORT: Final = "sock_port"
"""The key in `workerinput` for the loopback port on which pytest-rerunfailures listens in the starting process."""

ISOLATION: Final = pytest.StashKey[Isolation]()


def begin(config: pytest.Config) -> None:
    """Called before any `conftest.py` is imported."""
    _isolate(config)
    config.pluginmanager.register(RerunBridge())


class RerunBridge:
    """Relays the connection of pytest-rerunfailures from a worker's machine to the starting process."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_configure(self, config: pytest.Config) -> None:
        """Runs before pytest-rerunfailures connects."""
        workerinput = getattr(config, "workerinput", {})
        if config.option.machines is not None and RERUNS_PORT in workerinput:
            relay = Relay(
                socket.create_server(("127.0.0.1", 0)), RemoteGroup(workerinput["dthreading"]["control"]).passage
            )
            config.add_cleanup(relay.close)
            workerinput[RERUNS_PORT] = relay.port


def _isolate(config: pytest.Config) -> Isolation:
    """The `Isolation` of this process. The first call creates it, and so begins to track the use of proxies."""
    if ISOLATION not in config.stash:
        config.stash[ISOLATION] = Isolation()
        config.add_cleanup(config.stash[ISOLATION].end)
    return config.stash[ISOLATION]


def configure(config: pytest.Config) -> None:
    """Registers the plugins for this process, as a worker or as the starting process."""
    if hasattr(config, "workerinput"):
        _configure_worker(config, config.workerinput)
    elif not config.option.help and not config.option.collectonly:
        _configure_starter(config)


def _configure_worker(config: pytest.Config, workerinput: dict[str, Any]) -> None:
    if not (given := workerinput.get("dthreading")):
        return
    group = RemoteGroup(given["control"])
    config.add_cleanup(group.close)
    if config.option.basetemp:  # another host has no such folder yet
        Path(config.option.basetemp).parent.mkdir(parents=True, exist_ok=True)
    config.pluginmanager.register(Tests(config, _isolate(config), group, group, given), "dthreading-tests")


def _configure_starter(config: pytest.Config) -> None:
    manager = config.pluginmanager
    manager.register(Tally(on_machines=config.option.machines is not None), "dthreading-tally")
    try:
        starter = Starter(config)
    except NotHere as reason:
        config.option.tx, config.option.dist = [], "no"
        manager.register(NoMachines(str(reason)), "dthreading-nowhere")
        return
    manager.register(starter, "dthreading-starter")
    if not starter.is_distributed:
        isolation = _isolate(config)
        config.add_cleanup(isolation.leave)  # while the group is still there
        tests = Tests(config, isolation, starter.group, starter.server or starter.group, starter.given())
        manager.register(tests, "dthreading-tests")


class NoMachines:
    """Skips all tests, where the machines that were asked for are not available."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            item.add_marker(pytest.mark.skip(reason=SKIPPED + self._reason))


class Starter:
    """Owns the group, from before the tests are collected until the process exits."""

    def __init__(self, config: pytest.Config) -> None:
        option = config.option
        size = REPLICAS if option.dthreading is None else option.dthreading
        if size not in {1, 3, 5, 7}:
            raise pytest.UsageError(f"--dthreading={size}: a group has 1, 3, 5 or 7 replicas")
        self._config = config
        self._workers = 0
        """How many workers have been started."""
        self.group = _group(config, size)
        config.add_cleanup(self.group.close)
        for replica in self.group.replicas:
            replica.start(wait=False)  # while tests are collected
        self.is_distributed = option.machines is not None or (bool(getattr(option, "tx", None)) and option.dist != "no")
        self.server = (
            GroupServer(self.group) if self.is_distributed or config.pluginmanager.hasplugin("pytest_forked") else None
        )
        if self.server is not None:
            config.add_cleanup(self.server.close)
        if isinstance(self.group, MachineGroup):
            hosts = [self.group.machine(f"m{number + 1}") for number in range(int(option.machines))]
            self._distribute({host.name: shlex.join(host.command(sys.executable)) for host in hosts})
        elif isinstance(self.group, SshGroup) and self.server is not None:
            self._distribute(self.group.prepare_hosts(self.server.path))

    def _distribute(self, interpreters: dict[str, str]) -> None:
        """Configures one worker on each machine, given the command that starts an interpreter there."""
        option = self._config.option
        option.tx = [f"popen//id={name}//python={command}" for name, command in interpreters.items()]
        option.dist = "each" if option.dist == "no" else option.dist
        option.maxworkerrestart = option.maxworkerrestart or str(RESTARTS_EACH * len(interpreters))

    def given(self) -> dict[str, Any]:
        """The settings for a process that runs tests."""
        run = str(find(os.getpid()) or os.getpid())
        dist = self._config.option.dist if self.is_distributed else ""
        return {
            "control": "" if self.server is None else str(self.server.path),
            "environment": self.group.environment(),
            "run": of_run(str(self._config.rootpath), run),
            "dist": dist,
            "first": dist != "each" or not self._workers,  # among the workers that run the same test
        }

    @pytest.hookimpl(optionalhook=True, trylast=True)
    def pytest_configure_node(self, node: Any) -> None:
        """Called for each worker of pytest-xdist, including replacements."""
        given = node.workerinput["dthreading"] = self.given()
        self._workers += 1
        assert self.server is not None
        self.server.parties.come(node.gateway.id)
        self.server.passage = node.workerinput.get(RERUNS_PORT, 0)
        if isinstance(self.group, SshGroup):
            given["control"] = self.group.control_sockets[node.gateway.spec.python]

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any, error: object) -> None:
        """Lets the other workers stop waiting for that one."""
        assert self.server is not None
        self.server.parties.end(node.gateway.id, died=error is not None)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self) -> None:
        """Waits until the group is ready, before the first test."""
        try:
            for replica in self.group.replicas:
                replica.wait_ready()
            self.group.wait_until_ready()
        except (RuntimeError, TimeoutError) as error:
            pytest.exit(f"the group of --dthreading has not come up: {error}", 3)


def _group(config: pytest.Config, size: int) -> Group:
    """The kind of group that the options ask for."""
    machines = config.option.machines
    if machines is None:
        return Group(size)
    if not config.pluginmanager.hasplugin("xdist"):
        raise pytest.UsageError("--machines needs pytest-xdist, which runs the tests there: pip install pytest-xdist")
    if config.option.tx:
        raise pytest.UsageError("--machines says where the workers run, so it goes without -n and --tx")
    if machines.isdecimal() and int(machines):
        return MachineGroup(size)
    if not machines.endswith(".toml"):
        raise pytest.UsageError(f"--machines={machines}: say how many, or name a TOML file with hosts")
    try:
        return SshGroup(size, read_hosts(Path(machines)))
    except ValueError as error:
        raise pytest.UsageError(f"--machines: {error}") from None
