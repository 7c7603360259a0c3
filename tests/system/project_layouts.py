# SPDX-License-Identifier: Apache-2.0
"""Runs unconfigured programs in typical project directory layouts."""

import os
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path
from typing import Self

import msgpack

from tests.system.programs import PRELUDE, Program, end_embedded

ROOT = Path(__file__).resolve().parents[2]

HOLD = "say(lock.acquire(blocking=False))\ntold()\n"
"""Prints whether it got the lock, and holds it."""


class Layout:
    """A separate home folder with its embedded group, and project folders next to it."""

    def __init__(self) -> None:
        self._all = Path(tempfile.mkdtemp(prefix="dth-", dir="/tmp")).resolve()  # a socket's path must be short
        self.folder = self._all
        self.home = self._all / "home"
        self.home.mkdir()
        packages = self._all / "site-packages"  # for the virtual environments that tests make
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
        """Switch to a new folder, in which no lock was ever used."""
        self.folder = Path(tempfile.mkdtemp(dir=self._all))

    def stop(self) -> None:
        """Kill all programs that were started."""
        for program in self._programs:
            program.close()
        self._programs.clear()

    def write(self, files: dict[str, str]) -> None:
        """Write files under the folder, each starting with the usual imports."""
        for name, text in files.items():
            path = self.folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text((PRELUDE if text else "") + textwrap.dedent(text))

    def make_environment(self, name: str) -> str:
        """Create a virtual environment in that folder, and return the relative path of its site-packages."""
        made = self.folder / name
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", made], check=True)
        (site,) = made.glob("lib/*/site-packages")
        return str(site.relative_to(self.folder))

    def run(
        self, *arguments: str, within: str = ".", environment: str = "", typed: str = "", **variables: str
    ) -> Program:
        """Start the interpreter.

        Args:
            arguments: its arguments.
            within: its working directory.
            environment: the virtual environment whose interpreter to use.
            typed: lines for its standard input.
            variables: extra environment variables; a PYTHONPATH is put before the usual one.

        """
        given = {**self.environment, **variables}
        if "PYTHONPATH" in variables:
            given["PYTHONPATH"] += f":{self.environment['PYTHONPATH']}"
        folder = self.folder / within
        folder.mkdir(parents=True, exist_ok=True)
        python = str(self.folder / environment / "bin" / "python") if environment else ""
        program = Program(list(arguments), given, folder, f"{len(self._programs)}", python)
        self._programs.append(program)
        for line in typed.splitlines():
            program.tell(line)
        return program

    def ask(self, *command: str) -> str:
        """Run `dthreading` and return its output."""
        arguments = [sys.executable, "-m", "dthreading.commands", *command]
        done = subprocess.run(arguments, env=self.environment, capture_output=True, text=True, check=True, timeout=60)
        return done.stdout


def one_lock(*programs: Program) -> bool:
    """Return whether only one of these programs, which all run `HOLD`, got its lock."""
    said = sorted(program.hears() for program in programs)
    assert said in (["True"] * len(said), ["False"] * (len(said) - 1) + ["True"]), said
    return said[0] == "False"
