# SPDX-License-Identifier: Apache-2.0
"""Ends a runner together with its subprocesses, also when its parent dies.

A *runner* is the child process that makes an executor's calls. It calls `become_root` first, and its parent calls
`killer_of`. The tree of processes is a job object on Windows, and a process group elsewhere. A subprocess that makes
a group of its own, as `timeout` does, stays in the runner's session. It may be a server that later calls use, so
it outlives its runner, and is one of the `Leftovers`. *Group* and *session* have their Unix meanings here, and both
have the runner's pid as their id.

A call that exceeds its time limit also loses the groups that it has started, but not those of earlier calls. To tell
them apart, the runner reports `ids_in_own_session` before each call that has a limit.
"""

import functools
import multiprocessing
import multiprocessing.connection
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.process import BaseProcess
from pathlib import Path

from dthreading._system import processes
from dthreading._system.os_calls import Thread, getpid, os_fcntl
from dthreading._system.process_trees import groups_in, kill_session, session_of, signal_all

if sys.platform == "win32":
    from dthreading._system.windows import JobObject

    type PipeEnd = multiprocessing.connection.PipeConnection

    def become_root() -> None:
        """Called in a new runner. Ctrl-C reaches every process of a console, and is for the parent to handle."""
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGBREAK, signal.SIG_IGN)

    def killer_of(pid: int) -> Callable[[], object]:
        """Returns a function, to be called once, that kills a new runner's tree. The tree is a job object."""
        job = JobObject(allows_breakaway=True)  # a call may start the embedded group
        with suppress(OSError):  # it has exited already
            job.add(pid)
        return job.kill

else:
    import fcntl

    from dthreading._system.signal_masks import block_signals

    type PipeEnd = multiprocessing.connection.Connection

    def become_root() -> None:
        """Called in a new runner. Makes it the leader of a process group that is killed when its parent dies."""
        os.setsid()
        # systemd sends SIGTERM to every process of a service, but the parent decides when a runner ends. SIG_IGN
        # would be inherited by the programs that a call starts, whereas `exec` resets a handler.
        signal.signal(signal.SIGTERM, _ignore)
        os.register_at_fork(after_in_child=_restore_sigterm)
        parent = multiprocessing.parent_process()
        assert parent is not None
        if sys.platform == "linux":
            # The kernel sends SIGKILL when the parent's end of this pipe closes, even if a call keeps the GIL.
            os_fcntl(parent.sentinel, fcntl.F_SETOWN, -getpid())  # negative: the whole process group
            os_fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
            os_fcntl(parent.sentinel, fcntl.F_SETFL, os.O_ASYNC)
        else:
            Thread(target=_die_with, args=(parent,), daemon=True).start()

    def killer_of(pid: int) -> Callable[[], object]:
        """Returns a function, to be called once, that kills a new runner's tree. The tree is a process group."""
        return lambda: signal_all([-pid], signal.SIGKILL)

    def _ignore(*_: object) -> None:
        pass

    def _restore_sigterm() -> None:
        if signal.getsignal(signal.SIGTERM) is _ignore:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def _die_with(parent: BaseProcess) -> None:
        block_signals()
        parent.join()
        os.killpg(0, signal.SIGKILL)  # 0: this process's own group


def ids_in_own_session() -> set[int]:
    """Returns the ids of the processes and groups in this runner's session. A group may outlive its members."""
    try:
        groups = _own_groups_at(Path("/proc/sys/kernel/ns_last_pid").read_bytes())
    except OSError:
        groups = groups_in(getpid())
    return {*groups.keys(), *groups.values()}


@functools.lru_cache(maxsize=1)
def _own_groups_at(_last_pid: bytes) -> dict[int, int]:
    """Returns `groups_in` this session. It is cached until the system starts a process, since each call asks."""
    return groups_in(getpid())


class Leftovers:
    """The subprocesses that have outlived their runners, and are killed at shutdown."""

    def __init__(self) -> None:
        self._sessions: dict[processes.Process, int] = {}
        """The Unix session of each subprocess. While one is still there, the session's id cannot have been reused."""

    def add(self, session: int) -> None:
        """Notes the processes in a dead runner's session. Two calls must not overlap."""
        found = filter(None, map(processes.find, groups_in(session)))
        self._sessions = self._remaining() | dict.fromkeys(found, session)

    def kill(self) -> None:
        for session in set(self._remaining().values()):
            kill_session(session)

    def _remaining(self) -> dict[processes.Process, int]:
        alive = {process: session for process, session in self._sessions.items() if processes.is_alive(str(process))}
        return {process: session for process, session in alive.items() if session_of(process.pid) == session}
