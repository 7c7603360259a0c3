# SPDX-License-Identifier: Apache-2.0
"""Follows a page of the manual as its reader does: saves its files, types its commands, and compares their output.

The first line of a Python block names its file, as in `# shop.py`; `# shop.py, continued` appends to it. In a console
block, the lines below a command are its standard output, in which `...` stands for any text. Python blocks
that name no file are run by `tests/project/test_documents.py`.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections import deque
from pathlib import Path
from typing import NamedTuple

from tests.addresses import reserved
from tests.system.programs import until

DOCS = Path(__file__).resolve().parents[3] / "docs"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_HEADING = re.compile(r"# (\S+\.py)(, continued)?\n")
END = "end of the command, with status "


class File(NamedTuple):
    name: str
    text: str
    is_continued: bool


class Command(NamedTuple):
    line: str
    output: str


def blocks(page: str, language: str) -> list[str]:
    return [text for kind, text in BLOCK.findall((DOCS / page).read_text(encoding="utf-8")) if kind == language]


def steps_of(page: str, section: str | None = None) -> deque[File | Command]:
    markdown = (DOCS / page).read_text(encoding="utf-8")
    if section is not None:
        (markdown,) = [part for part in markdown.split("\n## ") if part.startswith(f"{section}\n")]
    return steps_in(markdown)


def steps_in(markdown: str) -> deque[File | Command]:
    steps: deque[File | Command] = deque()
    for language, text in BLOCK.findall(markdown):
        if language == "python" and (heading := FILE_HEADING.match(text)):
            steps.append(File(heading[1], text, is_continued=bool(heading[2])))
        elif language == "console":
            for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                line, _, output = part.partition("\n")
                steps.append(Command(line, output))
    return steps


class Reader(contextlib.ExitStack):
    """A user with an empty folder, one shell and no configuration.

    Attributes:
        replacements: maps text of the page, such as a fixed port, to what the test uses instead.

    """

    def __init__(self, page: str, home: Path, *, section: str | None = None) -> None:
        super().__init__()
        self.steps = steps_of(page, section)
        self.replacements: dict[str, str] = {}
        self.home = home
        self.folder = home / "work"
        self.folder.mkdir()
        self._errors = home / "stderr"
        # Nothing else is inherited, since the user's proxy, broker or exporter would send the tests elsewhere.
        environment = {"HOME": str(home), "LANG": "C.UTF-8", "TMPDIR": str(home)}
        environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        with self._errors.open("w") as errors:
            self._shell = subprocess.Popen(
                ["bash"],
                cwd=self.folder,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            )
        self.enter_context(self._shell)
        self.callback(os.killpg, self._shell.pid, signal.SIGKILL)

    def replace_port(self, port: int) -> str:
        """Uses a free port in place of the page's, and returns its address."""
        address = self.enter_context(reserved())
        self.replacements[str(port)] = address.rpartition(":")[2]
        return address

    def replaced(self, text: str) -> str:
        if not self.replacements:
            return text
        return re.sub("|".join(map(re.escape, self.replacements)), lambda found: self.replacements[found[0]], text)

    def follow(self, up_to: str | None = None) -> None:
        """Takes the steps before the next command that contains `up_to`, or all that remain."""
        while self.steps:
            step = self.steps[0]
            if isinstance(step, File):
                self._save(step)
            elif up_to is not None and up_to in step.line:
                return
            else:
                output = self.run(step.line)
                pattern = ".*".join(map(re.escape, self.replaced(step.output).strip().split("...")))
                assert re.fullmatch(pattern, output, re.DOTALL), f"$ {step.line}\n{output}\n{self.logs()}"
            self.steps.popleft()
        assert up_to is None, f"no command contains {up_to!r}"

    def save_files(self) -> None:
        """Saves all of the page's files, and leaves its commands to be followed."""
        for file in [step for step in self.steps if isinstance(step, File)]:
            self._save(file)
            self.steps.remove(file)

    def take_command(self, containing: str) -> Command:
        """Follows the page up to that command, and leaves it to the test."""
        self.follow(up_to=containing)
        command = self.steps.popleft()
        assert isinstance(command, Command)
        return command

    def run(self, line: str, *, check: bool = True) -> str:
        """Types a line into the shell, with the `replacements`, and returns its standard output."""
        return self.run_verbatim(self.replaced(line), check=check)

    def run_verbatim(self, line: str, *, check: bool = True) -> str:
        """As `run`, for a line with a process id, whose digits may be those of a port that is replaced."""
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        self._shell.stdin.write(f'{{ {line}\n}} </dev/null; echo "{END}$?"\n')
        self._shell.stdin.flush()
        output = ""
        while END not in output:
            read = self._shell.stdout.readline()
            assert read, f"the shell has ended\n{self.logs()}"
            output += read
        output, _, status = output.partition(END)
        assert not check or int(status) == 0, f"$ {line}\n{output}\nexit status {status}{self.logs()}"
        return output.strip()

    def read(self, name: str) -> str:
        path = self.folder / name
        return path.read_text(encoding="utf-8") if path.exists() else ""

    def wait_for(self, name: str, text: str, count: int = 1) -> None:
        """Waits until a file contains the text `count` times."""
        try:
            until(lambda: self.read(name).count(text) >= count)
        except AssertionError:
            raise AssertionError(f"{name} lacks {text!r}\n{self.logs()}") from None

    def errors(self) -> str:
        """The standard error of all commands so far, without the shell's own notices of killed jobs."""
        lines = self._errors.read_text(encoding="utf-8").splitlines(keepends=True)
        return "".join(line for line in lines if not re.match(r"bash: line \d+: +\d+ (Killed|Terminated)", line))

    def logs(self) -> str:
        logs = [f"--- {path.name}\n{self.read(path.name)}" for path in sorted(self.folder.glob("*log*"))]
        return "\n".join([self.errors(), *logs])

    def _save(self, file: File) -> None:
        path = self.folder / self.replaced(file.name)
        assert path.is_relative_to(self.folder)
        assert path.exists() or not file.is_continued
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a" if file.is_continued else "w", encoding="utf-8") as stream:
            stream.write(self.replaced(file.text))
