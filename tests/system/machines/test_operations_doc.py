# SPDX-License-Identifier: Apache-2.0
"""From four empty hosts to the first lock, by the very commands of docs/operations.md and of the README."""

import re
import shutil
from pathlib import Path

from dthreading.testing.machines import Machines
from tests.system.guides.reader import blocks
from tests.system.machines.group import ROOT, empty, until_well

NAMES = ("one", "two", "three", "four")

# Stand-ins for ssh and scp, which work because the homes of all hosts are in one folder.
SSH = """#!/bin/sh
cd "{homes}/$1" && shift && exec "$@"
"""
SCP = """#!/bin/sh
[ "$1" = -p ] && exec cp -p "$2" "{homes}/${{3%%:*}}/${{3#*:}}"
"""


def typed() -> list[tuple[list[str], str, list[str]]]:
    """Return each of the page's commands with its hosts and its expected output."""
    page = (ROOT / "docs" / "operations.md").read_text(encoding="utf-8")
    block, *_ = re.findall(r"^```text\n(one\$ .*?)^```$", page, re.MULTILINE | re.DOTALL)
    commands: list[tuple[list[str], str, list[str]]] = []
    for line in block.splitlines():
        if found := re.match(r"([a-z, ]+)\$ (.*)", line):
            commands.append((found[1].split(", "), found[2], []))
        else:
            commands[-1][2].append(line)
    return commands


def with_addresses(command: str, machines: Machines) -> str:
    return re.sub(r"\b(one|two|three):7450", lambda name: f"{machines(name[1]).address}:7450", command)


def test_documented_setup_commands_lead_to_working_lock(machines: Machines, tmp_path: Path) -> None:
    for name in NAMES:
        machine = empty(machines, name)
        machine.environment["PATH"] = f"{tmp_path}:{machine.environment['PATH']}"
    for name, text in (("ssh", SSH), ("scp", SCP)):
        (tmp_path / name).write_text(text.format(homes=machine.folder.parent))
        (tmp_path / name).chmod(0o755)
    said = ""
    for hosts, command, shown in typed():
        text = with_addresses(command, machines)
        for machine in map(machines, hosts):
            if command.startswith("export "):
                name, _, value = text.removeprefix("export ").partition("=")
                machine.environment[name] = value
            elif command.startswith("dthreading-server"):
                machine.start("bash", "-c", text)
            else:
                if command == "dthreading status":
                    until_well(machine)
                said = machine.run("bash", "-c", text).stdout
                assert not shown or said.replace(str(machine.folder), "/home/locks").splitlines() == shown
    assert (said.count(" leader "), said.count(" follower ")) == (1, 2)


def test_three_commands_of_readme_share_its_first_lock(machines: Machines) -> None:
    one, two, three, four = (empty(machines, name) for name in NAMES)
    (block,) = [text for text in blocks("../README.md", "console") if "--cluster" in text]
    secret, serve, use = (with_addresses(line.removeprefix("$ "), machines) for line in block.splitlines())
    one.run("bash", "-c", secret)
    for machine in two, three, four:
        shutil.copytree(one.folder / ".config", machine.folder / ".config", dirs_exist_ok=True)
    for machine in one, two, three:
        machine.start("bash", "-c", serve)
    for machine in one, four:
        machine.run("bash", "-c", use)
    until_well(four)
    (first,) = [text for text in blocks("../README.md", "python") if text.startswith("# first.py")]
    one.start("python", "-u", "-c", first).wait_for("has the lock")
    assert "is held by" in four.run("bash", "-c", "dthreading why report").stdout
