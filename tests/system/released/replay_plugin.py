# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that replays the log of each test's `Bench` in the previous release, and in today's code.

At that release's machine version, both must give the same replies and the same state, or an audit would stop a replica
during an upgrade. Each runs in a process of its own, which the test's patches do not reach.
"""

import contextlib
import itertools
import tempfile
from collections.abc import Generator
from functools import cached_property
from pathlib import Path
from typing import Final

import pytest

from dthreading.wire.versions import OLDEST_SERVED
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Entry, EntryKind, decode_configuration
from tests.replicas.machine.harness import Bench
from tests.replicas.migration import replayer
from tests.system.released import revisions

# Larger logs come from tests of limits and costs. They take long, and repeat the same few operations.
LOG_ENTRIES_MAX: Final = 1000
LOG_BYTES_MAX: Final = 300_000


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Replay(), "replay")


class Replay:
    """Collects the logs of the running test, and compares their results when it has passed."""

    def __init__(self) -> None:
        self.resources = contextlib.ExitStack()
        self.logs: list[list[Entry]] = []

    @cached_property
    def replayers(self) -> list[replayer.Replay]:
        """The processes of both versions; none in a copy without the history, where `test_replay` is skipped."""
        folder = Path(self.resources.enter_context(tempfile.TemporaryDirectory()))
        try:
            trees = revisions.unpack(revisions.PREVIOUS, folder), revisions.ROOT
        except revisions.NoSuchRevisionError:
            return []
        return [self.resources.enter_context(start_replayer(tree)) for tree in trees]

    def pytest_runtest_logstart(self) -> None:
        self.logs = Bench.recorded_logs = []

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None]:
        yield
        for log in filter(is_replayable, map(until_upgrade, self.logs)):
            if self.replayers:
                compare(log, *self.replayers)

    def pytest_unconfigure(self) -> None:
        self.resources.close()


def start_replayer(tree: Path) -> contextlib.AbstractContextManager[replayer.Replay]:
    return replayer.replaying_in(revisions.environment(tree))


def until_upgrade(log: list[Entry]) -> list[Entry]:
    """Return the entries before the group adopts a machine version that the previous release refuses."""
    return list(itertools.takewhile(lambda entry: not is_upgrade(entry), log))


def is_upgrade(entry: Entry) -> bool:
    if entry.kind != EntryKind.CONFIGURATION:
        return False
    return Limits.from_settings(decode_configuration(entry.value).settings).machine_version > OLDEST_SERVED


def is_replayable(log: list[Entry]) -> bool:
    """Whether the log is short, and has all entries of its machine."""
    if not 0 < len(log) <= LOG_ENTRIES_MAX or log[-1].slot != len(log):
        return False
    return sum(len(entry.value) for entry in log) <= LOG_BYTES_MAX


def compare(log: list[Entry], released: replayer.Replay, current: replayer.Replay) -> None:
    """Fail at the first result that differs."""
    entries = [(int(entry.kind), entry.value) for entry in log]
    results_before, state_before = released(OLDEST_SERVED, entries)
    results, state = current(OLDEST_SERVED, entries)
    steps = [*log, "the final state"]
    for step, before, now in zip(steps, [*results_before, state_before], [*results, state], strict=False):
        assert now == before, f"{step} differs from the previous release: put the change behind a new machine version"
