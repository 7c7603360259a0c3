# SPDX-License-Identifier: Apache-2.0
"""What people read after a test has failed, or has not run."""

from __future__ import annotations

import contextlib
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pytest

__all__ = ["SKIPPED", "Tally", "deeds_line", "log_of_note", "our_frames_hidden"]

SKIPPED: Final = "dthreading: "
"""How the reason begins of a test that asks for what is not here."""

DEEDS_MAX: Final = 12
LOG_LINES_MAX: Final = 40

ROUTINE: Final = re.compile(r"\S+ INFO replica \d+: (linked|lost the link|no link) to ")
"""What each replica logs whenever another one comes or goes."""


class Tally:
    """A run in which no test could run is no success."""

    def __init__(self, *, on_machines: bool) -> None:
        self._on_machines = on_machines
        self._any_ran = self._any_skipped = False
        self._not_here: dict[str, set[str]] = defaultdict(set)

    @property
    def _is_void(self) -> bool:
        return not self._any_ran and (bool(self._not_here) or (self._on_machines and self._any_skipped))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Of this process, or of a worker."""
        if report.skipped and isinstance(report.longrepr, tuple | list):
            self._any_skipped = True
            if reason := report.longrepr[2].partition(SKIPPED)[2]:
                self._not_here[reason].add(report.nodeid)
        elif report.when == "call" or not report.passed:
            self._any_ran = True

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """The exit status."""
        if self._is_void and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Also for those who have not asked why tests were skipped."""
        for reason, tests in self._not_here.items():
            terminalreporter.write_line(f"{SKIPPED}{len(tests)} skipped, since {reason}", yellow=True)
        if self._is_void:
            terminalreporter.write_line(f"{SKIPPED}no test has run, so this run has failed", red=True, bold=True)


@contextlib.contextmanager
def our_frames_hidden() -> Iterator[None]:
    """A traceback that pytest makes meanwhile ends at the user's own line; `--full-trace` shows all."""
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


def log_of_note(log: str) -> str:
    """The end of a replica's log, as far as it says something."""
    return "\n".join([line for line in log.splitlines() if not ROUTINE.match(line)][-LOG_LINES_MAX:])
