# SPDX-License-Identifier: Apache-2.0
"""A log that began with a changed `maxsize` under 0.3.0 opens whole, whichever releases have continued it.

Those releases give the later objects different numbers: see `replicas/migration/renumbered.py`.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from dthreading.wire.versions import MACHINE_VERSION
from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group, machine_versions, wait_for_equal_states
from tests.system.released.revisions import ROOT
from tests.system.released.test_stored_data import SNAPSHOTS_OFTEN

CHANGES_MAXSIZE = (
    'queue.Queue(1, name="jobs").put("item")',
    'jobs = queue.Queue(2, name="jobs"); jobs.get(); jobs.task_done()',
    'queue.Queue(2, name="jobs").qsize()',
)

TIMERS = """
import time
from dthreading.objects import at, reads, replicated

@replicated
class Timer:
    def __init__(self):
        self.made = time.time()
        self.rings = 0

    @at(lambda self: self.made if self.rings < 2 else None)
    def _ring(self):
        self.rings += 1

    @reads
    def state(self):
        return self.rings, self.made
"""

EVALUATES = """
    from dthreading.objects import named
    from dthreading.objects.ready import Counter
    from timers import Timer

    def add(name, n):
        return named(name, Counter).add(n)

    def rung(name):
        timer = named(name, Timer)
        while timer.state()[0] < 2:
            time.sleep(0.01)
        return timer.state()

    say(eval(sys.argv[1]))
"""


class History:
    """A group that releases run in turn. Each begins once all replicas of the last one have stopped."""

    def __init__(
        self, cluster: Cluster, former: Callable[[str], Path], start: Callable[[Cluster, Path], Programs]
    ) -> None:
        self.cluster, self._former, self._start = cluster, former, start
        self._use(former("0.3.0"))
        for line in CHANGES_MAXSIZE:
            self._programs(line).ends()

    def continue_with(self, release: str | None, *, version: int) -> None:
        """None stands for today's code."""
        wait_for_equal_states(self.cluster)
        for node in self.cluster.nodes:
            assert node.stop() == 0
        tree = ROOT if release is None else self._former(release)
        self.cluster.terms.environment |= revisions.environment(tree)
        self.cluster.start(*self.cluster.nodes)
        self.cluster.until(lambda: machine_versions(self.cluster) == {version})
        self._use(tree)

    def _use(self, tree: Path) -> None:
        self._tree = tree
        self._programs = self._start(self.cluster, tree)
        self._programs.environment["DTHREADING_NAMESPACE"] = "n"
        self._programs.environment["PYTHONPATH"] += os.pathsep + str(self._programs.folder)
        (self._programs.folder / "timers.py").write_text(TIMERS)

    def add_timer_class(self) -> None:
        _, *command = revisions.command(self._tree, "dthreading")
        program = self._programs.run([*command, "objects", "add", "timers:Timer", "--namespace", "n"])
        assert program.process.wait() == 0, program.complaints()

    def says(self, expression: str) -> str:
        program = self._programs(EVALUATES, expression)
        said = program.hears()
        program.ends()
        return said


@pytest.fixture
def history(request: pytest.FixtureRequest, former, start) -> Iterator[History]:
    with group(former("0.3.0"), getattr(request, "param", 1)) as cluster:
        yield History(cluster, former, start)


@pytest.mark.parametrize(
    ("history", "release", "version"),
    [(3, "0.12.0", 10), pytest.param(1, "0.5.0", 6, marks=pytest.mark.deep)],
    indirect=["history"],
)
def test_objects_of_both_releases_open_whole(history: History, release: str, version: int) -> None:
    history.says("add('early', 7)")
    history.continue_with(release, version=version)
    history.says("[add(name, 50) for name in 'abab']")
    history.add_timer_class()
    timers = history.says("rung('t'), rung('u')")
    history.continue_with(None, version=MACHINE_VERSION)
    assert history.says("add('early', 1), add('a', 1), add('b', 1)") == "(8, 101, 101)"
    assert history.says("rung('t'), rung('u')") == timers
    wait_for_equal_states(history.cluster)
    assert not any("the entry at slot" in node.log_text() for node in history.cluster.nodes)


def test_object_that_a_third_release_has_reset_and_changed_has_its_last_state(history: History) -> None:
    """Release 0.14.0 does the same, but then writes a snapshot, in which the untouched object is lost too."""
    history.continue_with("0.12.0", version=10)
    history.says("add('a', 100), add('b', 100)")
    history.continue_with("0.13.0", version=10)
    assert history.says("add('a', 1), add('a', 2), add('c', 5)") == "(1, 3, 5)"
    history.add_timer_class()
    timer = history.says("rung('t')")
    history.continue_with(None, version=MACHINE_VERSION)
    assert history.says("add('a', 0), add('b', 0), add('c', 0)") == "(3, 100, 5)"
    assert history.says("rung('t')") == timer
    (node,) = history.cluster.nodes
    assert node.log_text().count("an earlier release has lost changes of") == 1


@pytest.mark.parametrize("history", [3], indirect=True)
def test_replicas_agree_although_only_one_has_a_snapshot_with_other_numbers(
    history: History, former: Callable[[str], Path]
) -> None:
    first, *others = history.cluster.nodes
    (former("0.12.0") / "snapshots_often.py").write_text(SNAPSHOTS_OFTEN)
    first.program = "snapshots_often"
    history.continue_with("0.12.0", version=10)
    history.says("[add(name, 2) for name in 'ab' * 50][-1]")
    history.cluster.until(lambda: first.ask("status")["snapshot"])
    assert not any(node.ask("status")["snapshot"] for node in others)
    first.program = "replicas.cli"
    history.continue_with(None, version=MACHINE_VERSION)
    assert history.says("add('a', 1), add('b', 2)") == "(101, 102)"
    wait_for_equal_states(history.cluster)
    assert all(node.running for node in history.cluster.nodes)
