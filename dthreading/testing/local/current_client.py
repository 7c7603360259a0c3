# SPDX-License-Identifier: Apache-2.0
"""Which simulated process a thread acts as, where several share a real one: `with group.client("worker 2"): ...`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any, NamedTuple

from dthreading._client.calls import runtime
from dthreading._client.session.calls import Target

__all__ = ["CurrentClient", "Entered", "known_as"]


def known_as() -> str:
    """The label of the process that the calling thread acts as."""
    present = runtime._clients.get(runtime._CLIENT)  # noqa: SLF001 - `client()` would make one
    return str(getattr(present, "label", f"process {os.getpid()}"))


class Entered(NamedTuple):
    """A client that a thread has entered, and the thread's token from before."""

    client: Any
    former_token: int


class _ClientStack(threading.local):
    """For each thread, the clients that it has entered."""

    def __init__(self) -> None:
        self.entered: list[Entered] = []


class CurrentClient:
    """Stands in for the client of this process, and delegates to the one that the calling thread has entered."""

    closed = False

    def __init__(self) -> None:
        self.everybody: list[Any] = []
        """All clients. The first is the default for threads that have entered none."""
        self.local = _ClientStack()

    def __getattr__(self, name: str) -> Any:
        entered = self.local.entered
        return getattr(entered[-1].client if entered else self.everybody[0], name)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Detaches from all clients, since a proxy's finalizer does not know whose it was."""
        for client in self.everybody:
            client.detach(target, pin)
