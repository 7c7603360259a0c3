# SPDX-License-Identifier: Apache-2.0
"""Made-up ancestors of this process, for modules that read them from /proc."""

import os
from typing import NamedTuple


class FakeProcess(NamedTuple):
    pid: int
    parent: int
    stack: int
    command_line: list[str]
    environment: dict[str, str]

    @property
    def folder(self):
        return f"/proc/{self.pid}/cwd"

    def __str__(self):
        return " ".join(self.command_line)


def set_ancestry(monkeypatch, module, *commands, environment=None):
    """Makes `module.find` show these command lines: first this process's, then its parent's, and so on."""
    pids = [os.getpid(), os.getppid(), *range(-1, -len(commands), -1)]
    processes = {
        pid: FakeProcess(pid, parent, pid, command.split(), environment or {})
        for pid, parent, command in zip(pids, pids[1:], commands, strict=False)
    }
    monkeypatch.setattr(module, "find", processes.get)
