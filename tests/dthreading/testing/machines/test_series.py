# SPDX-License-Identifier: Apache-2.0
"""When a strike of "quick-pauses" or "races" ends, and what pytest's summary says of it."""

from types import SimpleNamespace

import pytest

from dthreading.testing.machines import program_nemesis
from dthreading.testing.machines.program_nemesis import EFFECTS, GIVE_UP_S, STEP_MAX_S, TOTAL_MAX_S, Series, shortfalls


@pytest.fixture
def duration_of(monkeypatch):
    """Runs a series with a least time of 5 s on a clock of its own, and returns when it has ended."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(program_nemesis, "time", clock)

    def run(*, effects_per_s, step_s=STEP_MAX_S):
        strike = Series("races", least_s=5)
        while not strike.is_complete:
            clock.now += step_s
            strike.effects = int(clock.now * effects_per_s)
            strike.step(waited_s=0)
        return pytest.approx(clock.now, abs=2 * step_s)

    return run


def test_frequent_effects_do_not_end_strike_early(duration_of):
    assert duration_of(effects_per_s=100) == 5


def test_strike_goes_on_until_it_has_its_effects(duration_of):
    assert duration_of(effects_per_s=EFFECTS / 9) == 9


def test_strike_without_effects_gives_up(duration_of):
    assert duration_of(effects_per_s=0) == GIVE_UP_S


def test_time_that_busy_host_takes_is_made_up(duration_of):
    assert duration_of(effects_per_s=0, step_s=2 * STEP_MAX_S) == 2 * GIVE_UP_S


def test_strike_ends_however_busy_host_is(duration_of):
    assert duration_of(effects_per_s=0, step_s=1) == TOTAL_MAX_S


def ended(kind, effects, *, is_complete=True):
    strike = Series(kind, least_s=0)
    strike.effects, strike.is_complete = effects, is_complete
    return strike


def test_surplus_of_one_strike_does_not_hide_shortfall_of_another():
    (line,) = shortfalls([ended("quick-pauses", 30), ended("races", 12), ended("quick-pauses", 3)])
    assert line.startswith('"quick-pauses" has made only 15 of 24 pauses in which another program took over: ')


def test_strike_that_end_of_block_stops_counts_only_if_it_is_alone():
    assert not list(shortfalls([ended("races", 12), ended("races", 0, is_complete=False)]))
    (line,) = shortfalls([ended("races", 5, is_complete=False)])
    assert line.startswith('"races" has made only 5 of 12 calls')
