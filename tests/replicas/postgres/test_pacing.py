# SPDX-License-Identifier: Apache-2.0
"""The size of the steps in which a snapshot is saved."""

import math

import pytest

from replicas.postgres import snapshot_rows
from replicas.postgres.snapshot_rows import DELAY_S, STEP_BYTES_MAX, STEP_BYTES_MIN, Pacer

MB = 1_000_000


class FakeStandby:
    """A connection and a clock. Only the waits for the standby take time."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.wait_s = 1.0

    def monotonic(self) -> float:
        return self.now_s

    def execute_slow(self, statement: str, extra_s: int) -> None:
        self.now_s += self.wait_s

    def receive(self, pacer: Pacer, steps: int, bytes_per_s: float, latency_s: float = 0.0) -> list[int]:
        """Returns the sizes of that many steps."""
        sizes = []
        for _ in range(steps):
            sizes.append(pacer.step_bytes)
            self.wait_s = latency_s + pacer.step_bytes / bytes_per_s
            pacer.pace(self, pacer.step_bytes)
        return sizes


@pytest.fixture
def standby(monkeypatch: pytest.MonkeyPatch) -> FakeStandby:
    made = FakeStandby()
    monkeypatch.setattr(snapshot_rows, "time", made)
    return made


@pytest.mark.parametrize("latency_s", [0, 2])
def test_steps_grow_on_fast_link_whatever_its_latency(standby: FakeStandby, latency_s: float) -> None:
    assert standby.receive(Pacer(waits=True), 8, 100 * MB, latency_s)[4:] == [STEP_BYTES_MAX] * 4


@pytest.mark.parametrize("first_latency_s", [0, 5])
def test_steps_stay_short_on_slow_link(standby: FakeStandby, first_latency_s: float) -> None:
    pacer = Pacer(waits=True)
    standby.receive(pacer, 1, MB, first_latency_s)
    assert max(standby.receive(pacer, 20, MB)) / MB < 3 * DELAY_S


def test_steps_shrink_when_link_slows_down(standby: FakeStandby) -> None:
    pacer = Pacer(waits=True)
    standby.receive(pacer, 8, math.inf)
    assert standby.receive(pacer, 8, 2 * MB)[-1] == 2 * STEP_BYTES_MIN


@pytest.mark.parametrize(("took_s", "expected"), [(0.5, 3 * MB), (3, MB)])
def test_step_matches_batch_of_log_as_far_as_link_allows(standby: FakeStandby, took_s: float, expected: int) -> None:
    pacer = Pacer(waits=True)
    pacer.note_append(3 * MB, took_s)
    assert standby.receive(pacer, 3, MB) == [STEP_BYTES_MIN, expected, expected // 2]


def test_log_is_deleted_faster_than_it_grows(standby: FakeStandby) -> None:
    """Deleting recent rows writes too little to complete a step, so the steps stay small."""
    pacer = Pacer(waits=True)
    assert pacer.log_bytes == STEP_BYTES_MIN
    pacer.note_append(5 * MB, took_s=0.3)
    assert pacer.log_bytes == 10 * MB
    standby.receive(pacer, 1, MB)
    assert pacer.log_bytes == STEP_BYTES_MAX


def test_small_writes_share_one_wait(standby: FakeStandby) -> None:
    pacer = Pacer(waits=True)
    for _ in range(6):
        pacer.pace(standby, STEP_BYTES_MIN // 4)
    assert standby.now_s == standby.wait_s


def test_save_that_calls_depend_on_never_waits(standby: FakeStandby) -> None:
    assert standby.receive(Pacer(waits=False), 2, MB) == [STEP_BYTES_MAX] * 2
    assert standby.now_s == 0
