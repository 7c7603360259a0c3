# SPDX-License-Identifier: Apache-2.0
"""One machine of a test: it runs programs, has files, and can be killed, paused or cut off."""

from __future__ import annotations

import contextlib
import itertools
import os
import shlex
import shutil
import signal
import sys
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from dthreading.testing import NotHere
from dthreading.testing.machines import remote_call
from dthreading.testing.machines.clock import Clock
from dthreading.testing.machines.hosts import Host
from dthreading.testing.machines.programs import Program, Scene

__all__ = ["Machine"]

T = TypeVar("T")


class Machine:
    """A simulated machine, on which a test runs programs. `Machines` creates it.

    Its attribute `name` is also its host name, and `environment` has the variables that its programs get.
    """

    def __init__(self, scene: Scene, name: str, host: Host | NotHere, environment: dict[str, str]) -> None:
        self.name = name
        self.environment = environment
        self.folder = scene.keeper.folder / "machines" / name
        """The working directory of its programs."""
        self.folder.mkdir(parents=True)
        self.programs: list[Program] = []
        """The programs from `start`."""
        self.commands: list[Program] = []
        """The programs from `run` and `call`."""
        self.clock: Clock | None = None
        self._scene = scene
        self._host = host
        self._calls = itertools.count(1)

    def __repr__(self) -> str:
        return f"<Machine {self.name} at {self.address}>"

    @property
    def address(self) -> str:
        """Its IP address, as other machines see it."""
        return self._host.address if isinstance(self._host, Host) else "127.0.0.1"

    @property
    def host(self) -> Host:
        """Its host in the network.

        Raises:
            NotHere: this system has no network for machines.

        """
        if isinstance(self._host, NotHere):
            raise NotHere(str(self._host))
        return self._host

    # --- programs

    def start(self, *command: Any, env: Mapping[str, str] | None = None) -> Program:
        """Starts a program in the background.

        Args:
            command: the command line, where "python" is the test's interpreter; or a function and its arguments.
            env: further environment variables.

        """
        return self._start(self.programs, *self._command_line(command), env)

    def run(self, *command: Any, env: Mapping[str, str] | None = None, input: str = "", check: bool = True) -> Program:
        """Runs a program until it exits, and returns it.

        Args:
            *command: as for `start`.
            env: further environment variables.
            input: the text for its standard input.
            check: whether an exit status other than 0 is an error.

        Raises:
            subprocess.CalledProcessError: its status is not 0, and `check` is true.

        """
        program = self._start(self.commands, *self._command_line(command), env)
        threading.Thread(target=program.write, args=(input.encode(),), kwargs={"last": True}, daemon=True).start()
        if check:
            program.check()
        program.wait()
        return program

    def call(self, function: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
        """Calls `function(*arguments, **named)` in a new process here, and returns its result or raises its error."""
        file = self._call_file()
        argv = remote_call.prepare(file, function, arguments, named)
        program = self._start(self.commands, argv, _describe_call(function), None)
        program.wait()
        value, error = remote_call.outcome(file)
        if error is not None:
            error.add_note(f"on {self.name}:\n{program.stderr.rstrip()}")
            raise error
        program.check()
        return value  # type: ignore[no-any-return]

    # --- files

    def put(self, source: str | os.PathLike[str], target: str = "") -> Path:
        """Copies the file or folder `source` into the machine's folder, and returns the path of the copy.

        `target` is the name of the copy, by default that of the source.
        """
        return _copy(Path(source), self.folder / (target or Path(source).name))

    def get(self, source: str, target: str | os.PathLike[str]) -> Path:
        """Copies the file or folder `source` from the machine's folder to `target`, and returns the path of the copy.

        The machine's folder is removed after the test.
        """
        return _copy(self.folder / source, Path(target) / Path(source).name if Path(target).is_dir() else Path(target))

    # --- faults

    def kill(self) -> None:
        """Kills all its programs. Its files stay, and other programs may be started."""
        self._for_each_running(lambda program: program.signal(signal.SIGSTOP))  # so that none sees another one die
        with contextlib.suppress(ProcessLookupError):  # they have just exited
            self._for_each_running(Program.kill)

    def pause(self) -> None:
        """Pauses all its programs."""
        self._for_each_running(Program.pause)

    def resume(self) -> None:
        """Resumes all its programs."""
        self._for_each_running(Program.resume)

    def cut(self, *others: Machine | str) -> None:
        """Silently drops the packets from and to the machines `others`, or all machines if none is named.

        The name "group" stands for the replicas.
        """
        self.host.cut(*self._hosts(others))
        self._scene.note(self.name, f"is cut off from {_listed(others)}")

    def mend(self, *others: Machine | str) -> None:
        """Undoes `cut` for the machines `others`, or for all machines if none is named."""
        self.host.mend(*self._hosts(others))
        self._scene.note(self.name, f"reaches {_listed(others)} again")

    def move_clock(self, seconds: float) -> None:
        """Shifts its wall clock by `seconds`, forward or back. Monotonic clocks, and so leases, are not affected."""
        if self.clock is None:
            raise ValueError(f"{self.name} has no clock of its own: ask for machines({self.name!r}, clocks=True)")
        self.clock.move(seconds)
        self._scene.note(self.name, f"has its clock moved by {seconds:+g} s")

    # --- inside

    def _command_line(self, command: tuple[Any, ...]) -> tuple[list[str], str]:
        """The command line to execute, and its description for messages."""
        if not command:
            raise TypeError("which program? Give its words, or a function")
        if callable(command[0]):
            return remote_call.prepare(self._call_file(), command[0], command[1:], {}), _describe_call(command[0])
        argv = [str(word) for word in command]
        shown = shlex.join(argv).replace("\n", " ")
        if argv[0] == "python":
            argv[0] = sys.executable
            if argv[1:] and argv[1].endswith(".py") and not (self.folder / argv[1]).exists():
                argv[1] = str(Path(argv[1]).absolute())  # a script of the project
        return argv, shown if len(shown) <= 100 else f"{shown[:97]}..."

    def _start(self, into: list[Program], argv: list[str], shown: str, env: Mapping[str, str] | None) -> Program:
        number = len(self.programs) + len(self.commands) + 1
        environment = {**self.environment, **(self.clock.environment if self.clock else {}), **(env or {})}
        argv = self._host.command(*argv) if isinstance(self._host, Host) else argv
        name = self.name if number == 1 else f"{self.name}.{number}"
        into.append(Program(self._scene, name, shown, argv, cwd=self.folder, env=environment))
        return into[-1]

    def _call_file(self) -> Path:
        return self._scene.keeper.folder / f"{self.name}-{next(self._calls)}.call"

    def _for_each_running(self, action: Callable[[Program], object]) -> None:
        running = [program for program in (*self.programs, *self.commands) if program.running]
        if not running:
            raise ProcessLookupError(f"nothing runs on {self.name}, so nothing was struck")
        for program in running:
            with contextlib.suppress(ProcessLookupError):  # it has just exited
                action(program)

    def _hosts(self, others: tuple[Machine | str, ...]) -> list[Host]:
        hosts = {host.name: host for host in self.host.network.hosts if host is not self.host}
        names = _names(others)
        if unknown := [name for name in names if name not in hosts]:
            raise ValueError(f"there is no other machine {unknown[0]!r}: there are {', '.join(hosts)}")
        return [hosts[name] for name in names]


def _describe_call(function: object) -> str:
    return f"{getattr(function, '__name__', 'a function')}()"


def _names(others: tuple[Machine | str, ...]) -> list[str]:
    return [other if isinstance(other, str) else other.name for other in others]


def _listed(others: tuple[Machine | str, ...]) -> str:
    return ", ".join("the group" if name == "group" else name for name in _names(others)) or "everybody"


def _copy(source: Path, target: Path) -> Path:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        shutil.copytree(source, target, dirs_exist_ok=True)
    else:
        shutil.copy(source, target)
    return target
