# SPDX-License-Identifier: Apache-2.0
"""Where a nemesis stops a worker, and when it wakes it. The worker, its group and the clock are simulated."""

import contextlib
import random
import signal
from types import SimpleNamespace

import pytest

from dthreading.testing.machines import aim, doubts, program_nemesis
from dthreading.testing.machines.holders import Holders
from dthreading.testing.machines.pauses import EARLY_S
from dthreading.testing.machines.program_nemesis import ProgramNemesis, Victim
from dthreading.testing.machines.programs import Scene

JOB_S = 0.4
LOCK_S = 0.06
"""Each job ends with a lock that is held for this long."""


class Clock:
    """Stands in for `time` and for the nemesis's event. It moves only when the nemesis waits."""

    def __init__(self):
        self.now = 0.0
        self.waits = []

    def monotonic(self):
        return self.now

    def wait(self, seconds):
        self.now += seconds
        self.waits.append(seconds)
        return False

    def is_set(self):
        return False


class Worker(Holders):
    """A program, and the group's view of it. A pause or a kill ends its session at once."""

    name = "web"
    pid = 1
    running = True
    paused = False
    started = float("-inf")

    def __init__(self, clock):
        self.clock = clock
        self.name_of_job = str
        self.uses_lock = True
        self.job_count = 100
        self.keeps_session = False
        self.latency_s = 0.0
        """How long the group's answer takes to arrive."""
        self.stops = []
        """The job, and the fraction of the lock's hold that had passed, at each SIGSTOP."""
        self.delays_s = []
        """For each pause, the last wait before it has ended."""
        self.killed = contextlib.nullcontext

    @property
    def place(self):
        job, elapsed_s = divmod(self.clock.now, JOB_S)
        return int(job), (elapsed_s - JOB_S + LOCK_S) / LOCK_S

    def has(self, pid):
        return pid == self.pid

    def signal(self, number):
        if number == signal.SIGSTOP:
            self.stops.append(self.place)

    def pause(self):
        self.paused = True

    def resume(self):
        self.paused = False
        self.delays_s.append(self.clock.waits[-1])

    def holds_of(self, program):
        job, fraction = self.place
        holds = [{"session": 9, "title": "Queue jobs", "grant": job, "queue": ("", "jobs")}]
        if self.uses_lock and fraction >= 0:
            holds.append({"session": 9, "title": "Lock stock", "grant": job})
        return holds

    def sessions(self):
        titles = [hold["title"] for hold in self.holds_of(self)]
        self.clock.now += self.latency_s
        if self.paused and not self.keeps_session:
            return []
        return [{"session": 9, "label": "web:1", "namespace": "", "holds": titles, "ttl_ms": 3000}]

    def describe(self, hold):
        return self.name_of_job(hold["grant"]) if "queue" in hold else hold["title"]

    def backlog(self, programs):
        return max(0, self.job_count - self.place[0] - 1)

    def deadlocked(self, programs):
        return []


@pytest.fixture
def worker(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(aim, "time", clock)
    monkeypatch.setattr(program_nemesis, "time", clock)
    return Worker(clock)


def nemesis_for(worker, *kinds, seed=0):
    victims = [Victim(SimpleNamespace(environment={}), worker)]
    nemesis = ProgramNemesis(Scene(None, 600), lambda: victims, worker, *kinds, seed=seed)
    nemesis._ending = nemesis._aim._ending = worker.clock
    nemesis._aim._rng = random.Random(seed)
    return nemesis


def strike(nemesis, count):
    """Runs the nemesis's loop in this thread, for that many strikes."""
    nemesis._ending.is_set = lambda: nemesis._undone_count == count
    nemesis._run()
    assert nemesis._error is None


@pytest.mark.parametrize("latency_s", [0, LOCK_S / 5])
@pytest.mark.parametrize("seed", range(4))
def test_first_two_pauses_come_inside_lock_of_job_and_end_early_and_late(worker, seed, latency_s):
    worker.latency_s = latency_s
    strike(nemesis_for(worker, "pause", seed=seed), 2)
    assert [0.05 < fraction < 0.8 for _, fraction in worker.stops] == [True, True]
    assert sorted(worker.delays_s) == [EARLY_S, 1]


@pytest.mark.parametrize("seed", range(4))
def test_second_pause_comes_once_each_kind_has_struck(worker, seed):
    strike(nemesis_for(worker, "pause", "kill", seed=seed), 3)
    assert sorted(worker.delays_s) == [EARLY_S, 1]


def test_pause_inside_lock_that_nobody_waits_for_is_not_drawn_out(worker):
    worker.keeps_session = True
    strike(nemesis_for(worker, "pause"), 2)
    assert worker.delays_s == [0, 0]


def test_interrupted_job_is_passed_over_once(worker):
    worker.name_of_job = lambda _: "the same job"
    strike(nemesis_for(worker, "pause"), 2)
    first, repeated, following = dict.fromkeys(job for job, _ in worker.stops)
    assert first < repeated
    assert worker.stops[-1][0] == following == repeated + 1


def test_programs_with_resource_are_not_watched(worker, monkeypatch):
    monkeypatch.setattr(aim, "uses_resource", lambda _: True)
    nemesis_for(worker, "pause")._aim.watch(1)
    assert worker.clock.now == 0


@pytest.mark.parametrize(("job_count", "watched_s"), [(1, 0.3), (3, 0.3), (100, 1)])
def test_first_watch_is_short_unless_jobs_are_plentiful(worker, job_count, watched_s):
    worker.job_count = job_count
    worker.clock.now = began = JOB_S / 2
    nemesis = nemesis_for(worker, "pause")
    nemesis._aim.watch(1)
    assert worker.clock.now - began == pytest.approx(watched_s, abs=0.01)
    nemesis._aim.watch(1)
    assert worker.clock.now - began == pytest.approx(1, abs=0.01)


def test_third_pause_comes_in_job_outside_its_lock(worker):
    strike(nemesis_for(worker, "pause"), 3)
    _, fraction = worker.stops[-1]
    assert fraction < 0


def test_moment_that_never_returns_is_awaited_once_and_named(worker):
    nemesis = nemesis_for(worker, "cut")
    nemesis._aim.watch(1)
    worker.uses_lock = False
    assert nemesis._aim.stop("cut", worker) is None
    given_up = worker.clock.now
    assert nemesis._aim.stop("cut", worker) is None
    assert worker.clock.now == given_up
    nemesis.targets.record_strike("cut", frozenset({"Queue jobs"}))
    assert list(doubts.spared_objects([nemesis])) == ["no strike has met a holder of Lock stock"]
