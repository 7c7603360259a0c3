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
from typing import TYPE_CHECKING, Any, Final

from replicas.classes.host_messages import BOARD, MAKING, READ_BYTES, Done, Failed, frame, frames
from replicas.daemon.log_output import LogLimiter, log
from replicas.daemon.memory_files import memory_file

if TYPE_CHECKING:
    from replicas.daemon.loop import Loop
    from replicas.replica.core import Replica

__all__ = ["METHOD_S_MAX", "Hosts"]

METHOD_S_MAX: Final = 8
"""How long a method may take: less than a lease, for which the caller of a read waits. Making an object, which imports
its packages, may take eight times as long."""

LOOK_S: Final = 0.5
"""Between two looks at a host. Time is counted in looks, so a machine that has slept ends none."""

LINES_PER_LOOK_MAX: Final = 500
"""Of what methods print, the log takes so many lines."""


MAIN: Final = (
    "import sys; _, told, says, board, count, *paths = sys.argv; sys.path[:0] = paths[: int(count)];"
    " from replicas.classes.host_process import main; del sys.path[: int(count)];"
    " main(int(told), int(says), int(board), paths[int(count) :])"
)


class Hosts:
    """All of one replica.

    Args:
        core: gives the replica, for something that is stepped in; None where it hears nothing any more.

    """

    def __init__(self, loop: Loop, core: Callable[[], Replica | None]) -> None:
        self._loop, self._core = loop, core
        self._processes: dict[int, _Process] = {}
        self._limiter = LogLimiter()

    def tell(self, messages: list[tuple[int, tuple[Any, ...] | None]]) -> None:
        """Does what `Executor` asks for."""
        for number, message in messages:
            if message is not None and message[0] is None:
                self._start(number, message[1])
            elif message is not None and number in self._processes:
                self._processes[number].unsent += frame(message)
            elif number in self._processes:
                self._processes.pop(number).end()
        for process in self._processes.values() if messages else ():
            process.send()

    def close(self) -> None:
        """Ends them."""
        while self._processes:
            self._processes.popitem()[1].end()

    def _start(self, number: int, environment: tuple[str, ...]) -> None:
        def said(message: Done | Failed) -> None:
            if isinstance(message, Failed):
                self._limiter.warn(
                    self._loop.time(), f"a host of users' classes is given up: what it ran {message.why}"
                )
            if core := self._core():
                core.host_said(number, message)

        def is_slow(*about: Any) -> None:
            if core := self._core():
                core.host_is_slow(number, *about)

        try:
            self._processes[number] = _Process(self._loop, environment, said, is_slow)
        except OSError as error:
            self._loop.call_soon(said, Failed(0, MAKING, "internal", f"has no host: none can be started ({error})"))


def _pipe(reader: contextlib.ExitStack, writer: contextlib.ExitStack) -> tuple[int, int]:
    """Each of its ends is closed with one of those."""
    ends = os.pipe()
    reader.callback(os.close, ends[0])
    writer.callback(os.close, ends[1])
    return ends


class _Process:
    """One host. It has a pipe for each way: the reader of a socket is also woken when the other end reads."""

    def __init__(
        self, loop: Loop, environment: tuple[str, ...], said: Callable[[Done | Failed], None], slow: Callable[..., None]
    ) -> None:
        import subprocess  # noqa: PLC0415 - takes long, and most groups have no classes

        self._loop, self._said, self._slow = loop, said, slow
        self.unsent, self._held, self._line = bytearray(), bytearray(), b""
        self._is_full = self._is_over = False
        self._serial = self._looks = self._lines = 0
        python, *path = environment if environment and os.access(environment[0], os.X_OK) else (sys.executable,)
        own = [one for one in sys.path if one and (python == sys.executable or not one.startswith(sys.base_prefix))]
        variables = {name: one for name, one in os.environ.items() if not name.startswith(("DTHREADING_", "NOTIFY_"))}
        with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            told, self._tells = _pipe(theirs, ours)
            self._hears, says = _pipe(ours, theirs)
            theirs.callback(os.close, board := memory_file())
            os.ftruncate(board, BOARD.size)
            self._board = ours.enter_context(mmap.mmap(board, BOARD.size))
            self._process = subprocess.Popen(  # noqa: S603 - who may add classes is trusted
                [python, "-P", "-c", MAIN, *map(str, (told, says, board, len(own))), *own, *(path or own)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                pass_fds=[told, says, board],
                env={**variables, "PYTHONHASHSEED": "0"},
                process_group=0,
            )
            assert self._process.stdout is not None
            self._output = ours.enter_context(self._process.stdout).fileno()
            self._files = ours.pop_all()
        for descriptor in self._tells, self._hears, self._output:
            os.set_blocking(descriptor, False)
        loop.sockets.watch(self._hears, select.EPOLLIN, self._ready)
        loop.add_reader(self._output, self._printed)
        self._timer = loop.call_later(LOOK_S, self._look)

    def send(self) -> None:
        """As much as it takes now."""
        if self._is_over or not self.unsent:
            return
        try:
            del self.unsent[: os.write(self._tells, self.unsent)]
        except BlockingIOError:
            pass
        except OSError:  # it has ended, as reading will show
            self.unsent.clear()
        if self.unsent:
            self._loop.add_writer(self._tells, self.send)
        elif self._is_full:
            self._loop.remove_writer(self._tells)
        self._is_full = bool(self.unsent)

    def _ready(self, _: int) -> None:
        try:
            came = os.read(self._hears, READ_BYTES)
            self._held += came
            messages = [Done(*one) if len(one) == len(Done._fields) else Failed(*one) for one in frames(self._held)]
        except BlockingIOError:
            return
        except (OSError, ValueError, TypeError):  # a method has written to what is not its own
            came = b""
        if not came:
            self._died()
            return
        for message in messages:
            self._said(message)

    def _printed(self) -> None:
        try:
            came = os.read(self._output, READ_BYTES)
        except BlockingIOError:
            return
        if not came:
            self._loop.remove_reader(self._output)
        *lines, rest = (self._line + came).split(b"\n")
        self._line = rest[:65536]
        for line in lines:
            self._lines += 1
            if self._lines < LINES_PER_LOOK_MAX:
                text = line[:4096].decode(errors="replace")
                log.log(logging.WARNING if "has failed: " in text else logging.INFO, "object %s", text)
            elif self._lines == LINES_PER_LOOK_MAX:
                log.info("objects print too much: some lines are left out")

    def _look(self) -> None:
        self._timer = self._loop.call_later(LOOK_S, self._look)
        serial, run, *key = BOARD.unpack(self._board)
        self._looks = self._looks + 1 if serial == self._serial and run else 0
        self._serial, self._lines = serial, 0
        most_s = METHOD_S_MAX * (8 if tuple(key) == MAKING else 1)
        if self._process.poll() is not None:  # a child of its own may keep the pipe open
            self._died()
        elif self._looks * LOOK_S >= most_s:
            self.end()
            why = f"has not ended after {most_s} s (METHOD_S_MAX): it is given up, and has changed nothing"
            self._said(Failed(run, tuple(key), "limit", why))
        elif self._looks:
            self._slow(run, tuple(key), int(self._looks * LOOK_S * 1000))

    def _died(self) -> None:
        serial, run, *key = BOARD.unpack(self._board)
        self.end()
        code = self._process.returncode
        code = -signal.SIGKILL if code is None else code
        how = f"by {signal.Signals(-code).name}" if -code in signal.valid_signals() else f"with the status {code}"
        if serial:
            self._said(
                Failed(run, tuple(key), "runtime" if run else "", f"has ended its host {how}, and changed nothing")
            )
        else:
            self._said(Failed(0, MAKING, "internal", f"has no host: that has ended {how}; see the leader's log"))

    def end(self) -> None:
        """It is no more, nor what it has started."""
        if self._is_over:
            return
        self._is_over = True
        self._timer.cancel()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._printed()
        self._loop.remove_reader(self._output)
        self._loop.remove_writer(self._tells)
        self._loop.sockets.forget(self._hears)
        self._files.close()
        try:
            self._process.wait(0.05)
        except Exception:  # noqa: BLE001 - one of gigabytes takes longer, and no heartbeat is to wait for it
            self._loop.run_in_executor(None, self._process.wait)
