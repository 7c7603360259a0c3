# SPDX-License-Identifier: Apache-2.0
"""Defines a group whose replicas have a machine each, so that the links between them can be cut, slow and lossy."""

import json
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import Any, Final

from dthreading.testing.groups import Group
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import Replica, Site
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.pipes import TEXT_PIPES, read_line, write_json

PORT: Final = 7450
"""The port of every replica. It is always free, since each replica has a network namespace of its own."""


class HostSite(Site):
    """A host of the network as the site of a replica."""

    def __init__(self, host: Host) -> None:
        super().__init__(host.name, f"{host.address}:{PORT}")
        self.host = host

    @property
    def address(self) -> str:
        """The host's current address, which `Host.move` may have changed."""
        return f"{self.host.address}:{PORT}"

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        return keeper.start(self.host.command(*command), **options)


class MachineGroup(Group):
    """A `Group` whose replicas each run on a simulated machine, so that a test can cut and delay their links.

    The methods for network faults accept the names of machines as well as replicas, so they can cut off clients too.

    Args:
        size: The number of replicas, which is 1, 3, 5 or 7.
        options: Further keyword arguments of `Group`.

    Raises:
        NotHere: This system has no network namespaces, or does not allow this user to create them.

    """

    def __init__(self, size: int = 3, **options: Any) -> None:
        self.network = Network()
        self._admin_relay: subprocess.Popen[str] | None = None  # started by the first `_ask_each`
        self._admin_relay_lock = threading.Lock()
        super().__init__(size, keeper=self.network.keeper, **options)

    def machine(self, name: str) -> Host:
        """Add a machine called `name` for a client, and return its `Host`.

        Start the machine's programs with the variables that the group's `environment()` returns.
        """
        return self.network.host(name)

    def close(self) -> None:
        super().close()
        self.network.close()

    def partition(self, sides: Sequence[Sequence[Replica | str]]) -> None:
        """Split the network, so that machines in different `sides` cannot reach each other.

        Each side is a list of replicas or names of machines. A machine that is in no side can reach all others. The
        partition replaces all earlier cuts.

        Raises:
            ValueError: Fewer than two sides have a machine.

        """
        names_by_side = [[self._name_of(machine) for machine in side] for side in sides]
        if len([side for side in names_by_side if side]) < 2:
            raise ValueError("a partition with fewer than two sides cuts nothing")
        self.deeds.append("partition " + " | ".join(" ".join(side) for side in names_by_side))
        self.network.mend()  # the partition replaces all earlier cuts
        for side in names_by_side:
            others = [name for other in names_by_side if other is not side for name in other]
            self.network.set_links(side, others, cut=True)

    def cut(self, source: Replica | str, target: Replica | str) -> None:
        source_name = self._name_of(source)
        target_name = self._name_of(target)
        if source_name == target_name:
            raise ValueError(f"there is no link from {source_name} to itself")
        self.deeds.append(f"cut {source_name} to {target_name}")
        self.network.set_links([source_name], [target_name], cut=True)

    def delay(
        self, seconds: float, jitter: float = 0.0, loss: float = 0.0, *, reorder: float = 0.0, rate: float = 0.0
    ) -> None:
        """Delay, drop or reorder the packets between all machines.

        Args:
            seconds: The delay of each packet.
            jitter: The maximum random delay that is added, in seconds.
            loss: The fraction of the packets that are dropped.
            reorder: The fraction of the packets that may overtake others.
            rate: The bandwidth of each link in bytes per second, or 0 for no limit.

        """
        action = f"delay by {seconds:g} s"
        if loss:
            action += f" and lose {loss:.0%}"
        self.deeds.append(action)
        self.network.delay(seconds, jitter_s=jitter, lose=loss, overtake=reorder, rate=rate)

    def need_links(self) -> None:
        """Do nothing, since this group has a simulated network."""

    def heal(self) -> None:
        self.network.heal()
        super().heal()

    def _ask_each(self, servers: list[str], question: str, about: tuple[object, ...], timeout_s: float) -> list[Any]:
        """Sends the query through a helper process inside the network, since this process cannot reach the replicas."""
        with self._admin_relay_lock:  # a nemesis asks from another thread
            if self._admin_relay is None:
                command = sys.executable, "-m", "dthreading.testing.machines.admin_relay"
                environment = {**self.terms.environment, **self.environment()}
                operator = self.network.host("operator")
                self._admin_relay = operator.start(*command, cwd=self.directory, env=environment, **TEXT_PIPES)
            write_json(self._admin_relay, [servers, question, about, timeout_s])
            answers: list[Any] = json.loads(read_line(self._admin_relay))
        return answers

    def _make_site(self, name: str) -> HostSite:
        return HostSite(self.network.host(name))

    def _name_of(self, machine: Replica | Host | str) -> str:
        """Returns the machine's name. Raises ValueError if the network has no such machine."""
        name = machine if isinstance(machine, str) else machine.name
        if name not in self.network.names:
            raise ValueError(f"there is no machine {name!r}: there are {', '.join(self.network.names)}")
        return name
