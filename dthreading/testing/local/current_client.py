# SPDX-License-Identifier: Apache-2.0
"""Which simulated process a thread acts as, where several share a real one: `with group.client("worker 2"): ...`."""

import os
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from dthreading._client.calls import runtime
from dthreading._client.session.calls import OWN_GROUP, Target
from dthreading._system import unpatched

__all__ = ["CurrentClient", "known_as"]


def known_as() -> str:
    """Returns the label of the simulated process that the calling thread acts as, or else "process PID"."""
    client = runtime.clients.get(OWN_GROUP)  # `client()` would create a client
    return str(getattr(client, "label", f"process {os.getpid()}"))


class _Client(Protocol):
    """The part of `LocalClient` that this module calls. Importing that class would make a cycle."""

    def detach(self, target: Target, pin: Callable[[], object] | None, /) -> None: ...


class _Entered(NamedTuple):
    """A client that a thread has entered, and the token (the thread's id as a lock owner) to restore on exit."""

    client: _Client
    former_token: int


class _ClientStack(unpatched.local):
    """For each thread, the clients that it has entered."""

    def __init__(self) -> None:
        self.entered: list[_Entered] = []


class CurrentClient:
    """Stands in for the client of this process, and delegates to the one that the calling thread has entered."""

    closed = False  # not delegated: the stand-in remains the client of the process

    def __init__(self) -> None:
        self.clients: list[_Client] = []
        """All clients; each `LocalClient` adds itself. The first serves the threads that have entered no client."""
        self._stack = _ClientStack()

    def __getattr__(self, name: str) -> Any:
        entered = self._stack.entered
        client = entered[-1].client if entered else self.clients[0]
        return getattr(client, name)

    def push(self, client: _Client, former_token: int) -> None:
        """Makes `client` that of the calling thread, and keeps the thread's former token for `pop`."""
        self._stack.entered.append(_Entered(client, former_token))

    def pop(self) -> int:
        """Undoes the calling thread's latest `push`, and returns its former token."""
        return self._stack.entered.pop().former_token

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Detaches the object from all clients, since a proxy's finalizer does not know which of them used it.

        The arguments are those of `Client.detach`.
        """
        for client in self.clients:
            client.detach(target, pin)
