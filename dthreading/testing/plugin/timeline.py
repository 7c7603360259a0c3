# SPDX-License-Identifier: Apache-2.0
"""Prints the timeline of a test that was interrupted, and so gets no report."""

from __future__ import annotations

import sys
from typing import Final

import pytest

from dthreading.testing.machines import Machines

__all__ = ["TITLE", "print_timeline"]

TITLE: Final = "What happened on the machines"


def print_timeline(config: pytest.Config, machines: Machines) -> None:
    terminal: pytest.TerminalReporter | None = config.pluginmanager.getplugin("terminalreporter")
    if terminal is None or hasattr(config, "workerinput"):  # only the standard error of a worker reaches the user
        sys.stderr.write(f"\n--- {TITLE} ---\n{machines.story()}\n")
    else:
        terminal.line("")
        terminal.section(TITLE, sep="-")
        terminal.line(machines.story())
