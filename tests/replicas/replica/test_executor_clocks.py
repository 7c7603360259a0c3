# SPDX-License-Identifier: Apache-2.0
"""The two clocks of users' classes, while the replicas' times of day differ and are set."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.library import Clock
from replicas.machine.core import Machine
from replicas.objects.clock import HostClocks
from replicas.replica.peer_messages import MemberQuery
from tests.replicas.replica.test_class_runner import Boxes

TEXT = """
import time
from dthreading.objects import at
from dthreading.objects.ready import Claim, JobManager, RateLimiter

class Box:
    def __init__(self):
        self.claim, self.limiter, self.jobs = Claim(), RateLimiter(1, 600), JobManager(600)
        self.steady_due, self.day_due = None, None
    def clocks(self): return time.monotonic(), time.time()
    def start(self):
        self.steady_due, self.day_due = time.monotonic() + 600, time.time() + 600
        self.claim.take(600), self.limiter.take(), self.jobs.put(1), self.jobs.take()
    def running(self):
        self.limiter._free(), self.jobs._late()
        return self.claim.remaining() > 0, bool(self.limiter._ends), bool(self.jobs._running)
    def rung(self): return self.steady_due is None, self.day_due is None
    @at(lambda self: self.steady_due, clock="monotonic")
    def ring_steady(self): self.steady_due = None
    @at(lambda self: self.day_due)
    def ring_by_day(self): self.day_due = None
"""
BEGINNING_MS = 1_800_000_000_000
DAY_MS = 86_400_000


class Clocked(Boxes):
    """A group whose replicas' clocks can be set. `skipped_ms` is time that has passed for all without a tick."""

    def __init__(self, folder: Path, version: int = MACHINE_VERSION) -> None:
        self.wrong_ms = dict.fromkeys((1, 2, 3), 0)
        self.skipped_ms = 0
        self._calls = 0
        self._connection = 1
        super().__init__(folder, TEXT, version)

    def set_up(self) -> None:
        self.held = {MemberQuery}  # no upgrade
        for number, replica in self.replicas.items():
            replica._context.clocks = replica._leader.time._read_clocks = partial(self._read, number)

    def _read(self, number: int) -> HostClocks:
        now_ms = self.now_ms + self.skipped_ms
        wall_ms = BEGINNING_MS + now_ms + self.wrong_ms[number]
        return HostClocks(number, (now_ms + number * DAY_MS) * 1000, -number, wall_ms * 1000)

    def clock_of(self, number: int) -> Clock:
        return Clock(lambda: self._read(number).wall_us / 1e6, steady=lambda: self._read(number).steady_us / 1e6)

    def result(self, method: str) -> Any:
        self.pass_ms(100)
        self._calls += 1
        self.call(self._calls, "call", method, connection=self._connection)
        self.run()
        return self.answers(self._connection)[self._calls]

    def fail_over(self, wrong_ms: int) -> None:
        """Has another replica lead, whose clock is wrong by so much."""
        former = self.at
        self.wrong_ms |= dict.fromkeys(self.replicas.keys() - {former}, wrong_ms)
        self.pass_ms(100)
        self.replicas[former].paxos.hand_over()
        self.pass_ms(1_000)
        self.at = self.leader()
        assert self.at != former
        self._connection += 1
        self.send(self.at, self._connection, wire.Resume(self.session, b"nonce 1"))


@pytest.mark.parametrize("wrong_ms", [DAY_MS, -DAY_MS])
@pytest.mark.parametrize("fails_over", [False, True])
def test_periods_last_their_time_whatever_the_time_of_day(fails_over: bool, wrong_ms: int, tmp_path: Path) -> None:
    boxes = Clocked(tmp_path)
    boxes.result("start")
    if fails_over:
        boxes.fail_over(wrong_ms)
    else:
        boxes.wrong_ms[boxes.at] = wrong_ms
    boxes.skipped_ms = 595_000
    assert (boxes.result("running"), boxes.result("rung")) == ((True,) * 3, (False, wrong_ms > 0))
    boxes.skipped_ms = 600_000
    assert (boxes.result("running"), boxes.result("rung")) == ((False,) * 3, (True, wrong_ms > 0))


def test_time_of_day_is_right_again_after_it_was_a_day_ahead(tmp_path: Path) -> None:
    boxes = Clocked(tmp_path)
    readings = []
    for wrong_ms in 0, DAY_MS, 0:
        boxes.wrong_ms[boxes.at] = wrong_ms
        readings.append([round(seconds - (BEGINNING_MS + boxes.now_ms) / 1000) for seconds in boxes.result("clocks")])
    assert readings == [[0, 0], [0, 86_400], [0, 0]]


def test_deadlines_of_version_11_keep_their_meaning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in "class_runner", "members.version_upgrade":  # so that the group stores what release 0.14.0 did
        monkeypatch.setattr(f"replicas.replica.{module}.OLDEST_SERVED", 11)
    boxes = Clocked(tmp_path, 11)
    boxes.wrong_ms[boxes.at] = DAY_MS
    boxes.result("start")
    boxes.wrong_ms[boxes.at] = 0
    steady_s, wall_s = boxes.result("clocks")
    machine = boxes.replicas[boxes.at].machine
    assert (steady_s, machine.clock.steady, type(machine.find("test", "x").due_ms)) == (wall_s, None, int)
    boxes.held = set()
    boxes.pass_ms(2_000)
    assert machine.limits.machine_version == MACHINE_VERSION
    boxes.fail_over(2 * DAY_MS)  # no method has run since the upgrade
    boxes.skipped_ms = 590_000
    assert (boxes.result("running"), boxes.result("rung")) == ((True,) * 3, (False, True))
    boxes.skipped_ms = 600_000
    assert (boxes.result("running"), boxes.result("rung")) == ((False,) * 3, (True, True))


def test_snapshot_keeps_the_steady_clock_and_both_timers(tmp_path: Path) -> None:
    boxes = Clocked(tmp_path)
    boxes.wrong_ms[boxes.at] = DAY_MS
    boxes.result("start")
    machine = boxes.replicas[boxes.at].machine
    restored = Machine.restore([machine.dump()])
    steady_ms, wall_ms = restored.find("test", "x").due_ms
    assert restored.clock.steady == machine.clock.steady is not None
    assert restored.clock.to_wall_ms(steady_ms) == pytest.approx(wall_ms, abs=1) == steady_ms + DAY_MS
