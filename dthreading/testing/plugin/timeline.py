# SPDX-License-Identifier: Apache-2.0
"""Shows the timeline of a test that has not failed: one that was interrupted, or has passed under `-rP`."""

import sys
from typing import Final

import pytest

from dthreading.testing.machines import Machines

__all__ = ["TITLE", "print_timeline", "shows_passes"]

TITLE: Final = "What happened on the machines"


def shows_passes(config: pytest.Config) -> bool:
    """Whether pytest prints the output of the tests that have passed, as with `-rP` and `-rA`."""
    letters: str = config.getoption("reportchars", "")
    return "P" in letters or "A" in letters


def print_timeline(config: pytest.Config, machines: Machines) -> None:
    """Prints the timeline of an interrupted test, which gets no report."""
    terminal: pytest.TerminalReporter | None = config.pluginmanager.getplugin("terminalreporter")
    if terminal is None or hasattr(config, "workerinput"):  # only the standard error of a worker reaches the user
        sys.stderr.write(f"\n--- {TITLE} ---\n{machines.story()}\n")
    else:
        terminal.line("")
        terminal.section(TITLE, sep="-")
        terminal.line(machines.story())
