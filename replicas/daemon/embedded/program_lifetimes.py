# SPDX-License-Identifier: Apache-2.0
"""Ends the unnamed objects of the embedded group when the programs that used them have exited.

A script that is run a second time must get fresh objects, and not the Event that its first run has set. But the
successive workers of a web server must share their objects, even if no worker runs for a moment, and the server's main
process uses none. Sessions cannot tell these cases apart, and a server knows nothing else. The embedded replica can see
its clients' processes, so it goes by those.

- A *program* is a process together with all that it forks, or starts by `multiprocessing`.
- An *owner* is what unnamed objects belong to: a namespace, the run of a module, or a process. A string, its *key*,
  identifies it.
- A *user* of an owner is a process of a program that has used the owner's objects.
- An owner without sessions is *idle*. An owner that has ended, but whose objects still exist, is *finished*.

An idle owner ends with the last of its users. `NamespaceUsers` tracks the users, and `OwnerWatch` submits the commands
that end an owner. `ProgramPresence` tells whether the program of a session still runs, even if this replica has never
seen that program.
"""

import contextlib
import os
import re
import time
from collections import ChainMap
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Final

from dthreading._system.modules.module_names import REMOTE_RUN, XDIST_RUN, is_in_run, run_in
from dthreading._system.nonces import pid_space_in, presence_of, process_in, program_in
from dthreading._system.os_calls import boottime
from dthreading._system.platforms import IS_LINUX
from dthreading._system.processes import (
    TICKS_PER_SECOND,
    UNKNOWN_START,
    Process,
    find,
    forks_of,
    is_alive,
    pid_space,
    program_of,
)
from dthreading._system.session_processes import EMBEDDED_PID_SPACE, PRESENT, nonce_of
from dthreading._system.start_directory import BEGAN_S
from replicas.daemon.process.loop import Loop
from replicas.daemon.process.process_watch import ProcessWatch
from replicas.machine import lifetimes
from replicas.machine.core import Machine
from replicas.machine.lifetimes import is_process
from replicas.machine.log_commands import Finish, Forget, Reset
from replicas.machine.reports.warnings import data_of_run
from replicas.machine.sessions import Session
from replicas.replica.core import Replica

# --- the processes that use each owner


@dataclass(slots=True)
class _KnownOwner:
    """An owner of which this replica has seen a user."""

    users: set[str] = field(default_factory=set)
    stack: int | None = None
    """If the owner is a process, its stack address. Forks inherit the address, and are found by it."""


def _pid_of(user: str) -> int:
    return int(user.partition(".")[0])


def _worker_of(process: Process, run: str) -> Process:
    """Returns the remote worker of pytest-xdist that is this process, or has passed the run's id down to it."""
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
        self._awaiting_end_notice: dict[int, str] = {}
        """By pid, the running users for which `note_end` has not been called since they were last seen."""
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
        self._mark_running(user, now_s)

    def is_user(self, pid: int, key: str) -> bool:
        """Whether the process that was last seen running with this pid is a user of the owner."""
        owner = self._owners.get(key)
        return owner is not None and self._awaiting_end_notice.get(pid) in owner.users

    def _add_users(self, owner: _KnownOwner, users: list[str], now_s: float) -> None:
        owner.users.update(users)
        for user in users:
            self._mark_running(user, now_s)
            self._on_user(_pid_of(user))

    def _mark_running(self, user: str, now_s: float) -> None:
        self._running_seen_s[user] = now_s
        self._awaiting_end_notice[_pid_of(user)] = user

    def note_end(self, pid: int, now_s: float) -> None:
        """Notes that a process has run until now, because its connection or the process itself has just ended.

        A poll alone would date the end up to a second too early, and a process that started in that second would not
        continue the run. Only the first notice counts, since the replica may be slow to get to the second.
        """
        if (user := self._awaiting_end_notice.pop(pid, None)) in self._running_seen_s:
            self._running_seen_s[user] = now_s

    def poll(self, now_s: float) -> None:
        """Notes which users are running now."""
        for user in list(self._running_seen_s):
            if is_alive(user):
                self._mark_running(user, now_s)
            else:
                if self._awaiting_end_notice.get(_pid_of(user)) == user:
                    del self._awaiting_end_notice[_pid_of(user)]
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
        """Returns when a user of that owner was last seen running, or None if no user is known."""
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
        return [
            key
            for key, owner in self._owners.items()
            if user in owner.users and not self._any_keeps_running(owner.users)
        ]

    def _any_keeps_running(self, users: set[str]) -> bool:
        """Whether one of the users is running and has not announced its exit."""
        return any(map(is_alive, users - self._exiting))


# --- runs that ended while no replica ran

AGO_MS_MAX: Final = 12 * 3600 * 1000
"""How far a run's end is dated back: half of UNUSED_US_MAX, so that a surviving fork has time to return."""


def is_of_other_boot(space: bytes, our_space: bytes) -> bool:
    """Whether both pid spaces name a boot, and not the same. A program's id may stand for its pid space."""
    boot, _, namespace = space.partition(b" ")
    our_boot, _, _ = our_space.partition(b" ")
    return bool(boot and namespace and our_boot) and boot != our_boot


def commands_ending_earlier_runs(machine: Machine, dead: Iterable[Session]) -> Iterator[Finish | Reset]:
    """Yields the commands that end the runs whose programs ended while no replica ran, as in a reboot.

    The log has the ids of each run's programs. On Linux, a program's id names its boot. Other systems have no such
    name, and their boot time moves with the clock. So there a run ends if all its programs have exited, which neither a
    stepped clock nor a sleep can cause.

    Submit these commands after those that end the `dead` sessions. They spare an owner that has another session.
    """
    ours = pid_space()
    owners = machine.registry.owners
    used_before_boot: set[str] = set()
    for session in dead:
        if is_of_other_boot(pid_space_in(session.nonce), ours):
            used_before_boot.update(session.namespaces, session.owners)
    for key, owner in owners.items():
        if not owner.programs:  # its sessions have sent no notes
            if key in used_before_boot and not is_process(key):
                yield Reset(key, owner.epoch, *machine.ballot_in_force)
        elif all(is_of_other_boot(program.encode(), ours) for program in owner.programs):
            yield Reset(key, owner.epoch, *machine.ballot_in_force)
        elif key not in owners.finished and all(map(_has_exited, owner.programs)):
            # There may have been no reboot. A `Finish` keeps the objects for forks and for older processes.
            yield Finish(key, owner.epoch, min(map(_age_ms, owner.programs)), *machine.ballot_in_force)


def _has_exited(program: str) -> bool:
    """Whether the program's id has no pid space, as outside Linux, and its first process is gone."""
    return program.startswith(" ") and not is_alive(program.lstrip())


def _age_ms(program: str) -> int:
    """How long ago the program began; AGO_MS_MAX if that is longer or unknown, as after the clock was set back."""
    _, _, began = program.rpartition(".")
    replica = find(os.getpid())
    if replica is None or not began.isdecimal() or int(began) > replica.began:
        return AGO_MS_MAX
    age_s = (replica.began - int(began)) / TICKS_PER_SECOND + boottime() - BEGAN_S
    return min(int(1000 * age_s), AGO_MS_MAX)


# --- classes of finished test runs

LATEST_CLASSES_SPARED: Final = 500
"""The number of the latest classes of test runs that are never forgotten.

A child may outlive its runner, and would have to register a forgotten class again.
"""

FORGOTTEN_AT_ONCE: Final = 50
"""The most classes that are forgotten together, since each takes a pass over all objects."""

_RUNNER: Final = re.compile(r" \(test run (\d+\.\d+)\)")
"""Finds the runner's process in a namespace. A run of remote workers names none."""


def classes_to_forget(machine: Machine) -> list[tuple[str, str]]:
    """Returns the oldest classes of test runs whose runner has exited, and whose namespace is no longer used.

    Each test run has namespaces of its own, and registers its classes there. Its objects end with it, but its classes
    would add up to `CLASSES_MAX`. A client that still needs a forgotten class registers it again.
    """
    registry = machine.registry
    is_running = cache(is_alive)  # a run may have many classes

    def has_ended(namespace: str) -> bool:
        is_used = namespace in registry.owners or namespace in registry.usages
        return not is_used and not any(map(is_running, _RUNNER.findall(namespace)))

    # A former version of a class is removed together with the present one.
    former = {old.key for versions in machine.classes.former.values() for old in versions.values()}
    of_runs = [key for key in machine.classes.definitions if is_in_run(key[0]) and key not in former]
    ended = ((namespace, name) for namespace, name in of_runs[:-LATEST_CLASSES_SPARED] if has_ended(namespace))
    return list(islice(ended, FORGOTTEN_AT_ONCE))


# --- ending the owners

WATCHED_MAX: Final = 64
"""The most users whose exits are watched, since each takes a descriptor. The others' connections show theirs."""


class OwnerWatch:
    """Proposes the end of idle owners whose users have exited.

    Args:
        linger_s: how long an owner without known users is kept.
        wake: schedules an iteration of the replica. It is called before a command is given to the core.
        loop: reports the exits of users.

    """

    def __init__(self, linger_s: float, wake: Callable[[], object], loop: Loop) -> None:
        self._linger_s = linger_s
        self._wake = wake
        self._users = NamespaceUsers(linger_s, self._watch)
        self._exits = ProcessWatch(loop, WATCHED_MAX, self.note_end) if IS_LINUX else None
        self._ending: dict[str, int] = {}
        """The owners whose end may not be applied yet, with their epochs, which change when a session joins."""

    def add_user(self, core: Replica, pid: int, keys: Iterable[str], *, is_new_connection: bool = False) -> None:
        """Records the program of `pid` as a user of these owners.

        An owner whose earlier users have all exited is ended first, so that the new program gets fresh objects.

        Asking the system about a process costs more than the rest of an attachment. So a known user is looked up again
        only for a new connection, whose pid may have passed to another process.
        """
        for key in keys:
            self._end_if_unused(core, key)
            if is_new_connection or not self._users.is_user(pid, key):
                self._users.add(pid, key, time.monotonic())

    def _watch(self, pid: int) -> None:
        """Arranges to hear of a user's exit. A parent may have no connection whose end would show it."""
        if self._exits is not None:
            self._exits.watch({pid: pid})

    def note_end(self, pid: int) -> None:
        """Notes that a process or its connection has just ended."""
        self._users.note_end(pid, time.monotonic())

    def close(self) -> None:
        if self._exits is not None:
            self._exits.close()

    def end_earlier_runs(self, core: Replica, dead: Iterable[Session]) -> None:
        """Ends the runs that ended while no replica ran. The ends of the `dead` sessions must have been submitted."""
        for command in commands_ending_earlier_runs(core.machine, dead):
            self._wake()
            self._ending[command.owner] = command.epoch
            core.submit_own(command)

    def poll(self, core: Replica) -> None:
        """Ends all idle owners whose users have exited, and forgets old classes of test runs."""
        owners = core.machine.registry.owners
        self._ending = {key: epoch for key, epoch in self._ending.items() if key in owners.idle}
        self._users.poll(time.monotonic())
        for key in owners.idle.keys() - owners.finished.keys():
            self._end_if_unused(core, key)
        if core.is_ready_leader:
            for namespace, name in classes_to_forget(core.machine):
                self._wake()
                core.submit_own(Forget(namespace, name))

    def sweep(self, machine: Machine) -> None:
        """Forgets the owners that have ended, and the users that have exited."""
        self._users.sweep(machine.registry.owners)

    def is_ending(self, machine: Machine, key: str) -> bool:
        """Whether the owner's end has been proposed, and no session has joined the owner since."""
        owner = machine.registry.owners.get(key)
        return owner is not None and self._ending.get(key) == owner.epoch

    def announce_exit(self, machine: Machine, pid: int) -> list[tuple[str, str, int]]:
        """Notes that a process is about to exit.

        Returns the kind, name and size of each unnamed queue or container that ends with it and is not empty.
        These tuples are sent to the process, as the answer to its query.
        """
        keys = [key for key in self._users.announce_exit(pid) if key in machine.registry.owners]
        return [data for key in keys for data in data_of_run(machine, key)]

    def _end_if_unused(self, core: Replica, key: str) -> None:
        """Proposes the end of an idle owner, unless one of its users still runs."""
        machine = core.machine
        now_s = time.monotonic()
        owners = machine.registry.owners
        can_end = key in owners.idle and key not in owners.finished
        if not can_end or self._users.must_keep(key, now_s):
            return
        seen_s = self._users.last_seen_s(key)
        if seen_s is None:  # no user is known, so the owner counts as having ended `linger_s` ago
            command = lifetimes.ending(machine, key, int(1000 * self._linger_s))
        elif lifetimes.is_process(key):
            # A process that we have seen exit cannot return, so its objects are dropped at once.
            command = Reset(key, owners.idle[key], *machine.ballot_in_force)
        else:
            command = lifetimes.ending(machine, key, int(1000 * (now_s - seen_s)))
        self._wake()
        self._ending[key] = owners.idle[key]
        if core.is_ready_leader:  # otherwise a later poll tries again, as for an owner without known users
            core.submit_own(command)
        self._users.forget(key)


# --- whether a session's program still runs

if IS_LINUX:
    import fcntl


class ProgramPresence:
    """Tells which programs of the embedded group run, and which have ended, even while no replica ran.

    On Linux, each program locks a file in the group's `directory` for as long as it runs. A program is identified by
    the nonce that opened its session, which encodes its pid and gives the name of that file. Within one boot, a missing
    file proves nothing.
    """

    def __init__(self, directory: Path) -> None:
        self._folder = directory / PRESENT
        with contextlib.suppress(OSError):  # without the folder, sessions end by their leases
            self._folder.mkdir(exist_ok=True)

    def has_ended(self, nonce: bytes) -> bool:
        """Whether the program with this nonce is known to have ended.

        An unlocked file is not enough, since a running program may have closed all its descriptors. So its process must
        also be gone, or be running another program.
        """
        if pid := process_in(nonce, EMBEDDED_PID_SPACE):  # outside Linux: no files, and all processes are visible
            process = find(pid)
            if process is None:
                return True
            is_same = program_in(nonce_of(process, EMBEDDED_PID_SPACE)) == program_in(nonce)
            return not is_same and process.began != UNKNOWN_START
        file = self._folder / presence_of(nonce)
        if is_of_other_boot(pid_space_in(nonce), pid_space()) and not os.path.lexists(file):
            return True  # the file is not synced, so a power cut may lose it
        process = find(process_in(nonce, pid_space()))
        if process is not None and program_in(nonce_of(process)) == program_in(nonce):
            return False
        return _is_unlocked(file)

    def is_running(self, nonce: bytes) -> bool:
        """Whether the program with this nonce is known to run, though it may be stopped."""
        space = pid_space() if IS_LINUX else EMBEDDED_PID_SPACE
        if pid := process_in(nonce, space):
            process = find(pid)
            if process is None:
                return False
            if program_in(nonce_of(process, space)) == program_in(nonce):
                return True
        return _is_locked(self._folder / presence_of(nonce))  # it is in another container, or cannot be inspected

    def sweep(self, nonces: Iterable[bytes]) -> None:
        """Removes the unlocked files, except those of `nonces`: `has_ended` still needs the files of open sessions."""
        needed = set(map(presence_of, nonces))
        with contextlib.suppress(OSError):
            for file in self._folder.iterdir():
                if file.name not in needed and _is_unlocked(file):
                    file.unlink()


def _is_locked(path: Path) -> bool:
    return isinstance(_error_of_locking(path), BlockingIOError)


def _is_unlocked(path: Path) -> bool:
    return _error_of_locking(path) is None


def _error_of_locking(path: Path) -> OSError | None:
    """Tries to lock the file for a moment. Returns the error, or None if that has succeeded."""
    if not IS_LINUX:
        return FileNotFoundError()  # clients lock no files there
    try:
        with path.open("r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return error
    return None
