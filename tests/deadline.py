# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that begins no test after `--deadline`, so that CI ends in time on a slow machine.

A test that has begun runs to its end, so one that hangs still fails.
"""

from __future__ import annotations

import math
import time
from typing import Final

import pytest

REASON: Final = "the deadline had passed"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--deadline", type=float, default=math.inf, help="begin no test after this Unix time")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if time.time() > item.config.option.deadline:
        pytest.skip(REASON)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    late = [report for report in terminalreporter.stats.get("skipped", []) if REASON in report.longreprtext]
    if late:
        terminalreporter.section(f"INCOMPLETE: {len(late)} tests were not run, since {REASON}", yellow=True)
        terminalreporter.line("`make test-all` has no deadline. These files have such tests:")
        terminalreporter.line(" ".join(sorted({report.fspath for report in late})))
