# SPDX-License-Identifier: Apache-2.0
"""Tracks the programs that use the embedded group, since unnamed objects live as long as they do.

A program is a process with all that it forks, or starts by `multiprocessing`. Successive workers of a web server
therefore share their unnamed objects, even if the server's main process uses none. A script that is run a second time
is a new program, and gets new objects.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Container

from dthreading._system.modules.module_names import run_in
from dthreading._system.processes import find, forks_of, is_alive, program_of
from replicas.machine.lifetimes import is_process

__all__ = ["NamespaceUsers"]


class NamespaceUsers:
    """The processes that keep each owner of unnamed objects alive.

    An owner is a namespace, a run or a process, and is identified by its key. A user is a process, as a string that
    stays unique when its pid is reused.

    Args:
        grace_s: how long an owner without known users is kept. It was used before this replica started, or by
            processes that it cannot see.

    """

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._users: dict[str, set[str]] = {}
        """The users of each owner."""
        self._unknown_since: dict[str, float] = {}
        """By owner without known users, when its grace began."""
        self._exiting: set[str] = set()
        """The users that have announced their exit."""
        self._running_seen_s: dict[str, float] = {}
        """When each user that may still run was last seen running."""
        self._exited_seen_s: dict[str, float] = {}
        """When each user that has exited was last seen running."""
        self._stacks: dict[str, int] = {}
        """For each owner that is a process, its stack address. Forks inherit the address, and are found by it."""

    def add(self, pid: int, key: str, now_s: float) -> None:
        """Records the processes of `pid`'s program as users of the owner. An unknown pid, such as 0, is ignored."""
        process = find(pid)
        if process is None:
            return
        if is_process(key) and not process.stack:  # its forks cannot be found, so the grace period must decide
            return
        if str(process) not in self._users.get(key, ()):
            program = list(program_of(pid))
            self._users.setdefault(key, set()).update(program)
            self._running_seen_s.update(dict.fromkeys(program, now_s))
            if is_process(key):
                self._stacks[key] = process.stack
        self._running_seen_s[str(process)] = now_s

    def poll(self, now_s: float) -> None:
        """Notes which users are running now."""
        for user in list(self._running_seen_s):
            if is_alive(user):
                self._running_seen_s[user] = now_s
            else:
                self._exited_seen_s[user] = self._running_seen_s.pop(user)

    def must_keep(self, key: str, now_s: float) -> bool:
        """Whether an owner without sessions must be kept, because a user may still be running.

        The first call for an owner without known users starts its grace period. When all users of a process have
        exited, its surviving forks become its users.
        """
        test_runner = run_in(key)  # the namespace of a test run names the process that it lasts for
        if test_runner:
            return is_alive(test_runner)
        users = self._users.get(key)
        if users is None:
            since_s = self._unknown_since.setdefault(key, now_s)
            return now_s - since_s < self._grace_s
        if any(user in self._running_seen_s and is_alive(user) for user in users):
            return True
        if key not in self._stacks:
            return False
        return self._adopt_forks(key, now_s)

    def _adopt_forks(self, key: str, now_s: float) -> bool:
        """For an owner that is a process, adds its running forks to its users. Returns whether there are any."""
        forks = [str(fork) for fork in forks_of(self._stacks[key])]
        self._users[key].update(forks)
        self._running_seen_s.update(dict.fromkeys(forks, now_s))
        return bool(forks)

    def last_seen_s(self, key: str) -> float | None:
        """When a user of that owner was last seen running; None if none is known."""
        seen_s = ChainMap(self._running_seen_s, self._exited_seen_s)
        return max((seen_s.get(user, 0.0) for user in self._users.get(key, ())), default=None)

    def forget(self, key: str) -> None:
        """Forgets an owner whose users have ended."""
        for table in self._users, self._unknown_since, self._stacks:
            table.pop(key, None)

    def sweep(self, keys: Container[str]) -> None:
        """Forgets the owners that are not in `keys`, and users that have exited.

        Each owner keeps the user that exited last, which `last_seen_s` needs.
        """
        for key in [*self._users, *self._unknown_since]:
            if key not in keys:
                self.forget(key)
        self._forget_exited_users()

    def _forget_exited_users(self) -> None:
        """Removes from each owner the users that have exited, except the one that was seen last."""
        seen_s, self._exited_seen_s = self._exited_seen_s, {}
        for users in self._users.values():
            ended = [user for user in users if user in seen_s]
            if ended:
                last = max(ended, key=lambda user: seen_s[user])
                users.difference_update(user for user in ended if user != last)
                self._exited_seen_s[last] = seen_s[last]

    def announce_exit(self, pid: int) -> list[str]:
        """Notes that the process is about to end. Returns the owners of which it is the last user."""
        process = str(find(pid))  # an unknown pid gives "None", which matches no user
        self._exiting = {process, *filter(is_alive, self._exiting)}
        return [key for key, users in self._users.items() if process in users and not self._any_stays(users)]

    def _any_stays(self, users: set[str]) -> bool:
        """Whether one of the users is running and has not announced its exit."""
        return any(map(is_alive, users - self._exiting))
