# SPDX-License-Identifier: Apache-2.0
"""Runs unconfigured programs in typical project directory layouts, on any interpreter of this machine."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path
from typing import Self

import msgpack
import pytest

from tests.system.programs import PRELUDE, Program, end_embedded

ROOT = Path(__file__).resolve().parents[2]

HOLD = "say(lock.acquire(blocking=False))\ntold()\n"
"""Says whether it got the lock, and keeps it."""


def python(version: str) -> str:
    """The interpreter of that version, e.g. "3.13"; skips the test where there is none."""
    if sys.version_info[:2] == tuple(map(int, version.split("."))):
        return sys.executable
    found = subprocess.run([ROOT / ".ci" / "find-python", version], capture_output=True, text=True, check=False)
    if found.returncode:
        pytest.skip(f"CPython {version} is not on this machine")
    return found.stdout.strip()


class Layout:
    """A home of its own, with its embedded group, and folders beside it.

    Args:
        version: the interpreter's.

    """

    def __init__(self, version: str) -> None:
        self.python = python(version)
        self._all = Path(tempfile.mkdtemp(prefix="dth-", dir="/tmp")).resolve()  # short: a socket's path must be
        self.folder = self._all
        self.home = self._all / "home"
        self.home.mkdir()
        packages = self._all / "site-packages"  # msgpack alone, which does without its extension on another version
        packages.mkdir()
        (packages / "msgpack").symlink_to(Path(msgpack.__file__).parent)
        outside = {
            name: value for name, value in os.environ.items() if not name.startswith(("DTHREADING_", "XDG_", "PYTHON"))
        }
        self.environment = {**outside, "HOME": str(self.home), "PYTHONPATH": f"{ROOT}:{packages}"}
        self._programs: list[Program] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        end_embedded(self.home)
        shutil.rmtree(self._all, ignore_errors=True)

    def move(self) -> None:
        """From here on the folder is another one, where nothing was ever locked."""
        self.folder = Path(tempfile.mkdtemp(dir=self._all))

    def stop(self) -> None:
        """Nothing that was started runs any more."""
        for program in self._programs:
            program.close()
        self._programs.clear()

    def write(self, files: dict[str, str]) -> None:
        """Files below the folder; the text of each begins with the usual imports."""
        for name, text in files.items():
            path = self.folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text((PRELUDE if text else "") + textwrap.dedent(text))

    def make_environment(self, name: str) -> str:
        """A virtual environment in that folder; the path of its site-packages, below ours."""
        made = self.folder / name
        subprocess.run([self.python, "-m", "venv", "--without-pip", made], check=True)
        (site,) = made.glob("lib/*/site-packages")
        return str(site.relative_to(self.folder))

    def run(
        self, *arguments: str, within: str = ".", environment: str = "", typed: str = "", **variables: str
    ) -> Program:
        """Start the interpreter.

        Args:
            arguments: for it.
            within: the folder to start it in.
            environment: the virtual environment whose interpreter it is.
            typed: what is typed in then, line by line.
            variables: more of the process's environment; PYTHONPATH comes before the usual one.

        """
        given = {**self.environment, **variables}
        if "PYTHONPATH" in variables:
            given["PYTHONPATH"] += f":{self.environment['PYTHONPATH']}"
        folder = self.folder / within
        folder.mkdir(parents=True, exist_ok=True)
        python = str(self.folder / environment / "bin" / "python") if environment else self.python
        program = Program(list(arguments), given, folder, f"{len(self._programs)}", python)
        self._programs.append(program)
        for line in typed.splitlines():
            program.tell(line)
        return program

    def ask(self, *command: str) -> str:
        """What `dthreading` prints."""
        arguments = [self.python, "-m", "dthreading.commands", *command]
        done = subprocess.run(arguments, env=self.environment, capture_output=True, text=True, check=True, timeout=60)
        return done.stdout


def one_lock(*programs: Program) -> bool:
    """Whether only one of these programs, which all HOLD one, has got its lock."""
    said = sorted(program.hears() for program in programs)
    assert said in (["True"] * len(said), ["False"] * (len(said) - 1) + ["True"]), said
    return said[0] == "False"
