# SPDX-License-Identifier: Apache-2.0
"""One host of `dthreading up`: the files that its replica should have, and the steps that write, start and stop it.

A replica is stopped before its files change. So a running replica matches its files, wherever `up` was interrupted.
"""

from __future__ import annotations

import hashlib
import json
import re
import shlex
import sys
import sysconfig
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from replicas.daemon.settings.address import Address
from replicas.installing import systemd_service
from replicas.installing.remote import bundle, leftovers, survey
from replicas.installing.remote.plan import HostEntry, Plan
from replicas.installing.remote.ssh import LOGIN_FAILED
from replicas.installing.steps import InstallStep, Runner, StepFailed, perform, write
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["CommandResult", "RemoteHost", "json_in", "say"]

SKEW_MAX_S: Final = 60.0
"""How wrong a host's clock may be. No lease depends on it, but the expiry of a grant or a certificate does."""

PYTHONS: Final = (f"python{sysconfig.get_python_version()}", "python3", *(f"python3.{n}" for n in range(15, 10, -1)))
"""The interpreters to try. Our own version comes first, since our libraries fit it."""

BOOTSTRAP_OPTIONS: Final = ("cluster", "join", "replace")
"""Options that matter only at the first start."""

_NO_PYTHON: Final = 99
_RUN_PYTHON: Final = f'for p; do "$p" -c "import tomllib" 2>/dev/null && exec "$p" -I -; done; exit {_NO_PYTHON}'

# The bundle gets its final name only once it is complete, imports there, and is synced.
_UNPACK: Final = (
    'rm -rf "$2.new" && "$1" -I -m zipfile -e "$2.zip" "$2.new" && rm "$2.zip"'
    ' && PYTHONPATH="$2.new" "$1" -P -c "import ssl, cryptography.x509, replicas.daemon.lifecycle"'
    ' && sync -f "$2.new" && mv "$2.new" "$2"'
)


class CommandResult(NamedTuple):
    """The result of a command on a host."""

    code: int
    output: str
    errors: str = ""

    @property
    def text(self) -> str:
        """Both outputs, for a message."""
        return f"{self.output}\n{self.errors}".strip()


def say(text: str) -> None:
    """Prints a line in one write, since several threads print at once."""
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def json_in(output: str) -> Any:
    """The JSON object in a command's output, to which a wrapper of Python may add; None if there is none."""
    found = re.search(r'^\{\s*"', output, re.MULTILINE)
    try:
        return found and json.JSONDecoder().raw_decode(output, found.start())[0]
    except ValueError:
        return None


class RemoteHost:
    """A host of the plan. Its `facts` are valid once `refresh` has left no `error`."""

    facts: survey.Facts

    def __init__(self, entry: HostEntry, plan: Plan, runner: Runner) -> None:
        self.name, self.address, self.zone = entry.name, entry.address, entry.options.get("zone", "")
        self.error = ""
        """Why its state is unknown; "" if it is known."""
        self.is_changed = False
        self._entry, self._plan, self._runner = entry, plan, runner
        self._is_left_over = False  # its replica runs, and neither systemd nor the file `pid` says so
        self._unit = f"dthreading-{Address.parse(entry.address).port}.service"

    # --- queries

    def refresh(self) -> None:
        """Fetches its `facts`."""
        try:
            facts = survey.Facts(**self._call(survey, "facts", self._entry.folder, self._unit, IDENTITY_NAME))
            self._is_left_over = not facts.is_running and bool(self._call(leftovers, "find", facts.folder)["processes"])
        except StepFailed as error:
            self.error = str(error)
            return
        self.facts = facts._replace(is_running=True) if self._is_left_over else facts
        elsewhere = f"its unit {self._unit} runs from another `folder` than {facts.folder}"
        self.error = elsewhere if facts.is_elsewhere else ""

    def problems(self, peers: Iterable[str]) -> list[str]:
        """What keeps it from running a new replica, which has to reach those addresses."""
        if self.error:
            return [self.error]
        ports = [] if self.facts.is_running else [port[:2] for port in self._entry.ports]
        others = [Address.parse(peer)[:2] for peer in peers if peer != self.address]
        before = time.time()
        found = self._call(survey, "problems", self.facts.folder, ports, others)
        skew_s = max(found["time"] - time.time(), before - found["time"])
        clock = [f"its clock is {skew_s:.0f} s off this machine's: set the wrong one"] if skew_s > SKEW_MAX_S else []
        return [*found["problems"], *clock]

    def ask(self, *words: str) -> CommandResult:
        """Runs `dthreading` there."""
        if "bin/dthreading" not in self.facts.files:
            raise StepFailed(
                f"{self.name}: its replica runs, but {self.facts.folder} is gone. Save its state with"
                f" `dthreading backup FILE --servers {self.address}`; after `down`, `up` makes a new group"
            )
        return self._run(f"{self.facts.folder}/bin/dthreading", *words)

    def log(self, lines: int) -> str:
        """The last lines of its replica's log."""
        if self.facts.has_systemd:
            return self._run("journalctl", f"--user-unit={self._unit}", f"--lines={lines}", "--output=cat").text
        return self._run("tail", "-n", str(lines), f"{self.facts.folder}/log").text

    def has(self, name: str, text: bytes) -> bool:
        """Whether that file of its folder has this text."""
        return self.facts.files.get(name) == hashlib.sha256(text).hexdigest()

    @property
    def advertised(self) -> str:
        """The address under which the group knows its replica; the file may name another one by now."""
        return str(self.facts.options.get("advertise", self.address))

    @property
    def bootstrap(self) -> dict[str, str]:
        """The options by which its replica formed or joined the group."""
        return {key: self.facts.options[key] for key in BOOTSTRAP_OPTIONS if key in self.facts.options}

    @property
    def differs(self) -> bool:
        """Whether `configure` would change what its replica does."""
        return any(self._outdated_files(self.bootstrap))

    @property
    def bundle(self) -> bundle.Bundle:
        """The bundle that it needs."""
        facts, libraries = self.facts, bundle.libraries_for(self._entry.options)
        return bundle.Bundle(self._plan.modules, libraries, facts.python_version, facts.abi, facts.machine, facts.glibc)

    @property
    def has_bundle(self) -> bool:
        """Whether that bundle is there."""
        return self.bundle.name in self.facts.libraries

    # --- changes

    def copy(self) -> None:
        """Copies the bundle there, beside the one that may be in use."""
        library = self._library
        self._perform(
            InstallStep(f"make {self.facts.folder}", ("install", "-d", "-m", "700", self.facts.folder)),
            write(f"dthreading {bundle.version()}", f"{library}.zip", "600", bundle.archive(self.bundle)),
            InstallStep("unpack it, and try it", ("sh", "-c", _UNPACK, "sh", self.facts.python, library)),
        )

    def configure(self, bootstrap: dict[str, str]) -> None:
        """Writes the files that differ, and removes other bundles."""
        steps = list(self._outdated_files(bootstrap))
        if others := [f"{self.facts.folder}/lib/{name}" for name in self.facts.libraries if name != self.bundle.name]:
            steps.append(InstallStep("remove the former version", ("rm", "-rf", *others)))
        self._perform(*steps)

    def start(self) -> None:
        """Starts its replica, without waiting until it serves."""
        if not self.facts.has_systemd:
            self._perform(
                InstallStep("start it, without systemd: it will not start with the host", self._background("start"))
            )
            return
        if not self.facts.lingers:
            self._perform(InstallStep("let this user's services run after logging out", ("loginctl", "enable-linger")))
        self._perform(
            InstallStep(
                "let it start with the host", ("systemctl", "--user", "enable", f"{self.facts.folder}/{self._unit}")
            ),
            InstallStep("start it", ("systemctl", "--user", "restart", "--no-block", self._unit)),
        )

    def stop(self) -> None:
        """Stops its replica, and waits until it has exited."""
        if self._is_left_over:
            say(f"{self.name}: stop it, though its folder is gone")
            self.is_changed = True
            if left := self._call(leftovers, "stop", self.facts.folder)["processes"]:
                raise StepFailed(f"{self.name}: the process {left[0]} does not end")
            self.refresh()
        if self.facts.is_started and self.facts.has_systemd:
            steps = [InstallStep("stop it", ("systemctl", "--user", "stop", self._unit))]
            if self._unit in self.facts.files:  # systemd refuses to disable a unit whose file is gone
                steps.append(
                    InstallStep("let it not start with the host", ("systemctl", "--user", "disable", self._unit))
                )
            self._perform(*steps)
        elif self.facts.is_started:
            self._perform(InstallStep("stop it", self._background("stop")))

    def retire(self) -> None:
        """Stops its replica, and renames the data directory: `up` never deletes data."""
        self.stop()
        if self.facts.has_data:
            data = f"{self.facts.folder}/data"
            aside = f"{data}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
            self._perform(InstallStep(f"put its data aside, as {aside}", ("mv", "-T", data, aside)))

    # --- the files that it should have

    @property
    def _library(self) -> str:
        return f"{self.facts.folder}/lib/{self.bundle.name}"

    def _outdated_files(self, bootstrap: dict[str, str]) -> Iterator[InstallStep]:
        folder = self.facts.folder
        options = self._entry.options | {"data_dir": f"{folder}/data", "secret_file": f"{folder}/secret"} | bootstrap
        client = {"DTHREADING_SERVERS": self.address, "DTHREADING_SECRET_FILE": f"{folder}/secret"}
        unit = systemd_service.user_unit(f"{folder}/bin/dthreading-server", f"{folder}/server.toml")
        for name, mode, text in (
            ("secret", "600", self._plan.secret_file.read_bytes()),
            ("server.toml", "600", systemd_service.options_text(options).encode()),
            ("bin/dthreading", "700", self._launcher("dthreading.commands", client)),
            ("bin/dthreading-server", "700", self._launcher("replicas.cli", self._entry.environment)),
            (self._unit, "644", unit.encode() if self.facts.has_systemd else b""),
            ("version", "644", f"{bundle.version()}\n".encode()),
        ):
            if text and not self.has(name, text):
                yield write(name, f"{folder}/{name}", mode, text)

    def _launcher(self, module: str, variables: dict[str, str]) -> bytes:
        variables = {**variables, "PYTHONPATH": self._library}
        lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
        return "\n".join(["#!/bin/sh", *lines, f'exec {shlex.quote(self.facts.python)} -P -m {module} "$@"\n']).encode()

    def _background(self, verb: str) -> tuple[str, ...]:
        """The command that runs `background` from any complete bundle: the host may have another version."""
        complete = [name for name in self.facts.libraries if "." not in name]
        library = self._library if self.has_bundle or not complete else f"{self.facts.folder}/lib/{complete[0]}"
        module = f"{__package__}.background"
        return ("env", f"PYTHONPATH={library}", self.facts.python, "-P", "-m", module, verb, self.facts.folder)

    # --- running commands

    def _perform(self, *steps: InstallStep) -> None:
        try:
            for step in steps:
                say(f"{self.name}: {step.what}")
                self.is_changed = True
                perform([step], self._runner)
        except StepFailed as error:
            raise StepFailed(f"{self.name}: {error}") from None
        if steps:
            self.refresh()

    def _run(self, *command: str, stdin: bytes = b"") -> CommandResult:
        done = self._runner(command, stdin)
        return CommandResult(
            done.returncode, *(text.decode(errors="replace").strip() for text in (done.stdout, done.stderr))
        )

    def _call(self, module: ModuleType, function: str, *arguments: object) -> Any:
        """Sends the module's source there, and returns the dict that this function of it returns."""
        call = f"import json; print(); print(json.dumps({function}(*{arguments!a})))"
        pythons = (self._entry.python,) if self._entry.python else PYTHONS
        stdin = Path(str(module.__file__)).read_bytes() + call.encode()
        reply = self._run("sh", "-c", _RUN_PYTHON, "sh", *pythons, stdin=stdin)
        if reply.code == _NO_PYTHON:
            raise StepFailed(
                f"it has no {self._entry.python or 'Python'} of 3.11 or later: install one, or name `python`"
            )
        if reply.code or (found := json_in(reply.output)) is None:
            last = reply.text.splitlines()[-1] if reply.text else f"exit code {reply.code}"
            verb = "fails" if reply.code == LOGIN_FAILED else "finds"
            raise StepFailed(f"`ssh {shlex.join(self._entry.ssh)}` {verb}: {last}")
        return found
