# SPDX-License-Identifier: Apache-2.0
"""Drops the connections whose handshake takes too long, with one timer for all of them."""

import asyncio
from typing import Final

from replicas.daemon.sockets.clients import Clients

__all__ = ["HandshakeTimer"]

SWEEP_DELAY_S: Final = 0.1
"""How long after its deadline a handshake is dropped, so that one sweep serves many connections."""


class HandshakeTimer:
    """Calls `Clients.sweep` at each deadline, until no handshake is pending."""

    def __init__(self, clients: Clients, loop: asyncio.AbstractEventLoop) -> None:
        self._clients = clients
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Starts the timer unless it is running. To be called for each accepted connection."""
        if self._timer is None:
            self._sweep()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _sweep(self) -> None:
        due_s = self._clients.sweep()
        self._timer = None
        if due_s is not None:
            self._timer = self._loop.call_at(due_s + SWEEP_DELAY_S, self._sweep)
