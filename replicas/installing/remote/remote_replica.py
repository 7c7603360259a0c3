# SPDX-License-Identifier: Apache-2.0
"""One host's replica: what its folder is to hold, and the steps from what it holds to that.

A replica is stopped before its files change. So one that runs, runs by what they say, wherever `up` was interrupted.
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
from typing import Any, Final

from replicas.daemon.settings.address import Address
from replicas.installing import systemd_service
from replicas.installing.remote import bundle, survey
from replicas.installing.remote.plan import Entry, Plan
from replicas.installing.steps import Host, Step, StepFailed, perform, write
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["Site", "document", "say"]

SKEW_S: Final = 60.0
"""How wrong a host's clock may be. No lease depends on it, but the end of a grant or a certificate does."""

PYTHONS: Final = (f"python{sysconfig.get_python_version()}", "python3", *(f"python3.{n}" for n in range(15, 10, -1)))
"""Those that are tried. One like ours comes first, since our libraries fit it."""

PLACING: Final = ("cluster", "join", "replace")
"""Options that count at the first start alone."""

_NO_PYTHON: Final = 99
_RUN_PYTHON: Final = f'for p; do "$p" -c "import tomllib" 2>/dev/null && exec "$p" -I -; done; exit {_NO_PYTHON}'

# It gets its name only when it is whole, works there, and is on the disk.
_UNPACK: Final = (
    'rm -rf "$2.new" && "$1" -I -m zipfile -e "$2.zip" "$2.new" && rm "$2.zip"'
    ' && PYTHONPATH="$2.new" "$1" -P -c "import ssl, cryptography.x509, replicas.daemon.lifecycle"'
    ' && sync -f "$2.new" && mv "$2.new" "$2"'
)


def say(text: str) -> None:
    """A line, whole, though several hosts speak at once."""
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def document(said: str) -> Any:
    """The JSON in what a host has said, between the greetings of its shell and of ssh; None: there is none."""
    found = re.search(r'^\{\s*"', said, re.MULTILINE)
    try:
        return found and json.JSONDecoder().raw_decode(said, found.start())[0]
    except ValueError:
        return None


class Site:
    """A host of the file. It has `facts` once `look` has found no `trouble`."""

    facts: survey.Facts

    def __init__(self, entry: Entry, plan: Plan, host: Host) -> None:
        self.name, self.address, self.zone = entry.name, entry.address, entry.options.get("zone", "")
        self.trouble = ""
        """Why nothing is known of it."""
        self.is_changed = False
        self._entry, self._plan, self._host = entry, plan, host
        self._unit = f"dthreading-{Address.parse(entry.address).port}.service"

    # --- asking

    def look(self) -> None:
        """Find out what it has."""
        try:
            self.facts = survey.Facts(**self._survey("look", self._entry.folder, self._unit, IDENTITY_NAME))
        except StepFailed as error:
            self.trouble = str(error)
            return
        is_elsewhere = self.facts.is_started and not self.facts.version
        self.trouble = (
            f"its unit {self._unit} runs from another `folder` than {self.facts.folder}" if is_elsewhere else ""
        )

    def lacks(self, peers: Iterable[str]) -> list[str]:
        """What keeps it from getting a new replica, which has to reach those addresses."""
        if self.trouble:
            return [self.trouble]
        ports = [] if self.facts.is_running else [port[:2] for port in self._entry.ports]
        others = [Address.parse(peer)[:2] for peer in peers if peer != self.address]
        before = time.time()
        found = self._survey("lacks", self.facts.folder, ports, others)
        skew_s = max(found["time"] - time.time(), before - found["time"])
        clock = [f"its clock is {skew_s:.0f} s off this machine's: set the wrong one"] if skew_s > SKEW_S else []
        return [*found["lacks"], *clock]

    def ask(self, *words: str) -> tuple[int, str]:
        """The exit code of the command `dthreading` there, and what it says."""
        return self._run(f"{self.facts.folder}/bin/dthreading", *words)

    def log(self, lines: int) -> str:
        """The end of its replica's."""
        if self.facts.has_systemd:
            return self._run("journalctl", f"--user-unit={self._unit}", f"--lines={lines}", "--output=cat")[1]
        return self._run("tail", "-n", str(lines), f"{self.facts.folder}/log")[1]

    def has(self, name: str, text: bytes) -> bool:
        """Whether that file of its folder has this text."""
        return self.facts.files.get(name) == hashlib.sha256(text).hexdigest()

    @property
    def placing(self) -> dict[str, str]:
        """How its replica came into the group."""
        return {key: self.facts.options[key] for key in PLACING if key in self.facts.options}

    @property
    def differs(self) -> bool:
        """Whether `configure` would change what its replica does."""
        return any(self._writes(self.placing))

    @property
    def bundle(self) -> bundle.Bundle:
        """The one that it needs."""
        facts, libraries = self.facts, bundle.libraries_for(self._entry.options)
        return bundle.Bundle(self._plan.modules, libraries, facts.python_version, facts.abi, facts.machine, facts.glibc)

    @property
    def has_bundle(self) -> bool:
        """Whether that is there."""
        return self.bundle.name in self.facts.libraries

    # --- changing

    def copy(self) -> None:
        """Put the bundle beside the one that may be in use."""
        library = self._library
        self._do(
            Step(f"make {self.facts.folder}", ("install", "-d", "-m", "700", self.facts.folder)),
            write(f"dthreading {bundle.version()}", f"{library}.zip", "600", bundle.archive(self.bundle)),
            Step("unpack it, and try it", ("sh", "-c", _UNPACK, "sh", self.facts.python, library)),
        )

    def configure(self, placing: dict[str, str]) -> None:
        """Write the files that differ."""
        steps = list(self._writes(placing))
        if others := [f"{self.facts.folder}/lib/{name}" for name in self.facts.libraries if name != self.bundle.name]:
            steps.append(Step("remove the former version", ("rm", "-rf", *others)))
        self._do(*steps)

    def start(self) -> None:
        """Does not wait until it serves."""
        if not self.facts.has_systemd:
            self._do(Step("start it, without systemd: it will not start with the host", self._background("start")))
            return
        if not self.facts.lingers:
            self._do(Step("let this user's services run while he is away", ("loginctl", "enable-linger")))
        self._do(
            Step("let it start with the host", ("systemctl", "--user", "enable", f"{self.facts.folder}/{self._unit}")),
            Step("start it", ("systemctl", "--user", "restart", "--no-block", self._unit)),
        )

    def stop(self) -> None:
        """Waits until it has ended."""
        if self.facts.is_started and self.facts.has_systemd:
            self._do(
                Step("stop it", ("systemctl", "--user", "stop", self._unit)),
                Step("let it not start with the host", ("systemctl", "--user", "disable", self._unit)),
            )
        elif self.facts.is_started:
            self._do(Step("stop it", self._background("stop")))

    def retire(self) -> None:
        """Stop it, and put its data aside: no command here deletes any."""
        self.stop()
        if self.facts.has_data:
            data = f"{self.facts.folder}/data"
            aside = f"{data}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
            self._do(Step(f"put its data aside, as {aside}", ("mv", "-T", data, aside)))

    # --- what is to be there

    @property
    def _library(self) -> str:
        return f"{self.facts.folder}/lib/{self.bundle.name}"

    def _writes(self, placing: dict[str, str]) -> Iterator[Step]:
        folder = self.facts.folder
        options = self._entry.options | {"data_dir": f"{folder}/data", "secret_file": f"{folder}/secret"} | placing
        client = {"DTHREADING_SERVERS": self.address, "DTHREADING_SECRET_FILE": f"{folder}/secret"}
        unit = systemd_service.user_unit(f"{folder}/bin/dthreading-server", f"{folder}/server.toml")
        for name, mode, text in (
            ("secret", "600", self._plan.secret_file.read_bytes()),
            ("server.toml", "600", systemd_service.options_text(options).encode()),
            ("bin/dthreading", "700", self._program("dthreading.commands", client)),
            ("bin/dthreading-server", "700", self._program("replicas.cli", self._entry.environment)),
            (self._unit, "644", unit.encode() if self.facts.has_systemd else b""),
            ("version", "644", f"{bundle.version()}\n".encode()),
        ):
            if text and not self.has(name, text):
                yield write(name, f"{folder}/{name}", mode, text)

    def _program(self, module: str, variables: dict[str, str]) -> bytes:
        variables = {**variables, "PYTHONPATH": self._library}
        lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
        return "\n".join(["#!/bin/sh", *lines, f'exec {shlex.quote(self.facts.python)} -P -m {module} "$@"\n']).encode()

    def _background(self, verb: str) -> tuple[str, ...]:
        """By any bundle that is whole: the host may have another version than this one."""
        whole = [name for name in self.facts.libraries if "." not in name]
        library = self._library if self.has_bundle or not whole else f"{self.facts.folder}/lib/{whole[0]}"
        module = f"{__package__}.background"
        return ("env", f"PYTHONPATH={library}", self.facts.python, "-P", "-m", module, verb, self.facts.folder)

    # --- the way there

    def _do(self, *steps: Step) -> None:
        try:
            for step in steps:
                say(f"{self.name}: {step.what}")
                self.is_changed = True
                perform([step], self._host)
        except StepFailed as error:
            raise StepFailed(f"{self.name}: {error}") from None
        if steps:
            self.look()

    def _run(self, *command: str, given: bytes = b"") -> tuple[int, str]:
        done = self._host(command, given)
        return done.returncode, done.stdout.decode(errors="replace").strip()

    def _survey(self, function: str, *arguments: object) -> Any:
        call = f"import json; print(); print(json.dumps({function}(*{arguments!a})))"
        pythons = (self._entry.python,) if self._entry.python else PYTHONS
        given = Path(survey.__file__).read_bytes() + call.encode()
        code, said = self._run("sh", "-c", _RUN_PYTHON, "sh", *pythons, given=given)
        if code == _NO_PYTHON:
            raise StepFailed(
                f"it has no {self._entry.python or 'Python'} of 3.11 or later: install one, or name `python`"
            )
        if code or (found := document(said)) is None:
            last = said.splitlines()[-1] if said else f"exit code {code}"
            raise StepFailed(f"`ssh {shlex.join(self._entry.ssh)}` {'fails' if code == 255 else 'finds'}: {last}")
        return found
