# SPDX-License-Identifier: Apache-2.0
"""The time that a client spends on deadlock probes, by a clock that advances only while timers are examined."""

import asyncio

import pytest

from dthreading._client.process import task_waits, threads
from dthreading._client.session.calls import ACQUIRE
from dthreading._client.transport import deadlock_reports
from dthreading._client.transport.deadlock_reports import ProbeBudget
from dthreading.wire.codec import decode
from dthreading.wire.messages import Probe
from tests.dthreading._client.log_messages import logged_by
from tests.dthreading._client.session.harness import opened, target

TIMER_S = 0.01


class Process:
    """Has one task, which waits in a call."""

    def __init__(self, loop):
        self.loop, self.script = loop, opened()
        self.now = self.busy_s = 0.0
        self.task = loop.create_task(self._wait())
        loop.run_until_complete(asyncio.sleep(0))

    async def _wait(self):
        call = self.script.call(target(), policy=ACQUIRE)
        await asyncio.Future()
        return call

    def add_timers(self, count):
        for _ in range(count):
            self.loop.call_later(3600, print)

    def examine_timer(self, timer, loop):
        self.now += TIMER_S
        self.busy_s += TIMER_S
        return []

    def probe(self, budget):
        return decode(budget.answer(Probe((1,), ()), self.script.session, lambda: self.now)[4:])


@pytest.fixture
def process(monkeypatch):
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        process = Process(runner.get_loop())
        monkeypatch.setattr(threads, "task_of", lambda _: process.task)
        monkeypatch.setattr(task_waits, "_futures_of_timer", process.examine_timer)
        yield process


def test_slow_answers_take_a_tenth_of_the_time_and_always_report_the_wait(process):
    budget = ProbeBudget(lease_s=10)
    process.add_timers(60)
    while process.now < 600:
        assert len(process.probe(budget).waits) == 1
        process.now += 0.5
    assert 0.09 < process.busy_s / process.now <= 0.1


def test_quick_answer_is_not_reused_for_the_next_probe(process):
    budget = ProbeBudget(lease_s=10)
    process.add_timers(1)
    assert process.probe(budget).waits
    process.script.session.pending[0].completed = True
    process.now += 0.5
    assert not process.probe(budget).waits


def test_answer_is_not_reused_in_another_session(process):
    budget = ProbeBudget(lease_s=10)
    process.add_timers(60)
    first = process.probe(budget)
    process.script.session.id += 1
    assert process.probe(budget).session == first.session + 1


@pytest.mark.parametrize(("lease_s", "limit_s"), [(1, 0.15), (60, 1)])
def test_answer_ends_at_its_limit_without_a_wait_that_may_have_a_timer(process, caplog, lease_s, limit_s):
    budget = ProbeBudget(lease_s)
    process.add_timers(1000)
    for _ in range(2):
        process.busy_s = 0
        assert not process.probe(budget).waits
        assert process.busy_s == pytest.approx(limit_s, abs=2 * TIMER_S)
        process.now += 100
    (warning,) = logged_by(deadlock_reports, caplog)
    assert "may not be reported" in warning
