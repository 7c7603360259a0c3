# SPDX-License-Identifier: Apache-2.0
"""The process: its one client, made on first use; what happens at fork and at exit.

Importing this opens nothing and starts nothing.
"""

from __future__ import annotations

import atexit
import os
import sys
from typing import TYPE_CHECKING, Final

from dthreading import config
from dthreading.connection.client import TIMEOUT_MAX, Client
from dthreading.connection.thread_ids import renumber, thread_token

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.session import Target

__all__ = ["TIMEOUT_MAX", "Client", "client", "drop", "forking_thread", "has_group", "last_words", "thread_token"]

_CLIENT: Final = "client"
_clients: Final[dict[str, Client]] = {}
"""The one client of this process, in a dictionary since `setdefault` is atomic: a signal handler may be the second."""


def client() -> Client:
    """The process's client for the configured group: made on first use, and anew in a forked child."""
    if _first_thread[0][0] != _getpid():
        _after_fork_in_child()
    present = _clients.get(_CLIENT)
    if present is not None:
        if not present.closed:
            return present
        _clients.pop(_CLIENT, None)
    made = _clients.setdefault(_CLIENT, Client(config.bind()))
    util = sys.modules.get("multiprocessing.util")
    if util is not None:
        _hook_multiprocessing(made)
        # A child that gets a proxy as an argument has a client before multiprocessing forgets all finalizers, which it
        # takes for its parent's, and then runs these.
        util.register_after_fork(made, _hook_multiprocessing)
    return made


def drop(target: Target, pin: Callable[[], object] | None = None) -> None:
    """A proxy of `target` is gone: `Client.detach`, where there is a client. For finalizers."""
    present = _clients.get(_CLIENT)
    if present is not None:
        present.detach(target, pin)


def has_group() -> bool:
    """Whether this process has met it."""
    present = _clients.get(_CLIENT)
    return present is not None and present.session != 0


_getpid: Final = os.getpid
_first_thread: Final = [(_getpid(), 0)]
"""This process, and which of its parent's threads has forked it."""


def forking_thread() -> int:
    """In a forked child: the number that its first thread had in the parent."""
    return _first_thread[0][1]


last_words: Final[list[Callable[[], object]]] = []
"""Called at the end of the process, while it still has its session."""


def _at_exit() -> None:
    for say in last_words:
        say()
    present = _clients.get(_CLIENT)
    if present is not None:
        present.say_goodbye()


def _hook_multiprocessing(_: Client) -> None:
    """Children that `multiprocessing` has forked end without `atexit`, but run these."""
    sys.modules["multiprocessing.util"].Finalize(None, _at_exit, exitpriority=-100)


def _after_fork_in_child() -> None:
    """Once in each child, by whoever comes first: hooks that were there before ours may use a lock of ours."""
    if _first_thread[0][0] != _getpid():
        parents = dict(_clients)
        _clients.clear()
        _first_thread[0] = (_getpid(), renumber())
        for client in parents.values():
            client.after_fork()


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
