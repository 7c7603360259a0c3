# SPDX-License-Identifier: Apache-2.0
"""Processes of this machine, as Linux shows them in /proc. Clients and replicas name one by its pid and start time,
since pids are reused.
"""

# ruff: noqa: PTH108, PTH115, PTH116, PTH208, UP020, UP029 - pathlib costs more than the reading; and `io.open` is not
# affected when a user's test patches the builtin `open`

import contextlib
import os
from collections.abc import Iterator
from io import open
from typing import Final, NamedTuple

from dthreading._system.nonces import RANDOM_BYTES, marked, nonce, pid_space_in, process_in

__all__ = [
    "PRESENT", "Process", "contained", "find", "forks_of", "fresh_nonce", "has_fork_without", "is_alive", "lock_file",
    "nonce_of", "own_program", "pid_space", "program_of", "stack_of",
]  # fmt: skip

PRESENT: Final = "present"
"""The folder in the embedded group's directory in which each running program holds a lock file."""

NEWEST: Final = 200
"""How many of the newest processes are searched for a session's process in a container; takes up to a millisecond."""

FORK_SERVER: Final = "from multiprocessing.forkserver import"
SPAWNED: Final = ("from multiprocessing.spawn import", FORK_SERVER)
"""How the `-c` argument begins with which `multiprocessing` starts an interpreter."""


class Process(NamedTuple):
    """A running process."""

    pid: int
    began: int
    """Its start time, in clock ticks since boot."""
    parent: int
    stack: int
    """The address of its stack, which is randomized at each `exec` and inherited by forks."""

    def __str__(self) -> str:
        return f"{self.pid}.{self.began}"

    @property
    def words(self) -> list[str]:
        """Its command line."""
        return _strings(f"/proc/{self.pid}/cmdline")

    @property
    def environment(self) -> dict[str, str]:
        """Its environment at the last `exec`."""
        return dict(pair for text in _strings(f"/proc/{self.pid}/environ") if len(pair := text.split("=", 1)) == 2)


def find(pid: int) -> Process | None:
    """The process with that pid, if it is running."""
    return _read(pid, f"/proc/{pid}/stat")


def _read(pid: int, path: str) -> Process | None:
    try:
        with open(path, "rb") as file:
            # The second field is the program's name in parentheses, and may hold anything.
            fields = file.read().rpartition(b")")[2].split()
    except OSError:
        return None
    return None if fields[0] in {b"Z", b"X"} else Process(pid, int(fields[19]), int(fields[1]), int(fields[25]))


def is_alive(name: str) -> bool:
    """Whether the process of that name, as `str` gives it, still runs."""
    pid, _, _ = name.partition(".")
    return pid.isdecimal() and str(find(int(pid))) == name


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


def own_program() -> str:
    """Names the first process of this one's program, uniquely among all machines; "" if the system does not tell."""
    program = list(program_of(os.getpid())) if _is_our_proc() else []
    return f"{pid_space().decode()} {program[-1]}" if program else ""


def forks_of(stack: int) -> list[Process]:
    """The running processes whose stack has that address, which only a fork passes on."""
    processes = map(find, map(int, filter(str.isdecimal, os.listdir("/proc"))))
    return [process for process in processes if process is not None and process.stack == stack]


def has_fork_without(process: Process, descriptor: int) -> bool:
    """Whether a fork that is younger than `process` lacks this descriptor of ours. It may be a sibling, since an orphan
    does not show whose descendant it is.
    """
    ours = _file_at(os.getpid(), descriptor)
    return any(
        (fork.began, fork.pid) > (process.began, process.pid)
        and _file_at(fork.pid, descriptor) != ours
        and stack_of(fork.pid) == process.stack  # it has not exited meanwhile
        for fork in (forks_of(process.stack) if process.stack else ())
    )


def _file_at(pid: int, descriptor: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/fd/{descriptor}")
    except OSError:
        return ""


def pid_space() -> bytes:
    """Identifies this boot and pid namespace; see `nonces`."""
    try:
        with open("/proc/sys/kernel/random/boot_id", "rb") as file:
            return b"%s %d" % (file.read().strip(), os.stat("/proc/self/ns/pid").st_ino)
    except OSError:
        return b""


def fresh_nonce() -> bytes:
    """A nonce for a session of this process."""
    return nonce_of(_read(os.getpid(), "/proc/self/stat") or Process(os.getpid(), 0, 0, 0))


def nonce_of(process: Process) -> bytes:
    """A nonce for a session of that process."""
    return nonce(marked(os.urandom(RANDOM_BYTES), process.began, process.stack), pid_space(), process.pid)


def contained(nonce: bytes) -> int:
    """The pid, as we see it, of a session's process that runs in a container visible to us; else 0."""
    boot, _, space = pid_space_in(nonce).partition(b" ")
    if not boot or boot != pid_space().partition(b" ")[0]:
        return 0
    inside = b"%d" % process_in(nonce, pid_space_in(nonce))
    with contextlib.suppress(OSError):
        numbers = os.listdir("/proc") if _is_our_proc() else []
        for pid in sorted(map(int, filter(str.isdecimal, numbers)), reverse=True)[:NEWEST]:
            with contextlib.suppress(OSError):  # it has exited, or is another user's
                if b"%d" % os.stat(f"/proc/{pid}/ns/pid").st_ino == space and _innermost_pid(pid) == inside:
                    return pid
    return 0


def stack_of(pid: int) -> int:
    """The process's stack address, which changes at `exec`; 0 if we cannot see it."""
    process = find(pid) if _is_our_proc() else None
    return 0 if process is None else process.stack


def _is_our_proc() -> bool:
    """Whether /proc shows our own pid namespace, and not another container's."""
    try:
        return os.readlink("/proc/self") == str(os.getpid())
    except OSError:
        return False


def _innermost_pid(pid: int) -> bytes | None:
    with open(f"/proc/{pid}/status", "rb") as file:
        return next((line.split()[-1] for line in file if line.startswith(b"NSpid:")), None)


def lock_file(path: str) -> int:
    """Makes the file, and returns a descriptor that has a shared lock on it.

    Raises:
        OSError: it cannot be made or locked, and is not there.

    """
    import fcntl  # noqa: PLC0415 - not every system has it

    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        os.unlink(path)
        raise
    return descriptor


def _strings(path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            return file.read().decode(errors="surrogateescape").split("\0")
    except OSError:
        return []
