# SPDX-License-Identifier: Apache-2.0
"""From four empty hosts to the first lock, by the very commands of docs/operations.md."""

from __future__ import annotations

import re
from pathlib import Path

from dthreading.testing.machines import Machines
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


def test_documented_setup_commands_lead_to_working_lock(machines: Machines, tmp_path: Path) -> None:
    for name in NAMES:
        machine = empty(machines, name)
        machine.environment["PATH"] = f"{tmp_path}:{machine.environment['PATH']}"
    for name, text in (("ssh", SSH), ("scp", SCP)):
        (tmp_path / name).write_text(text.format(homes=machine.folder.parent))
        (tmp_path / name).chmod(0o755)
    said = ""
    for hosts, command, shown in typed():
        text = re.sub(r"\b(one|two|three):7450", lambda name: f"{machines(name[1]).address}:7450", command)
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
