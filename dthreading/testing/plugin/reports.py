# SPDX-License-Identifier: Apache-2.0
"""What the plugin adds to pytest's report when a test fails or is skipped."""

from __future__ import annotations

import contextlib
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pytest

__all__ = ["SKIPPED", "Tally", "deeds_line", "log_tail", "our_frames_hidden"]

SKIPPED: Final = "dthreading: "
"""The prefix of the skip reason of a test that has raised NotHere."""

DEEDS_MAX: Final = 12
LOG_LINES_MAX: Final = 40

ROUTINE: Final = re.compile(r"\S+ INFO replica \d+: (linked|lost the link|no link) to ")
"""What each replica logs whenever a peer connects or disconnects."""


class Tally:
    """Fails a run in which all tests were skipped for want of machines or faults."""

    def __init__(self, *, on_machines: bool) -> None:
        self._on_machines = on_machines
        self._any_ran = self._any_skipped = False
        self._not_here: dict[str, set[str]] = defaultdict(set)

    @property
    def _nothing_ran(self) -> bool:
        return not self._any_ran and (bool(self._not_here) or (self._on_machines and self._any_skipped))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Called for the tests of this process and of workers."""
        if report.skipped and isinstance(report.longrepr, tuple | list):
            self._any_skipped = True
            if reason := report.longrepr[2].partition(SKIPPED)[2]:
                self._not_here[reason].add(report.nodeid)
        elif report.when == "call" or not report.passed:
            self._any_ran = True

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._nothing_ran and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Prints the reasons for skips, even without `-rs`."""
        for reason, tests in self._not_here.items():
            terminalreporter.write_line(f"{SKIPPED}{len(tests)} skipped, since {reason}", yellow=True)
        if self._nothing_ran:
            terminalreporter.write_line(f"{SKIPPED}no test has run, so this run has failed", red=True, bold=True)


@contextlib.contextmanager
def our_frames_hidden() -> Iterator[None]:
    """Hides our frames in pytest's tracebacks meanwhile, so they end at the user's line; see `--full-trace`."""
    ours = [vars(module) for name, module in list(sys.modules.items()) if name.startswith("dthreading.")]
    for names in ours:
        names["__tracebackhide__"] = True
    try:
        yield
    finally:
        for names in ours:
            names.pop("__tracebackhide__", None)


def deeds_line(deeds: Sequence[str]) -> str:
    """What was done to the group, in one line."""
    earlier = [f"({len(deeds) - DEEDS_MAX} more)"] if len(deeds) > DEEDS_MAX else []
    return ", ".join([*earlier, *deeds[-DEEDS_MAX:]])


def log_tail(log: str) -> str:
    """The end of a replica's log, without routine lines."""
    return "\n".join([line for line in log.splitlines() if not ROUTINE.match(line)][-LOG_LINES_MAX:])
