# SPDX-License-Identifier: Apache-2.0
"""One program that a test has started on a machine: what it says, how it ends, and what may be done to it."""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import IO, Any, Final

from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.story import LAST_LINES, Event

__all__ = ["Program", "Scene"]

LINES_MAX: Final = 100_000
"""Of a program's output the last so many lines are kept: one that has run wild must not fill the memory."""

LINE_BYTES_MAX: Final = 1 << 16
"""A longer line is kept in pieces."""

DRAINED_S: Final = 10.0
"""Output that has not ended so long after its program is held open by a daemon, which has left the process group."""


@dataclass
class Scene:
    """What all machines and programs of one test share."""

    keeper: Reaper
    timeout: float
    """Seconds, for each thing that the test waits for."""
    events: list[Event] = field(default_factory=list)

    def note(self, who: str, what: str) -> None:
        """That has happened just now."""
        self.events.append(Event(time.monotonic(), who, what))


class Program:
    """Made by `Machine.start`. It is a process group: what the program starts is paused with it, and ends with it."""

    def __init__(self, scene: Scene, name: str, command: str, words: list[str], **options: Any) -> None:
        self.name = name
        self.command = command
        self.pids: list[int] = []
        """One for each time that it was started."""
        self.paused = False
        self._scene = scene
        self._words = words
        self._options = options
        self._changed = threading.Condition()
        self._lines: deque[tuple[float, str, str]] = deque(maxlen=LINES_MAX)
        """When, on which stream, and what."""
        self._said = self._heard = 0
        """How many lines there have been, and how many of them `wait_for` has passed."""
        self._status: int | None = None
        self._expected = False
        """The test has ended it, or knows of its end."""
        self._comes_back = False
        self._start()

    def __repr__(self) -> str:
        state = "runs" if self._status is None else f"ended with status {self._status}"
        return f"<Program {self.name}: {self.command}, {state}>"

    # --- what it does

    @property
    def pid(self) -> int:
        """Of its present process."""
        return self.pids[-1]

    @property
    def running(self) -> bool:
        """Whether it has not ended. One that is paused has not."""
        return self._status is None

    @property
    def returncode(self) -> int | None:
        """Its exit status, negative for a signal; None while it runs."""
        self._expected = self._expected or self._status is not None
        return self._status

    @property
    def stdout(self) -> str:
        """All that it has printed so far."""
        return self._text("stdout")

    @property
    def stderr(self) -> str:
        """The same of its standard error."""
        return self._text("stderr")

    @property
    def output(self) -> str:
        """Both, line by line as they came."""
        return self._text("stdout", "stderr")

    def wait(self) -> int:
        """Until it has ended: its exit status."""
        with self._changed:
            self._until(self._is_over)
            assert self.returncode is not None
            return self.returncode

    def check(self) -> None:
        """Waits until it has ended, and raises `subprocess.CalledProcessError` unless its status is 0."""
        if status := self.wait():
            error = subprocess.CalledProcessError(status, self.command, self.stdout, self.stderr)
            error.add_note(self._last_words())
            raise error

    def wait_for(self, text: str) -> str:
        """Until it prints a line with that text, after the line that was waited for last: that line.

        Raises:
            AssertionError: it has ended without.

        """
        with self._changed:
            looked, deadline = self._heard, time.monotonic() + self._scene.timeout
            while True:
                fresh = list(itertools.islice(reversed(self._lines), self._said - looked))
                looked = self._said
                while fresh:
                    if text in (line := fresh.pop()[2]):
                        self._heard = self._said - len(fresh)
                        return line.rstrip("\n")
                if self._is_over():
                    ended = f"{self.name} has ended with status {self.returncode} and not said {text!r}"
                    raise AssertionError(f"{ended}\n{self._last_words()}")
                if time.monotonic() > deadline or not self._changed.wait(deadline - time.monotonic()):
                    raise self._too_late(f"has not said {text!r}")

    def send(self, line: str = "") -> None:
        """A line for its standard input."""
        self.write(f"{line}\n".encode())

    def write(self, data: bytes, *, last: bool = False) -> None:
        """Bytes for its standard input, which ends after the `last` ones. What it does not take is lost."""
        stream = self._process.stdin
        assert stream is not None
        with contextlib.suppress(BrokenPipeError, ValueError):  # it has ended
            stream.write(data)
            stream.flush()
        if last:
            with contextlib.suppress(BrokenPipeError):
                stream.close()

    # --- what is done to it

    def kill(self) -> None:
        """SIGKILL. Returns when it is gone."""
        self._end(signal.SIGKILL, "is killed")

    def stop(self) -> int:
        """SIGTERM, and wait: its exit status."""
        return self._end(signal.SIGTERM, "is asked to end")

    def pause(self) -> None:
        """It stands still (SIGSTOP), and nobody is told."""
        self._strike(signal.SIGSTOP, "is paused")
        self.paused = True

    def resume(self) -> None:
        """It goes on."""
        self._strike(signal.SIGCONT, "goes on")
        self.paused = False

    def restart(self) -> None:
        """The same command again; what runs is killed first."""
        with self.killed():
            pass

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        """It is dead meanwhile, and started again after that. For whoever waits for it, it has not ended."""
        self._comes_back = True
        try:
            with contextlib.suppress(ProcessLookupError):
                self.kill()
            yield
            self._start()
        finally:
            with self._changed:
                self._comes_back = False
                self._changed.notify_all()

    def signal(self, number: int) -> bool:
        """Sends that to all its processes. False: there are none."""
        with self._changed:
            return self._status is None and _signal(self.pid, number)

    # --- for its machine

    @property
    def failure(self) -> str:
        """That it has failed by itself, where the test has not looked."""
        if self._expected or not self._status:
            return ""
        return f"{self.name} has ended with status {self._status}: {self.command}\n{self._last_words()}"

    def has(self, pid: int) -> bool:
        """Whether that is one of its processes."""
        try:
            return os.getpgid(pid) == self.pid
        except OSError:
            return False

    def events(self) -> list[Event]:
        """Its output."""
        with self._changed:
            lines = list(self._lines)
        told = LAST_LINES if not self._expected or (self._status or 0) > 0 else 0  # why it failed, or where it is
        return [
            Event(at, self.name, f"| {line.rstrip()}", routine=number < len(lines) - told)
            for number, (at, _, line) in enumerate(lines)
        ]

    def close(self) -> None:
        """Nothing is left of it."""
        self.signal(signal.SIGKILL)
        self._attending.join()

    # --- inside

    def _start(self) -> None:
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = self._scene.keeper.start_apart(self._words, **pipes, **self._options)
        with self._changed:
            self._process = process
            self.pids.append(process.pid)
            self.started = time.monotonic()
            self._status, self._expected, self.paused = None, False, False
        self._scene.note(self.name, f"starts as process {process.pid}: {self.command}")
        self._attending = _thread(self._attend, process)

    def _attend(self, process: subprocess.Popen[bytes]) -> None:
        readers = [_thread(self._read, "stdout", process.stdout), _thread(self._read, "stderr", process.stderr)]
        status = process.wait()
        _signal(process.pid, signal.SIGKILL)
        self._scene.keeper.forget(process)
        for reader in readers:
            reader.join(DRAINED_S)
        self.write(b"", last=True)
        with self._changed:
            if not (self._expected and status == -signal.SIGKILL):
                self._scene.note(self.name, f"ends with status {status}")
            self._status = status
            self._changed.notify_all()

    def _read(self, name: str, stream: IO[bytes]) -> None:
        with stream:
            while line := stream.readline(LINE_BYTES_MAX):
                with self._changed:
                    self._lines.append((time.monotonic(), name, line.decode(errors="replace")))
                    self._said += 1
                    self._changed.notify_all()

    def _strike(self, number: int, what: str) -> None:
        with self._changed:
            struck = Event(time.monotonic(), self.name, what)  # before whatever comes of it
            if not self.signal(number):
                raise ProcessLookupError(f"{self.name} has ended already, so nothing was struck\n{self._last_words()}")
            self._scene.events.append(struck)

    def _end(self, number: int, what: str) -> int:
        with self._changed:
            self._strike(number, what)
            self._expected = True
            self.signal(signal.SIGCONT)
            self._until(lambda: not self.running)
            assert self._status is not None
            return self._status

    def _is_over(self) -> bool:
        return not self.running and not self._comes_back

    def _until(self, has_ended: Callable[[], bool]) -> None:
        if not self._changed.wait_for(has_ended, self._scene.timeout):
            raise self._too_late("has not ended")

    def _too_late(self, what: str) -> TimeoutError:
        return TimeoutError(
            f"{self.name} {what} after {self._scene.timeout:g} s (machines.timeout)\n{self._last_words()}"
        )

    def _text(self, *streams: str) -> str:
        with self._changed:
            return "".join(line for _, stream, line in self._lines if stream in streams)

    def _last_words(self) -> str:
        lines = self.output.splitlines()[-LAST_LINES:]
        return "\n".join(f"{self.name} | {line}" for line in lines) or f"{self.name} has printed nothing"


def _signal(group: int, number: int) -> bool:
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):  # the latter is what macOS says of the dead
        return False
    return True


def _thread(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, name="dthreading-program", daemon=True)
    thread.start()
    return thread
