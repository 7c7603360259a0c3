# SPDX-License-Identifier: Apache-2.0
"""The platform-specific parts of starting, limiting and killing a worker, and of the pipes to it.

Each function is defined twice: for POSIX, where it is documented, and for Windows.

A worker must neither starve its replica of memory nor outlive it. On Windows a job object ensures both. Windows cannot
`select` on pipes, so a thread in the replica copies between each pipe and a socket.
"""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Literal, NamedTuple

from replicas.classes.worker_messages import READ_BYTES

MEMORY_SHARE: Final = 4
"""A worker may take a quarter of the machine's memory, since its replica holds another copy of all state."""

RESERVE_SHARE: Final = 0.5
"""The memory that a worker on Linux may take beyond its limit while it loads a large object, as a share of that.

Loading also holds an index of the stored entries, and a second pickle of the rest of the state. Without a reserve, an
object that has grown up to the limit could not be loaded again.
"""

PARENT_POLL_S: Final = 0.5
"""How often a worker on macOS checks that its replica is running."""

_PR_SET_PDEATHSIG: Final = 1
"""The option of Linux's `prctl` that sends a process a signal when its parent dies."""


class WorkerPipe(NamedTuple):
    """The replica's end of a pipe. It never blocks, and the loop can wait for its descriptor."""

    descriptor: int
    read: Callable[[int], bytes]
    write: Callable[[bytearray], int]


class StartedWorker(NamedTuple):
    """A worker's process, and a function that kills it together with its descendants."""

    process: subprocess.Popen[bytes]
    kill: Callable[[], None]


if sys.platform != "win32":
    import resource

    def inheritable(descriptor: int) -> int:
        """In the replica, returns the number by which a worker inherits this file. On Windows it is a handle."""
        return descriptor

    def inherited(number: int) -> int:
        """In the worker, returns the descriptor for a number that `inheritable` has returned."""
        return number

    def start(command: Sequence[str], files: Sequence[int], **options: Any) -> StartedWorker:
        """Starts a worker that inherits `files`, and that Ctrl-C does not reach. The options are those of `Popen`."""
        process = subprocess.Popen(command, pass_fds=files, process_group=0, **options)  # noqa: S603 - classes are trusted

        def kill() -> None:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
                os.killpg(process.pid, signal.SIGKILL)

        return StartedWorker(process, kill)

    def selectable(pipe: int, _mode: Literal["rb", "wb"], _stack: contextlib.ExitStack) -> WorkerPipe:
        """Wraps a pipe for the event loop. Windows needs its direction, and a stack that closes the extra socket."""
        os.set_blocking(pipe, False)
        return WorkerPipe(pipe, partial(os.read, pipe), partial(os.write, pipe))

    def input_probe(pipe: int) -> Callable[[], object]:
        """Returns a function whose result is true if reading the pipe would not block."""
        poller = select.poll()
        poller.register(pipe, select.POLLIN)
        return partial(poller.poll, 0)

    def set_up_worker() -> None:
        """In a new worker: disables core dumps, ties its life to the replica's, and on Linux limits its memory."""
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        if sys.platform != "linux":
            threading.Thread(target=_exit_with_parent, args=(os.getppid(),), daemon=True).start()
            return
        import ctypes  # noqa: PLC0415 - slow to import, and each replica loads this module at its start

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        use_memory_reserve(is_used=False)
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:  # noqa: PTH123
            file.write("1000")  # the kernel kills this process first when memory runs out

    def use_memory_reserve(*, is_used: bool) -> None:
        """In a worker on Linux: sets the limit on its memory, with or without the reserve."""
        if sys.platform != "linux":
            return
        usual_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // MEMORY_SHARE
        most_bytes = int(usual_bytes * (1 + RESERVE_SHARE))
        _, hard_bytes = resource.getrlimit(resource.RLIMIT_DATA)
        if hard_bytes != resource.RLIM_INFINITY:  # no process can raise it
            most_bytes = min(most_bytes, hard_bytes)
        limit_bytes = most_bytes if is_used else min(usual_bytes, most_bytes)
        resource.setrlimit(resource.RLIMIT_DATA, (limit_bytes, most_bytes))

    def _exit_with_parent(parent: int) -> None:
        while os.getppid() == parent:
            time.sleep(PARENT_POLL_S)
        os._exit(1)

else:
    import msvcrt

    import psutil

    from dthreading._system import windows

    def inheritable(descriptor: int) -> int:
        os.set_inheritable(descriptor, True)
        return msvcrt.get_osfhandle(descriptor)

    def inherited(number: int) -> int:
        return msvcrt.open_osfhandle(number, 0)

    def start(command: Sequence[str], files: Sequence[int], **options: Any) -> StartedWorker:
        job = windows.JobObject(memory_bytes=psutil.virtual_memory().total // MEMORY_SHARE)
        handles = subprocess.STARTUPINFO(lpAttributeList={"handle_list": list(files)})
        flags = subprocess.CREATE_NEW_PROCESS_GROUP | subprocess.CREATE_NO_WINDOW
        try:
            return StartedWorker(job.start(command, startupinfo=handles, creationflags=flags, **options), job.kill)
        except BaseException:
            job.kill()
            raise

    def selectable(pipe: int, mode: Literal["rb", "wb"], stack: contextlib.ExitStack) -> WorkerPipe:
        loop_end, thread_end = socket.socketpair()
        stack.enter_context(loop_end).setblocking(False)
        for end in loop_end, thread_end:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The thread has its own descriptor, since closing one waits for a read of it that is under way.
        threading.Thread(
            target=_copy, args=(os.dup(pipe), mode, thread_end), name="dthreading-pipe", daemon=True
        ).start()
        return WorkerPipe(loop_end.fileno(), loop_end.recv, loop_end.send)

    def _copy(descriptor: int, mode: Literal["rb", "wb"], connection: socket.socket) -> None:
        """Copies from the pipe to the socket ("rb") or the other way ("wb"), until either is closed."""
        with contextlib.suppress(OSError), connection, os.fdopen(descriptor, mode) as pipe:
            if mode == "rb":
                while data := os.read(descriptor, READ_BYTES):
                    connection.sendall(data)
            else:
                while data := connection.recv(READ_BYTES):
                    pipe.write(data)
                    pipe.flush()

    def input_probe(pipe: int) -> Callable[[], object]:
        return partial(windows.is_readable, pipe)

    def set_up_worker() -> None:
        """Stops the C library from translating line ends on standard error. The job object sets the limits."""
        msvcrt.setmode(2, os.O_BINARY)

    def use_memory_reserve(*, is_used: bool) -> None:
        """Does nothing: the limit of a job object is fixed."""
