# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin for long runs: prints progress every few seconds, and at the end where the time went.

    python -m pytest -p tests.progress -n 4 tests

With -n the tests of a file stay in one process, since they share what they have started; tests that share nothing
go to any free process. If FAILED_TESTS names a file, a line for each failure is appended to it.
"""

import os
import resource
import threading
import time
from collections import Counter
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any, Final

import pytest
from xdist.scheduler import LoadScopeScheduling

INTERVAL_S: Final = 10.0
"""The interval between progress lines, so that a long run does not look hung."""

INDEPENDENT: Final = ("tests/faults/mutants/", "tests/faults/model_check/", "tests/faults/sim/")
"""Folders whose tests share no state, and so can be scheduled individually."""

TABLE: Final = "tests/system/situations/test_table.py"
"""The file that takes longest by far. Its tests share state only within one situation."""

SLOWEST_FILES: Final = 12
"""How many of the most expensive files the summary lists."""


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    """Register the plugins. This runs last, because the terminal reporter is created in the same hook."""
    config.pluginmanager.register(CpuTime(config), "processor-time")
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config), "progress")


class ByFile(LoadScopeScheduling):
    """Schedules whole files, except for independent tests and the situations of the table."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(INDEPENDENT):
            return nodeid
        return nodeid.partition("-" if nodeid.startswith(TABLE) else "::")[0]

    def _assign_work_unit(self, node: Any) -> None:
        """Let every other worker take its work from the end of the queue.

        The queue is sorted by the number of tests, which keeps the tests that compute apart from those that wait for
        other processes. Taken from both ends, the two kinds run side by side, and no core idles.
        """
        if self.nodes.index(node) % 2:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByFile:
    return ByFile(config, log)


class CpuTime:
    """Measures the CPU time of each test file, in the process that runs it."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.spent: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, Any, Any]:
        before = cpu_s()
        try:
            return (yield)
        finally:
            self.spent[item.nodeid.partition("::")[0]] += cpu_s() - before

    def pytest_sessionfinish(self) -> None:
        if hasattr(self.config, "workeroutput"):
            self.config.workeroutput["spent"] = dict(self.spent)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self.spent.update(getattr(node, "workeroutput", {}).get("spent", {}))

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        most = ", ".join(f"{file} {spent:.0f} s" for file, spent in self.spent.most_common(SLOWEST_FILES))
        terminalreporter.write_line(f"Processor time: {format_duration(self.spent.total())}. Most of it: {most}")


def cpu_s() -> float:
    """Return the CPU time of this process and of its terminated children."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(each.ru_utime + each.ru_stime for each in used)


class Progress:
    """Prints progress lines and failures while the tests run."""

    def __init__(self, config: pytest.Config) -> None:
        self.reporter = config.pluginmanager.get_plugin("terminalreporter")
        self.began = time.monotonic()
        self.total = self.done = self.failed = 0
        self.failures_file = os.environ.pop("FAILED_TESTS", None)  # removed, since tests run suites that must fail
        self.running: dict[str, float] = {}
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.print_lines, name="progress", daemon=True)

    def print_lines(self) -> None:
        """Print a progress line at intervals until the session ends."""
        while not self.over.wait(INTERVAL_S):
            self.reporter.write_line(self.line())

    def line(self) -> str:
        """Describe the progress so far and the test that has been running longest."""
        now = time.monotonic()
        if not self.total:
            return f"collecting tests for {format_duration(now - self.began)}"
        share = 100 * self.done // self.total
        failed = f", {self.failed} failed" if self.failed else ""
        longest = min(list(self.running.items()), key=lambda item: item[1], default=None)
        running = "" if longest is None else f"; {longest[0]} for {format_duration(now - longest[1])}"
        return f"{share:3} %: {self.done} of {self.total} tests{failed} in {format_duration(now - self.began)}{running}"

    def pytest_sessionstart(self) -> None:
        self.thread.start()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.total = len(session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self.total = len(ids)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.running[nodeid] = time.monotonic()

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self.running.pop(nodeid, None)
        self.done += 1

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.failed += 1
            self.reporter.write_line(f"FAILED {report.nodeid}")
            if self.failures_file:
                with Path(self.failures_file).open("a", encoding="utf-8") as file:
                    print(f"FAILED {report.nodeid}: {cause_of(report)}", file=file)

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, Any, tuple[str, str, Any]]:
        """Suppress the letter printed for each test, since there are thousands."""
        category, _, word = yield
        return category, "", word

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self) -> None:
        self.over.set()
        if self.thread.ident is not None:
            self.thread.join()


def cause_of(report: pytest.TestReport) -> str:
    """Return the place and the first line of a failure's exception. A crashed worker leaves only a message."""
    cause = str(getattr(report.longrepr, "reprcrash", report.longrepr))
    return cause.partition("\n")[0][:200]


def format_duration(seconds: float) -> str:
    """Format a duration, such as "2 min 05 s"."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes} min {rest:02} s" if minutes else f"{rest} s"
