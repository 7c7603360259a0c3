# SPDX-License-Identifier: Apache-2.0
"""Claims, rate limits and timers keep their deadlines through an upgrade, and then follow their own clocks."""

import time
from collections.abc import Callable
from pathlib import Path

from dthreading.testing.machines.machine import Clock
from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released.groups import group, typed, upgraded, wait_for_newest_machine_version
from tests.system.released.test_classes import asked

DAY_S = 86_400

DEADLINES = """
    from dthreading.objects import at, named, replicated
    from dthreading.objects.ready import Claim, JobManager, RateLimiter

    @replicated
    class OwnClaim(Claim):
        pass

    @replicated
    class Timers:
        def __init__(self):
            self.steady = self.day = None
        def start(self):
            self.steady, self.day = time.monotonic() + 3600, time.time() + 3600
        def running(self):
            return self.steady is not None, self.day is not None
        def days_ahead(self, now):
            return round((time.time() - now) / 86_400)
        @at(lambda self: self.steady)
        def _ring_steady(self):
            if self.steady <= time.monotonic():
                self.steady = None
        @at(lambda self: self.day)
        def _ring_by_day(self):
            self.day = None

    def begin():
        return claim.take(3600), own.take(3600), limit.take(), jobs.put(1), jobs.take(), timers.start()

    def lasting():
        return [0 < one <= 3600 for one in (claim.remaining(), own.remaining(), limit.retry_after())]

    if __name__ == "__main__":
        claim, own, limit = named("claim", Claim), named("own", OwnClaim), named("limit", RateLimiter, 1, 3600)
        jobs, timers = named("jobs", JobManager, 3600), named("timers", Timers)
        while (line := told()) != "end":
            say(eval(line))
"""


def test_deadlines_last_through_a_rolling_upgrade_and_a_clock_that_is_set(
    previous_release: Path, start: Callable[[Cluster, Path], Programs], tmp_path: Path
) -> None:
    clock = Clock(tmp_path / "clock")
    cluster = group(previous_release, 3)
    cluster.terms.environment |= clock.environment
    with cluster:
        programs = start(cluster, previous_release)
        old = programs(DEADLINES, script="deadlines")
        for name in "OwnClaim", "Timers":
            typed(cluster, previous_release, "objects", "add", f"{programs.folder / 'deadlines.py'}:{name}")
        asked(old, "begin()")
        leader = cluster.leader()
        for node in sorted(cluster.nodes, key=lambda node: node is leader):
            upgraded(cluster, node)
            assert asked(old, "lasting(), timers.running()") == "([True, True, True], (True, True))"
        wait_for_newest_machine_version(cluster)
        assert asked(old, "lasting()") == "[True, True, True]"
        clock.move(DAY_S)
        cluster.until(lambda: asked(old, "timers.running()") == "(True, False)")
        assert asked(old, f"lasting(), timers.days_ahead({time.time()})") == "([True, True, True], 1)"
        upgraded(cluster, cluster.leader())  # so that another one leads
        assert asked(old, "lasting(), jobs.finish(1)") == "([True, True, True], True)"
        clock.move(-DAY_S)
        assert asked(old, f"lasting(), timers.days_ahead({time.time()})") == "([True, True, True], 0)"
