# SPDX-License-Identifier: Apache-2.0
"""Tracks the programs that use the embedded group, as processes of this machine: unnamed objects live as long as they
do.

A program is a process with all that it forks, or starts by `multiprocessing`. So one worker of a web server after
another finds the same unnamed objects, though the server itself may have used none of them; and a script that is run
again finds them as new.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading._system.modules.module_names import run_in
from dthreading._system.processes import find, is_alive

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["NamespaceUsers"]

FORK_SERVER: Final = "from multiprocessing.forkserver import"
SPAWNED: Final = ("from multiprocessing.spawn import", FORK_SERVER)
"""How the `-c` argument begins with which `multiprocessing` starts an interpreter."""


class NamespaceUsers:
    """The processes that use each namespace.

    Args:
        grace_s: how long a namespace without known users is kept. It was used before this replica started, or by
            processes that it cannot see.

    """

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._users: dict[str, set[str]] = {}
        self._unknown_since: dict[str, float] = {}
        self._ending: set[str] = set()

    def uses(self, pid: int, namespace: str) -> None:
        """Notes that the process's program uses the namespace. `pid` 0: a process that the kernel cannot name."""
        if str(find(pid)) not in self._users.get(namespace, ()) and (program := set(program_of(pid))):
            self._users.setdefault(namespace, set()).update(program)

    def keep(self, namespace: str, now_s: float) -> bool:
        """Whether a namespace without sessions still has a live user."""
        run = run_in(namespace)
        if run:
            return is_alive(run)
        users = self._users.get(namespace)
        if users is None:
            return now_s - self._unknown_since.setdefault(namespace, now_s) < self._grace_s
        self._users[namespace] = users = {user for user in users if is_alive(user)}
        return bool(users)

    def forget(self, namespace: str) -> None:
        """Forgets a namespace that was reset."""
        self._users.pop(namespace, None)
        self._unknown_since.pop(namespace, None)

    def ends(self, pid: int) -> list[str]:
        """Notes that the process is about to end. Returns the namespaces of which it is the last user."""
        process = str(find(pid))
        self._ending = {process, *filter(is_alive, self._ending)}
        return [
            namespace
            for namespace, users in self._users.items()
            if process in users and not any(user not in self._ending and is_alive(user) for user in users)
        ]


def program_of(pid: int) -> Iterator[str]:
    """That process, and its ancestors that forked it or started it through `multiprocessing`."""
    process = find(pid)
    while process is not None:
        words = process.words
        if not any(word.startswith(FORK_SERVER) for word in words):  # the fork server briefly outlives its program
            yield str(process)
        above = find(process.parent)
        if above is None:
            return
        is_forked = process.stack == above.stack != 0
        if not is_forked and not any(word.startswith(SPAWNED) for word in words):
            return
        process = above
