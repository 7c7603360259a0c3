# SPDX-License-Identifier: Apache-2.0
"""The alternating turns of the peers' benchmark."""

import itertools

import pytest

from benchmarks.peers.harness.turns import advantage, alternate, measurement, summary, two_digits


def test_equal_systems_have_ratio_of_one_on_a_machine_that_slows_down() -> None:
    speeds = itertools.count(100, -10)
    measured = alternate(dict.fromkeys("ab", lambda: {"rate": next(speeds)}), 4)
    assert [turn["rate"] for turn in measured["a"]["turns"]] == [100, 70, 60, 30]
    assert advantage(measured["a"], measured["b"], "rate", more_is_better=True) == "0.99 (0.75 to 1.2)"


def test_ratio_of_times_is_inverted_and_needs_one_run() -> None:
    ours, theirs = summary([{"time": 1}]), summary([{"time": 4}])
    assert advantage(ours, theirs, "time", more_is_better=False) == "4.0 (4.0 to 4.0)"
    assert advantage(ours | {"run": 1}, theirs | {"run": 2}, "time", more_is_better=False) == ""


def test_summary_keeps_the_overlap_and_the_error_of_a_single_turn() -> None:
    found = summary([{"overlaps": 1}, {"error": "lost"}, {"overlaps": 0}, {"overlaps": 0}])
    assert (found["overlaps"], found["error"]) == (1, "lost")


@pytest.mark.parametrize(
    ("middle", "turns", "key", "text"),
    [
        (860, [820, 900], "p50_us", "0.86 ms (0.82 to 0.90)"),
        (3312, [3100, 3500], "ops_per_s", "3,300/s (3,100 to 3,500)"),
        (0.24, [0.24], "server_cpu_s_per_1000", "0.24 ms"),
        (0.71, [0.71], "gap_s", "0.71 s"),
        (0, [], "overlaps", "0"),
    ],
)
def test_measurement_has_its_unit(middle: float, turns: list[float], key: str, text: str) -> None:
    assert measurement(middle, turns, key) == text


@pytest.mark.parametrize(("number", "text"), [(0, "0"), (0.8, "0.80"), (9.97, "10"), (5984, "6,000")])
def test_figure_has_two_digits(number: float, text: str) -> None:
    assert two_digits(number) == text
