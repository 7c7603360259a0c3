# SPDX-License-Identifier: Apache-2.0
"""Which simulated process a thread acts as, where several share a real one: `with group.client("worker 2"): ...`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dthreading.connection import runtime
from dthreading.connection.thread_ids import rename

if TYPE_CHECKING:
    from dthreading.session import Target

__all__ = ["CurrentClient", "Speaker", "known_as"]


def known_as() -> str:
    """What people call the process that the calling thread speaks for."""
    present = runtime._clients.get(runtime._CLIENT)  # noqa: SLF001 - `client()` would make one
    return str(getattr(present, "label", f"process {os.getpid()}"))


class _ClientStack(threading.local):
    """Of each thread: as whom it speaks now, and what it was before."""

    def __init__(self) -> None:
        self.turns: list[tuple[Any, int]] = []


class Speaker:
    """A client as a context manager: the primitives that the calling thread uses meanwhile are that client's."""

    def __init__(self, speaking: CurrentClient) -> None:
        self._speaking = speaking
        self._threads: dict[int, int] = {}
        """What a thread is called in this process, by what it was called before."""
        speaking.everybody.append(self)

    def __enter__(self) -> Any:
        former = runtime.thread_token()
        self._speaking.local.turns.append((self, former))
        # Another process knows nothing of what this thread holds as the former one.
        self._threads[former] = rename(self._threads.get(former, 0))
        return self

    def __exit__(self, *_: object) -> None:
        _, former = self._speaking.local.turns.pop()
        rename(former)

    def detach(self, target: Target, pin: Callable[[], object] | None = None, /) -> None:
        """As `runtime.Client.detach`."""
        raise NotImplementedError


class CurrentClient:
    """What proxies take for the client of this process: that of the calling thread, as far as it is another one."""

    closed = False

    def __init__(self) -> None:
        self.everybody: list[Speaker] = []
        """All clients. The first is that of every thread that has entered no other."""
        self.local = _ClientStack()

    def __getattr__(self, name: str) -> Any:
        turns = self.local.turns
        return getattr(turns[-1][0] if turns else self.everybody[0], name)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Detaches from all clients, since a proxy's finalizer does not know whose it was."""
        for speaker in self.everybody:
            speaker.detach(target, pin)
