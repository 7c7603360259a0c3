# SPDX-License-Identifier: Apache-2.0
"""Starts the processes that run users' methods (`replicas/classes`), and kills one whose method takes too long."""

from __future__ import annotations

import contextlib
import logging
import mmap
import os
import select
import signal
import sys
from collections.abc import Callable
from typing import Any, Final

from replicas.classes.worker_messages import BOARD, MAKING, READ_BYTES, Done, WorkerFailed, frame, frames
from replicas.daemon.process.log_output import LogLimiter, log
from replicas.daemon.process.loop import Loop
from replicas.daemon.process.memory_files import memory_file
from replicas.replica.core import Replica

__all__ = ["METHOD_S_MAX", "Workers"]

METHOD_S_MAX: Final = 8
"""How long a method may take: less than a lease, which is how long the caller of a read waits. Constructing an object,
which imports its packages, may take eight times as long.
"""

POLL_S: Final = 0.5
"""How often a worker is checked. Time is counted in polls, so that suspending the machine kills no worker."""

LINES_PER_POLL_MAX: Final = 500
"""The most lines that are logged of what methods print."""


MAIN: Final = (
    "import sys; _, commands, results, board, count, *paths = sys.argv; sys.path[:0] = paths[: int(count)];"
    " from replicas.classes.worker_process import main; del sys.path[: int(count)];"
    " main(int(commands), int(results), int(board), paths[int(count) :])"
)


class Workers:
    """The worker processes of one replica.

    Args:
        core: returns the replica, ready to be stepped; None once the daemon has halted.

    """

    def __init__(self, loop: Loop, core: Callable[[], Replica | None]) -> None:
        self._loop, self._core = loop, core
        self._processes: dict[int, _Process] = {}
        self._limiter = LogLimiter()

    def tell(self, messages: list[tuple[int, tuple[Any, ...] | None]]) -> None:
        """Carries out the `Executor`'s requests: to start a worker, send it a message, or kill it."""
        for number, message in messages:
            match message:
                case None, environment:
                    self._start(number, environment)
                case None if number in self._processes:
                    self._processes.pop(number).kill()
                case _ if number in self._processes:
                    self._processes[number].unsent += frame(message)
        for process in self._processes.values() if messages else ():
            process.send()

    def close(self) -> None:
        while self._processes:
            self._processes.popitem()[1].kill()

    def _start(self, number: int, environment: tuple[str, ...]) -> None:
        def on_message(message: Done | WorkerFailed) -> None:
            if isinstance(message, WorkerFailed):
                self._limiter.warn(
                    self._loop.time(), f"a worker of users' classes is given up: what it ran {message.why}"
                )
            if core := self._core():
                core.on_worker_message(number, message)

        def on_slow(*about: Any) -> None:
            if core := self._core():
                core.worker_is_slow(number, *about)

        try:
            self._processes[number] = _Process(self._loop, environment, on_message, on_slow)
        except OSError as error:
            self._loop.call_soon(
                on_message, WorkerFailed(0, MAKING, "internal", f"has no worker: none can be started ({error})")
            )


def _pipe(reader: contextlib.ExitStack, writer: contextlib.ExitStack) -> tuple[int, int]:
    """A pipe, each end of which is closed by its exit stack."""
    read_end, write_end = os.pipe()
    reader.callback(os.close, read_end)
    writer.callback(os.close, write_end)
    return read_end, write_end


class _Process:
    """One worker. It has a pipe for each direction, since a socket's reader is also woken when the other end reads."""

    def __init__(
        self,
        loop: Loop,
        environment: tuple[str, ...],
        on_message: Callable[[Done | WorkerFailed], None],
        on_slow: Callable[..., None],
    ) -> None:
        import subprocess  # noqa: PLC0415 - slow to import, and most groups have no classes

        self._loop, self._on_message, self._on_slow = loop, on_message, on_slow
        self.unsent, self._received, self._line = bytearray(), bytearray(), b""
        self._awaits_room = self._is_killed = False
        self._serial = self._polls = self._lines = 0
        python, *path = environment if environment and os.access(environment[0], os.X_OK) else (sys.executable,)
        own = [one for one in sys.path if one and (python == sys.executable or not one.startswith(sys.base_prefix))]
        variables = {name: one for name, one in os.environ.items() if not name.startswith(("DTHREADING_", "NOTIFY_"))}
        with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            commands, self._to_worker = _pipe(theirs, ours)
            self._from_worker, results = _pipe(ours, theirs)
            theirs.callback(os.close, board := memory_file())
            os.ftruncate(board, BOARD.size)
            self._board = ours.enter_context(mmap.mmap(board, BOARD.size))
            self._process = subprocess.Popen(  # noqa: S603 - who may add classes is trusted
                [python, "-P", "-c", MAIN, *map(str, (commands, results, board, len(own))), *own, *(path or own)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=[commands, results, board],
                env={**variables, "PYTHONHASHSEED": "0"},
                process_group=0,
            )
            assert self._process.stdout is not None
            self._output = ours.enter_context(self._process.stdout).fileno()
            self._files = ours.pop_all()
        for descriptor in self._to_worker, self._from_worker, self._output:
            os.set_blocking(descriptor, False)
        loop.sockets.watch(self._from_worker, select.EPOLLIN, self._receive)
        loop.add_reader(self._output, self._log_output)
        self._timer = loop.call_later(POLL_S, self._poll)

    def send(self) -> None:
        """Writes as much as the pipe takes now."""
        if self._is_killed or not self.unsent:
            return
        try:
            del self.unsent[: os.write(self._to_worker, self.unsent)]
        except BlockingIOError:
            pass
        except OSError:  # it has exited, as the next read will show
            self.unsent.clear()
        if self.unsent:
            self._loop.add_writer(self._to_worker, self.send)
        elif self._awaits_room:
            self._loop.remove_writer(self._to_worker)
        self._awaits_room = bool(self.unsent)

    def _receive(self, _: int) -> None:
        try:
            data = os.read(self._from_worker, READ_BYTES)
            self._received += data
            messages = [
                Done(*one) if len(one) == len(Done._fields) else WorkerFailed(*one) for one in frames(self._received)
            ]
        except BlockingIOError:
            return
        except (OSError, ValueError, TypeError):  # a user's method has written to our pipe
            data = b""
        if not data:
            self._died()
            return
        for message in messages:
            self._on_message(message)

    def _log_output(self) -> None:
        try:
            data = os.read(self._output, READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            self._loop.remove_reader(self._output)
        *lines, rest = (self._line + data).split(b"\n")
        self._line = rest[:65536]
        for line in lines:
            self._lines += 1
            if self._lines < LINES_PER_POLL_MAX:
                text = line[:4096].decode(errors="replace")
                log.log(logging.WARNING if "has failed: " in text else logging.INFO, "object %s", text)
            elif self._lines == LINES_PER_POLL_MAX:
                log.info("objects print too much: some lines are left out")

    def _poll(self) -> None:
        self._timer = self._loop.call_later(POLL_S, self._poll)
        serial, run, *key = BOARD.unpack(self._board)
        self._polls = self._polls + 1 if serial == self._serial and run else 0
        self._serial, self._lines = serial, 0
        most_s = METHOD_S_MAX * (8 if tuple(key) == MAKING else 1)
        if self._process.poll() is not None:  # a child of its own may keep the pipe open
            self._died()
        elif self._polls * POLL_S >= most_s:
            self.kill()
            why = f"has not ended after {most_s} s (METHOD_S_MAX): it is given up, and has changed nothing"
            self._on_message(WorkerFailed(run, tuple(key), "limit", why))
        elif self._polls:
            self._on_slow(run, tuple(key), int(self._polls * POLL_S * 1000))

    def _died(self) -> None:
        serial, run, *key = BOARD.unpack(self._board)
        self.kill()
        code = self._process.returncode
        code = -signal.SIGKILL if code is None else code
        how = f"by {signal.Signals(-code).name}" if -code in signal.valid_signals() else f"with the status {code}"
        if serial:
            self._on_message(
                WorkerFailed(
                    run, tuple(key), "runtime" if run else "", f"has ended its worker {how}, and changed nothing"
                )
            )
        else:
            why = f"has no worker: that has ended {how}; see the leader's log"
            self._on_message(WorkerFailed(0, MAKING, "internal", why))

    def kill(self) -> None:
        """Kills the worker and its process group."""
        if self._is_killed:
            return
        self._is_killed = True
        self._timer.cancel()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._log_output()
        self._loop.remove_reader(self._output)
        self._loop.remove_writer(self._to_worker)
        self._loop.sockets.forget(self._from_worker)
        self._files.close()
        try:
            self._process.wait(0.05)
        except Exception:  # noqa: BLE001 - a huge process takes longer, and heartbeats must not wait
            self._loop.run_in_executor(None, self._process.wait)
