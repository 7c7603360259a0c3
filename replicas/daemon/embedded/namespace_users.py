# SPDX-License-Identifier: Apache-2.0
"""Tracks the programs that use the embedded group, as processes of this machine: unnamed objects live as long as they
do.

A program is a process with all that it forks, or starts by `multiprocessing`. So one worker of a web server after
another finds the same unnamed objects, though the server itself may have used none of them; and a script that is run
again finds them as new.
"""

from __future__ import annotations

from collections.abc import Container

from dthreading._system.modules.module_names import run_in
from dthreading._system.processes import find, forks_of, is_alive, program_of
from replicas.machine.lifetimes import is_process

__all__ = ["NamespaceUsers"]


class NamespaceUsers:
    """The processes that use each namespace, or count for another owner.

    Args:
        grace_s: how long an owner without known users is kept. It was used before this replica started, or by
            processes that it cannot see.

    """

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._users: dict[str, set[str]] = {}
        self._unknown_since: dict[str, float] = {}
        self._ending: set[str] = set()
        self._alive_s: dict[str, float] = {}
        """When each user that may still run was last seen running."""
        self._ended_s: dict[str, float] = {}
        """The same for those that have exited."""
        self._stacks: dict[str, int] = {}
        """By the key of a process, the address that it shares with its forks."""

    def uses(self, pid: int, key: str, now_s: float) -> None:
        """Notes that the process's program counts for that owner. `pid` 0: a process that the kernel cannot name."""
        if (process := find(pid)) is None or (is_process(key) and not process.stack):  # its forks could not be found
            return
        if str(process) not in self._users.get(key, ()):
            program = list(program_of(pid))
            self._users.setdefault(key, set()).update(program)
            self._alive_s.update(dict.fromkeys(program, now_s))
            if is_process(key):
                self._stacks[key] = process.stack
        self._alive_s[str(process)] = now_s

    def look(self, now_s: float) -> None:
        """Notes which users are running now."""
        for user in list(self._alive_s):
            if is_alive(user):
                self._alive_s[user] = now_s
            else:
                self._ended_s[user] = self._alive_s.pop(user)

    def keep(self, key: str, now_s: float) -> bool:
        """Whether an owner without sessions still has a live user. A process's forks count for it."""
        run = run_in(key)
        if run:
            return is_alive(run)
        users = self._users.get(key)
        if users is None:
            return now_s - self._unknown_since.setdefault(key, now_s) < self._grace_s
        if any(user in self._alive_s and is_alive(user) for user in users):
            return True
        forks = list(map(str, forks_of(self._stacks[key]))) if key in self._stacks else []
        users.update(forks)
        self._alive_s.update(dict.fromkeys(forks, now_s))
        return bool(forks)

    def last_seen_s(self, key: str) -> float | None:
        """When a user of that owner was last seen running; None if none is known."""
        times = [self._alive_s.get(user) or self._ended_s.get(user, 0.0) for user in self._users.get(key, ())]
        return max(times, default=None)

    def forget(self, key: str) -> None:
        """Forgets an owner whose users have ended."""
        for table in self._users, self._unknown_since, self._stacks:
            table.pop(key, None)

    def sweep(self, keys: Container[str]) -> None:
        """Forgets all owners but these, and all but the last to have exited among the users of each."""
        for key in [key for key in (*self._users, *self._unknown_since) if key not in keys]:
            self.forget(key)
        ended_s, self._ended_s = self._ended_s, {}
        for users in self._users.values():
            if ended := {user: ended_s[user] for user in users if user in ended_s}:
                last = max(ended, key=ended.__getitem__)
                users -= ended.keys() - {last}  # noqa: PLW2901 - in place
                self._ended_s[last] = ended[last]

    def ends(self, pid: int) -> list[str]:
        """Notes that the process is about to end. Returns the namespaces of which it is the last user."""
        process = str(find(pid))
        self._ending = {process, *filter(is_alive, self._ending)}
        return [
            namespace
            for namespace, users in self._users.items()
            if process in users and not any(user not in self._ending and is_alive(user) for user in users)
        ]
