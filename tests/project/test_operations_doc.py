# SPDX-License-Identifier: Apache-2.0
"""The commands of docs/operations.md and docs/members.md, run as written, with the test's own addresses and folders."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import socket
import string
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.addresses import reserved
from tests.system.programs import until

ROOT = Path(__file__).resolve().parents[2]
PAGES = "".join((ROOT / "docs" / name).read_text(encoding="utf-8") for name in ("operations.md", "members.md"))
PORT = re.compile(r"127\.0\.0\.1:(\d+)")
PROGRAMS = {"dthreading": "dthreading.commands", "dthreading-server": "replicas.cli"}
RUN_S = 60


def typed(heading: str) -> list[tuple[str, list[str]]]:
    """Return the commands of a section, each with the output that the page shows for it."""
    _, found, rest = PAGES.partition(f"# {heading}\n")
    assert found, f"neither page has the heading {heading!r}"
    text = re.split(r"^##+ ", rest, maxsplit=1, flags=re.MULTILINE)[0]
    commands: list[tuple[str, list[str]]] = []
    for block in re.findall(r"^```console\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                commands.append((line.removeprefix("$ "), []))
            else:
                commands[-1][1].append(line)
    return commands


class Terminal:
    """Runs the page's commands in a temporary folder, whose `data` stands for /var/lib/dthreading, with free ports."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []
        self._stack = stack
        self._addresses: dict[str, str] = {}
        outside = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
        self.environment = {**outside, "PYTHONPATH": str(ROOT), "DTHREADING_SECRET_FILE": str(folder / "secret")}

    def here(self, text: str) -> str:
        """Substitute the test's addresses and folders in the page's text."""
        return PORT.sub(self._ours, text).replace("/var/lib/dthreading", str(self.folder / "data"))

    def _ours(self, address: re.Match[str]) -> str:
        if address[0] not in self._addresses:
            self._addresses[address[0]] = self._stack.enter_context(reserved())
        return self._addresses[address[0]]

    def type(self, command: str, told: str = "") -> str:
        """Run a command and return its standard output, which is empty for a background command."""
        line = string.Template(self.here(command)).substitute(self.environment)
        program, *arguments = shlex.split(line.removesuffix("&"))
        if program == "export":
            name, _, value = arguments[0].partition("=")
            self.environment[name] = value
            return ""
        words = [sys.executable, "-m", PROGRAMS[program], *arguments]
        if command.endswith("&"):
            log = self._stack.enter_context((self.folder / "log").open("a"))
            process = subprocess.Popen(words, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
            self._stack.callback(process.wait, RUN_S)
            self._stack.callback(process.kill)
            self.processes.append(process)
            until(lambda: listens(arguments[arguments.index("--listen") + 1]))  # an operator would wait for this too
            return ""
        done = self._run(words, told)
        log_text = (self.folder / "log").read_text()
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}\n{log_text}"
        return done.stdout

    def _run(self, words: list[str], told: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            words,
            cwd=self.folder,
            env=self.environment,
            input=told,
            capture_output=True,
            text=True,
            timeout=RUN_S,
            check=False,
        )

    def until_members(self, *ids: str) -> None:
        """Wait until exactly these members exist and all are up."""

        def are_these() -> bool:
            _, *rows = (row.split() for row in self.type("dthreading members list").splitlines())
            return [row[0] for row in rows] == [*ids] and all(row[3:] == ["up"] for row in rows)

        until(are_these)

    def until_well(self) -> None:
        """Wait until `dthreading status` reports no problem, since a replica may not know the leader yet."""
        until(lambda: self._run([sys.executable, "-m", PROGRAMS["dthreading"], "status"]).returncode == 0)

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        process.kill()
        process.wait(RUN_S)


def listens(address: str) -> bool:
    """Return whether anything listens at that address."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client:
        return client.connect_ex((host, int(port))) == 0


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with contextlib.ExitStack() as stack:
        yield Terminal(tmp_path, stack)


@pytest.fixture
def three(terminal: Terminal) -> Terminal:
    """Start the page's group of three."""
    (terminal.folder / "log").touch()
    for command, _ in typed("Trying it on one host"):
        terminal.type(command)
    terminal.type("dthreading members transfer-leader 3")
    return terminal


def test_documented_membership_commands_work(terminal: Terminal) -> None:
    """Running the page's commands in order gives the members that it shows."""
    for command, shown in typed("Adding, replacing and removing"):
        said = terminal.type(command)
        if shown:
            assert said.split() == terminal.here("\n".join(shown)).split()


def test_documented_recovery_from_lost_disk_and_lost_majority(three: Terminal) -> None:
    """The replica with a lost disk is replaced. Then only the first one is left, and it becomes a group by itself."""
    ((replaced, _),) = typed("A replica has lost its disk")
    (examined, _), (recovered, _) = typed("When a majority is lost")
    three.kill(three.processes[1])
    shutil.rmtree(three.folder / "data" / "2")
    three.type(replaced)
    three.until_members("1", "3", "4")
    for process in three.processes:
        three.kill(process)
    assert "no damage was found" in three.type(examined)
    start = "dthreading-server --listen 127.0.0.1:7450 --data-dir /var/lib/dthreading/new"
    assert f"Start it:\n  {three.here(start)}\n" in three.type(recovered, told="lose\n")
    three.type(f"{start} &")
    three.type("export DTHREADING_SERVERS=127.0.0.1:7450")
    three.until_members("5")


def test_documented_replacement_of_corrupt_replica(three: Terminal) -> None:
    """A corrupt replica would have exited by itself; here it is killed."""
    three.kill(three.processes[1])
    for command, _ in typed("When a replica diverges"):
        said = three.type(command)
    assert said == three.here("127.0.0.1:7455 is a member: replica 4\n")


def test_documented_backup_and_restore(three: Terminal) -> None:
    backup, restore, *starts = (command for command, _ in typed("Backup and restore"))
    assert "group.backup has the group " in three.type(backup)
    for process in three.processes:
        three.kill(process)
    assert "holds a new group of one" in three.type(restore)
    for command in starts:
        three.type(command)
    three.until_members("4", "5", "6")


def test_documented_inspection_commands_work(three: Terminal) -> None:
    status, locks = (command.partition("#")[0].strip() for command, _ in typed("Inspecting a group"))
    three.until_well()
    assert three.type(status).split().count("leader") == 1
    assert three.type(locks) == "no objects: all are in their initial state, and nobody uses one\n"
