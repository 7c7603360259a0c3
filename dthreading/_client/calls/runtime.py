# SPDX-License-Identifier: Apache-2.0
"""The process's one client, created on first use, and what happens to it at fork and at exit.

Importing this opens nothing and starts nothing.
"""

from __future__ import annotations

import atexit
import os
import sys
from typing import TYPE_CHECKING, Final

from dthreading._client.calls.client import TIMEOUT_MAX, Client
from dthreading._client.process import logger
from dthreading._client.process.thread_ids import renumber, thread_token
from dthreading._client.settings import config

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.session.calls import Target

__all__ = ["TIMEOUT_MAX", "Client", "client", "drop", "exit_hooks", "forking_thread", "has_group", "thread_token"]

_CLIENT: Final = "client"
_clients: Final[dict[str, Client]] = {}
"""The client of this process. A dict, since `setdefault` is atomic: a signal handler may race to create it."""


def client() -> Client:
    """The process's client for the configured group: made on first use, and anew in a forked child."""
    if _process[0].pid != _getpid():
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
        # A child that gets a proxy as an argument creates its client before multiprocessing clears the finalizers
        # inherited from the parent. So register again after that.
        util.register_after_fork(made, _hook_multiprocessing)
    return made


def drop(target: Target, pin: Callable[[], object] | None = None) -> None:
    """Calls `Client.detach` if there is a client. For the finalizers of proxies."""
    present = _clients.get(_CLIENT)
    if present is not None:
        present.detach(target, pin)


def has_group() -> bool:
    """Whether this process has a session with its group."""
    present = _clients.get(_CLIENT)
    return present is not None and present.session != 0


class _Process:
    """The process's pid, and the token of the parent's thread that forked it."""

    def __init__(self, pid: int, forking_thread: int) -> None:
        self.pid, self.forking_thread = pid, forking_thread


_getpid: Final = os.getpid
_process: Final = [_Process(_getpid(), 0)]


def forking_thread() -> int:
    """In a forked child: the token that its first thread had in the parent."""
    return _process[0].forking_thread


exit_hooks: Final[list[Callable[[], object]]] = []
"""Called at exit, while the process still has its session."""


def _at_exit() -> None:
    for hook in exit_hooks:
        hook()
    present = _clients.get(_CLIENT)
    if present is not None:
        present.say_goodbye()
    logger.finish()


def _hook_multiprocessing(_: Client) -> None:
    """Children of `multiprocessing` exit without `atexit`, but run its finalizers."""
    sys.modules["multiprocessing.util"].Finalize(None, _at_exit, exitpriority=-100)


def _after_fork_in_child() -> None:
    """Runs once in each child. `client` calls it too: fork hooks registered before ours may use our locks."""
    if _process[0].pid != _getpid():
        parents = dict(_clients)
        _clients.clear()
        _process[0] = _Process(_getpid(), renumber())
        for client in parents.values():
            client.after_fork()


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
