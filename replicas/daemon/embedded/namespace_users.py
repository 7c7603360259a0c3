# SPDX-License-Identifier: Apache-2.0
"""Tracks the programs that use the embedded group, since unnamed objects live as long as they do.

A program is a process with all that it forks, or starts by `multiprocessing`. Successive workers of a web server
therefore share their unnamed objects, even if the server's main process uses none. A script that is run a second time
is a new program, and gets new objects.
"""

from collections import ChainMap
from collections.abc import Callable, Container
from dataclasses import dataclass, field

from dthreading._system.modules.module_names import REMOTE_RUN, XDIST_RUN, run_in
from dthreading._system.processes import Process, find, forks_of, is_alive, program_of
from replicas.machine.lifetimes import is_process

__all__ = ["NamespaceUsers"]


@dataclass(slots=True)
class _KnownOwner:
    """An owner of which this replica has seen a user."""

    users: set[str] = field(default_factory=set)
    stack: int | None = None
    """If the owner is a process, its stack address. Forks inherit the address, and are found by it."""


def _pid_of(user: str) -> int:
    return int(user.partition(".")[0])


def _worker_of(process: Process, run: str) -> Process:
    """The remote worker of pytest-xdist that is this process, or from which it has inherited the id of the run."""
    while process.environment.get(XDIST_RUN) == run.removeprefix(REMOTE_RUN):
        parent = find(process.parent)
        if parent is None or parent.pid == 1:  # an orphan's new parent would keep the run for ever
            break
        process = parent
    return process


class NamespaceUsers:
    """The processes that keep each owner of unnamed objects alive.

    An owner is a namespace, a run or a process, and is identified by its key. A user is a process, as a string that
    stays unique when its pid is reused.

    Args:
        grace_s: how long an owner without known users is kept. It was used before this replica started, or by
            processes that it cannot see.
        on_user: called with the pid of each new user of an owner.

    """

    def __init__(self, grace_s: float, on_user: Callable[[int], None] = lambda _: None) -> None:
        self._on_user = on_user
        self._grace_s = grace_s
        self._owners: dict[str, _KnownOwner] = {}
        self._grace_began_s: dict[str, float] = {}
        """By key, when the grace period began. It counts only while the key is not in `_owners`."""
        # By user, when it was last seen running. `poll` moves a user that has exited from the first to the second.
        self._running_seen_s: dict[str, float] = {}
        self._exited_seen_s: dict[str, float] = {}
        self._unended: dict[int, str] = {}
        """By pid, the running users whose end `note_end` has not been told of since they were last seen."""
        self._exiting: set[str] = set()
        """The users that have announced their exit."""

    def add(self, pid: int, key: str, now_s: float) -> None:
        """Records the processes of `pid`'s program as users of the owner. An unknown pid, such as 0, is ignored."""
        process = find(pid)
        if process is None:
            return
        if is_process(key) and not process.stack:  # its forks cannot be found, so the grace period must decide
            return
        owner = self._owners.setdefault(key, _KnownOwner())
        user = str(process)
        if user not in owner.users:
            self._add_users(owner, list(program_of(pid)), now_s)
            if run_in(key).startswith(REMOTE_RUN):
                self._add_users(owner, [str(_worker_of(process, run_in(key)))], now_s)
            if is_process(key):
                owner.stack = process.stack
        self._see(user, now_s)

    def _add_users(self, owner: _KnownOwner, users: list[str], now_s: float) -> None:
        owner.users.update(users)
        for user in users:
            self._see(user, now_s)
            self._on_user(_pid_of(user))

    def _see(self, user: str, now_s: float) -> None:
        self._running_seen_s[user] = now_s
        self._unended[_pid_of(user)] = user

    def note_end(self, pid: int, now_s: float) -> None:
        """Notes that a process has run until now, as its connection or the process itself has just ended.

        A poll alone would date its end up to a second too early, and a process that started in that second would not
        continue its run. Only the first notice counts, since the replica may be slow to get to the second.
        """
        if (user := self._unended.pop(pid, None)) in self._running_seen_s:
            self._running_seen_s[user] = now_s

    def poll(self, now_s: float) -> None:
        """Notes which users are running now."""
        for user in list(self._running_seen_s):
            if is_alive(user):
                self._see(user, now_s)
            else:
                if self._unended.get(_pid_of(user)) == user:
                    del self._unended[_pid_of(user)]
                self._exited_seen_s[user] = self._running_seen_s.pop(user)

    def must_keep(self, key: str, now_s: float) -> bool:
        """Whether an owner without sessions must be kept, because a user may still be running.

        The first call for an owner without known users starts its grace period. When all users of a process have
        exited, its surviving forks become its users.
        """
        test_runner = run_in(key)  # the namespace of a test run names the process that it lasts for
        if test_runner and not test_runner.startswith(REMOTE_RUN):
            return is_alive(test_runner)
        owner = self._owners.get(key)
        if owner is None:
            began_s = self._grace_began_s.setdefault(key, now_s)
            return now_s - began_s < self._grace_s
        # A user may have exited since the last poll, so the system is asked again.
        if any(user in self._running_seen_s and is_alive(user) for user in owner.users):
            return True
        if owner.stack is None:
            return False
        forks = [str(fork) for fork in forks_of(owner.stack)]
        self._add_users(owner, forks, now_s)
        return bool(forks)

    def last_seen_s(self, key: str) -> float | None:
        """When a user of that owner was last seen running; None if none is known."""
        owner = self._owners.get(key)
        if owner is None:
            return None
        seen_s = ChainMap(self._running_seen_s, self._exited_seen_s)
        return max((seen_s.get(user, 0.0) for user in owner.users), default=None)

    def forget(self, key: str) -> None:
        """Forgets an owner whose users have ended."""
        self._owners.pop(key, None)
        self._grace_began_s.pop(key, None)

    def sweep(self, keys: Container[str]) -> None:
        """Forgets the owners that are not in `keys`, and users that have exited.

        Each owner keeps the user that exited last, which `last_seen_s` needs.
        """
        for key in [*self._owners, *self._grace_began_s]:
            if key not in keys:
                self.forget(key)
        self._forget_exited_users()

    def _forget_exited_users(self) -> None:
        """Removes from each owner the users that have exited, except the one that was seen last."""
        seen_s, self._exited_seen_s = self._exited_seen_s, {}
        for owner in self._owners.values():
            ended = [user for user in owner.users if user in seen_s]
            if ended:
                last = max(ended, key=lambda user: seen_s[user])
                owner.users.difference_update(user for user in ended if user != last)
                self._exited_seen_s[last] = seen_s[last]

    def announce_exit(self, pid: int) -> list[str]:
        """Notes that the process is about to end. Returns the owners of which it is the last user."""
        process = find(pid)
        self._exiting = set(filter(is_alive, self._exiting))
        if process is None:
            return []
        user = str(process)
        self._exiting.add(user)
        return [key for key, owner in self._owners.items() if user in owner.users and not self._any_stays(owner.users)]

    def _any_stays(self, users: set[str]) -> bool:
        """Whether one of the users is running and has not announced its exit."""
        return any(map(is_alive, users - self._exiting))
