# SPDX-License-Identifier: Apache-2.0
"""How the machines of a test reach each other, and the servers outside their network.

Each machine is a host of a `Network`. The group is outside that network, so a *gateway*, the host named "group", relays
connections to the replicas. If the system cannot create a `Network`, all machines use the real network of this host,
and everything works except link faults.
"""

import contextlib
import functools
import importlib.util
import socket
from typing import Final

from dthreading.testing import NotHere
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.relay import Relay

__all__ = ["GATEWAYS", "GROUP_GATEWAY", "OUTSIDE_GATEWAY", "Routes"]

GROUP_GATEWAY: Final = "group"
"""The host that relays to the replicas."""

OUTSIDE_GATEWAY: Final = "outside"
"""The host that relays to the servers given to `Machines.expose`."""

GATEWAYS: Final = {GROUP_GATEWAY: "10.77.255.1", OUTSIDE_GATEWAY: "10.77.255.2"}
"""The address of each gateway, by its host name."""


class Routes:
    """The network, if this system can create one, with its gateways and relays. Closing `cleanup` removes them."""

    reaper: Reaper
    """Starts the processes of the test, with or without a network."""

    def __init__(self, cleanup: contextlib.ExitStack, *, has_group: bool) -> None:
        self._cleanup = cleanup
        self._gateways: dict[str, Host] = {}
        self.network: Network | None = None
        self.why_no_network = ""
        """The message for NotHere, if `network` is None."""
        try:
            self.network = self._make_network(has_group=has_group)
        except NotHere as reason:  # deferred until a test needs the network
            self.why_no_network = str(reason)
            self.reaper = cleanup.enter_context(Reaper())
        else:
            self.reaper = self.network.keeper

    def require_network(self) -> Network:
        """Returns the network. Raises NotHere if there is none."""
        if self.network is None:
            raise NotHere(self.why_no_network)
        return self.network

    def add_host(self, name: str) -> Host | None:
        """Adds the host of a machine. Returns None if there is no network."""
        if self.network is None:
            return None
        return self.network.host(name)

    def start_relay(self, server: str, gateway: str) -> str:
        """Starts a relay to `server` on a gateway, and returns the address at which the machines reach the server.

        `gateway` is a key of `GATEWAYS`. Without a network no relay is needed, and the result is `server` itself.

        Raises:
            ValueError: `server` is not HOST:PORT.

        """
        host, _, port = server.rpartition(":")
        if not host or not port.isdecimal():
            raise ValueError(f"{server!r} is not HOST:PORT")
        if self.network is None:
            return server
        if gateway not in self._gateways:
            self._gateways[gateway] = self.network.host(gateway, GATEWAYS[gateway])
        connect = functools.partial(socket.create_connection, (host.strip("[]"), int(port)))
        relay = Relay(self._gateways[gateway].listen(), connect)
        self._cleanup.callback(relay.close)
        return f"{self._gateways[gateway].address}:{relay.port}"

    def _make_network(self, *, has_group: bool) -> Network:
        """Creates the network and the group's gateway. Raises NotHere if this system cannot."""
        if has_group and importlib.util.find_spec("cryptography") is None:
            raise NotHere("links between machines are encrypted, which needs: pip install cryptography")
        network = self._cleanup.enter_context(Network())
        if has_group:
            self._gateways[GROUP_GATEWAY] = network.host(GROUP_GATEWAY, GATEWAYS[GROUP_GATEWAY])
        return network
