# SPDX-License-Identifier: Apache-2.0
"""Test helpers that run shell commands in terminals and drive an interactive Python prompt."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tests.addresses import reserved

PATIENCE_S = 180
PROMPT = ">>> "


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Terminal:
    """A terminal with a running command."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process
        self.address = ""
        self._unread, self._has_ended = "", False
        self._changed = threading.Condition()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        while not self._has_ended:
            came = self.process.stdout.read1()
            with self._changed:
                self._unread += came.decode(errors="replace")
                self._has_ended = not came
                self._changed.notify_all()

    def expect(self, text: str) -> str:
        """Wait for that text in the output, and return what came before it."""
        with self._changed:
            self._changed.wait_for(lambda: text in self._unread or self._has_ended, PATIENCE_S)
            assert text in self._unread, self._unread
            before, _, self._unread = self._unread.partition(text)
            return before

    def begin(self, line: str) -> None:
        """Type a line at Python's prompt."""
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def answer(self) -> str:
        return self.expect(PROMPT).strip()

    def type(self, line: str) -> str:
        self.begin(line)
        return self.answer()

    def play(self, session: str) -> None:
        """Type each prompted line, and check the output shown below it. After a traceback only the end is compared."""
        for step in session.split(PROMPT)[1:]:
            line, _, expected = (part.strip() for part in step.partition("\n"))
            said = self.type(line)
            assert (
                re.search(f"^{re.escape(expected)}", said, re.MULTILINE)
                if "Traceback" in said and expected
                else said == expected
            ), (line, said)

    def kill(self) -> None:
        """Kill only this process, as `kill -9` does."""
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.close()
        self._reader.join()
        self.process.stdout.close()


class Desk(contextlib.ExitStack):
    """A user with a separate home folder, in which commands are run."""

    def __init__(self, home: Path, installed: dict[str, str]) -> None:
        super().__init__()
        self.home = home
        self.prefix: list[str] = []
        outside = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        self.variables = {**outside, **installed, "HOME": str(home)}
        self.variables["PYTHONPATH"] += f"{os.pathsep}{home}"
        self.variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{self.variables['PATH']}"

    def start(self, command: str) -> Terminal:
        process = subprocess.Popen(
            [*self.prefix, *shlex.split(command)],
            cwd=self.home,
            env=self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        terminal = Terminal(process)
        self.callback(terminal.close)
        return terminal

    def run(self, command: str, status: int = 0) -> str:
        words = [*self.prefix, *shlex.split(command)]
        done = subprocess.run(words, cwd=self.home, env=self.variables, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return (done.stdout + done.stderr).strip()

    def python(self, session: str = "") -> Terminal:
        terminal = self.start("python -q -u -i")
        terminal.answer()
        terminal.play(session)
        return terminal

    def replica(self, command: str) -> Terminal:
        terminal = self.start(command)
        terminal.expect("concoord replica ready")
        terminal.address = terminal.expect("\n").split()[-1]
        return terminal

    def place(self) -> str:
        """Return the options for a reserved address."""
        return "-a {} -p {}".format(*self.enter_context(reserved()).split(":"))

    def group(self, dotted: str, size: int = 1, options: str = "") -> list[Terminal]:
        first = self.replica(f"concoord replica -o {dotted} {self.place()} {options}")
        joining = f"concoord replica -o {dotted} -b {first.address} {options}"
        return [first, *(self.replica(f"{joining} {self.place()}") for _ in range(size - 1))]
