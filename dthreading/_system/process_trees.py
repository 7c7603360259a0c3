# SPDX-License-Identifier: Apache-2.0
"""Finds, signals and reaps trees of processes, for `dthreading lock`, its watchdog, the executor and the test harness.

*Group* and *session* have their Unix meanings here. As for `os.kill`, a negative pid stands for a process group.

Neither parents nor groups nor sessions show a whole tree: an orphan has lost its parent, a command such as `timeout`
makes a group of its own, and a daemon leaves the session. So each caller chooses which of them it follows, and
`tests/system/processes/test_process_trees.py` lists the kinds of descendants that each caller ends.

Windows has job objects instead, and finds nothing here.
"""

import os
import signal
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from typing import Final

from dthreading._system import processes
from dthreading._system.os_calls import getpid, monotonic, sleep
from dthreading._system.platforms import IS_LINUX, IS_POSIX

KILL_WAIT_S: Final = 10.0
"""How long to wait for killed processes to exit. One may hang in the kernel."""

KILL_POLL_S: Final = 0.005

_PR_SET_CHILD_SUBREAPER: Final = 36
"""The option of prctl(2), from <linux/prctl.h>."""


def process_tree(roots: Collection[int]) -> list[int]:
    """Returns the roots that still run, and their descendants where the system shows them. Parents come first."""
    parents = {process.pid: process.parent for process in map(processes.find, _visible_pids()) if process}
    if not parents:
        return signal_all(roots, 0)  # signal 0 only checks that they exist
    found = set(roots)
    tree = [pid for pid, parent in parents.items() if pid in found and parent not in found]
    found = set(tree)
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
        tree += children
    return tree


def descendants(parent: int, unrelated: Collection[int] = ()) -> Iterator[int]:
    """Yields the descendants, on Linux only. Unlike `process_tree`, it is quick enough to be polled, but may miss one.

    The processes in `unrelated` are left out, together with their own descendants.
    """
    with suppress(OSError):  # the process has just exited
        for thread in os.listdir(f"/proc/{parent}/task"):
            try:
                with open(f"/proc/{parent}/task/{thread}/children", "rb") as file:
                    children = set(map(int, file.read().split()))
            except OSError:  # the thread has just exited, but the others may have children
                continue
            for child in children.difference(unrelated):
                yield child
                yield from descendants(child, unrelated)


def become_subreaper() -> None:
    """On Linux, makes this process, instead of init, the parent of its descendants that become orphans."""
    _call_libc("prctl", _PR_SET_CHILD_SUBREAPER, 1)


def own_children() -> list[processes.Process]:
    """On Linux, the children of this process. Elsewhere it adopts no orphans, so they are not worth listing."""
    found = map(processes.find, _visible_pids() if IS_LINUX else [])
    return [process for process in found if process and process.parent == getpid()]


def group_of(pid: int) -> int | None:
    """Returns the id of the process's group; None if the process is gone."""
    with suppress(OSError):
        return os.getpgid(pid) if IS_POSIX else None
    return None


def session_of(pid: int) -> int | None:
    """Returns the id of the process's session; None if the process is gone."""
    with suppress(OSError):
        return os.getsid(pid) if IS_POSIX else None
    return None


def groups_in(session: int) -> dict[int, int]:
    """Returns the group of each process in the session, by pid."""
    return {pid: group for pid in _visible_pids() if session_of(pid) == session and (group := group_of(pid))}


def signal_all(pids: Iterable[int], number: int) -> list[int]:
    """Sends the signal, and returns the pids that it has reached. It does not reach another user's processes.

    Linux gives a signal to the main thread, unless the process is stopped or has just been resumed. Then the first
    thread to wake takes it. Python runs handlers only in the main thread, which would sleep on. So SIGTERM is addressed
    to the main thread, whose id is the pid. Resuming the process first would not do, since it would run on meanwhile.
    """
    reached = []
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):  # macOS also raises the latter for a group of zombies
            if not (_is_for_main_thread(pid, number) and _call_libc("tgkill", pid, pid, number)):
                os.kill(pid, number)
            reached.append(pid)
    return reached


def signal_group(group: int, number: int) -> bool:
    """Signals a group as one, unless a member needs what `signal_all` does. Returns whether it has reached any."""
    members = [pid for pid in _visible_pids() if group_of(pid) == group] if number == signal.SIGTERM else []
    is_one_by_one = any(_is_for_main_thread(pid, number) for pid in members)
    return bool(signal_all(members if is_one_by_one else [-group], number))


def signal_found(search: Callable[[], Iterable[int]], number: int) -> bool:
    """Signals the pids that `search` yields, and returns whether it has reached any. Waits for those that it kills.

    The search is repeated for children that were forked meanwhile. Those need no SIGCONT.
    """
    assert IS_POSIX
    reached: set[int] = set()
    while new := signal_all((pid for pid in search() if pid not in reached), number):
        reached.update(new)
        if number == signal.SIGCONT:
            break
    deadline = monotonic() + KILL_WAIT_S
    while number == signal.SIGKILL and any(map(processes.find, reached)) and monotonic() < deadline:
        sleep(KILL_POLL_S)  # their ports and file locks are free only when all their threads have exited
    return bool(reached)


def stop_tree(roots: Collection[int], grace_s: float, pause: Callable[[], None]) -> None:
    """Sends SIGTERM to a tree, and SIGKILL to what is left of it after `grace_s`. Calls `pause` between two checks."""
    assert IS_POSIX
    deadline = monotonic() + grace_s
    tree = process_tree(roots)
    signal_all(tree, signal.SIGTERM)  # parents first, or a shell would run its next command
    signal_all(tree, signal.SIGCONT)  # a suspended process must run to handle SIGTERM
    while (tree := process_tree(tree)) and monotonic() < deadline:
        pause()
    signal_all(tree, signal.SIGKILL)


def kill_session(session: int, spared_ids: Collection[int] = ()) -> None:
    """Kills the session's groups, except those of the spared processes and groups, and of their descendants.

    `spared_ids` may mix pids and ids of groups. Those of the session leader's own group are ignored.
    """
    if IS_POSIX and (groups := groups_in(session)):
        roots = [pid for pid, group in groups.items() if group != session and {pid, group}.intersection(spared_ids)]
        spared_groups = {groups.get(pid) for pid in process_tree(roots)}
        signal_all({-group for group in groups.values() if group not in spared_groups}, signal.SIGKILL)


def _visible_pids() -> list[int]:
    """Returns the pids of all processes; none if the system does not list them."""
    return processes.pids() if IS_POSIX and processes.find(getpid()) else []


def _is_for_main_thread(pid: int, number: int) -> bool:
    """Returns whether the signal is SIGTERM for a process with a handler, whose main thread lives and does not block
    it.
    """
    if number != signal.SIGTERM or not processes.is_our_proc():
        return False
    try:
        with open(f"/proc/{pid}/status", "rb") as file:
            lines = file.read().splitlines()
    except OSError:
        return False
    status = {name: value for name, _, value in (line.partition(b":\t") for line in lines)}
    # proc(5) shows sets of signals as hexadecimal masks, in which the lowest bit stands for signal 1.
    caught = int(status.get(b"SigCgt", b"0"), 16)
    blocked = int(status.get(b"SigBlk", b"0"), 16)
    is_handled = bool(caught & ~blocked & (1 << (number - 1)))
    return is_handled and not status[b"State"].startswith(b"Z")  # a zombie: the main thread has exited


def _call_libc(name: str, *arguments: int) -> bool:
    """Calls a function of Linux that Python lacks, and returns whether it has succeeded."""
    if IS_LINUX:
        with suppress(ImportError, OSError, AttributeError):  # ctypes or the function may be missing
            import ctypes  # noqa: PLC0415

            return bool(getattr(ctypes.CDLL(None), name)(*map(ctypes.c_long, arguments)) == 0)
    return False


# --- Reaping children, for their exit codes or in the place of init


def keep_exit_codes() -> None:
    """Stops ignoring SIGCHLD, if our parent has passed that on: `subprocess` would report 0 for every child."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def reap_children(except_pids: set[int]) -> list[int]:
    """Reaps the children that have exited, and returns their pids. Those in `except_pids` are left to their owners."""
    reaped: list[int] = []
    if sys.platform == "linux":
        peek = os.WEXITED | os.WNOHANG | os.WNOWAIT
        with suppress(ChildProcessError):
            while exited := os.waitid(os.P_ALL, 0, peek):
                if exited.si_pid in except_pids:  # `waitid` would report it again until its owner has reaped it
                    break
                os.waitpid(exited.si_pid, 0)
                reaped.append(exited.si_pid)
    return reaped
