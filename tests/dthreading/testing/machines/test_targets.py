# SPDX-License-Identifier: Apache-2.0
"""Which moment a nemesis aims at, given what it has seen and struck."""

import pytest

from dthreading.testing.machines.targets import Targets

JOB = frozenset({"Queue jobs"})
STOCK = frozenset({"Lock stock"})
LEADER = frozenset({"Lock leader"})


def having_seen(usual, rare):
    """`usual` and `rare` are looks: lists of what each program holds."""
    targets = Targets()
    for look in [*[usual] * 9, rare]:
        targets.record_look(look)
    return targets


def strike(targets, fault, moments):
    """Strikes the one of these moments that reaches the best goal, and returns it."""
    (moment,) = filter(next(targets.goals(fault)), moments)
    targets.record_strike(fault, moment)
    return moment


@pytest.mark.parametrize(
    "strikes",
    [
        [("early pause", JOB | STOCK), ("late pause", JOB | STOCK), ("early pause", LEADER), ("late pause", JOB)],
        [("late pause", JOB | STOCK), ("cut", LEADER), ("early pause", JOB | STOCK), ("late pause", JOB)],
        [("late pause", JOB | STOCK), ("cut", LEADER), ("kill", JOB | STOCK), ("early pause", JOB | STOCK)],
        [("cut", JOB | STOCK), ("cut", LEADER), ("cut", JOB | STOCK)],
        [("kill", JOB | STOCK), ("kill", LEADER), ("cut", JOB | STOCK), ("cut", LEADER)],
    ],
)
def test_strikes_reach_lock_inside_job_and_leader_and_rest_of_job(strikes):
    targets = having_seen([JOB, LEADER], [JOB | STOCK, LEADER])
    assert [(fault, strike(targets, fault, [JOB, JOB | STOCK, LEADER])) for fault, _ in strikes] == strikes


def test_brief_hold_comes_before_long_one():
    targets = having_seen([LEADER], [LEADER, STOCK])
    assert [strike(targets, "kill", [LEADER, STOCK]) for _ in range(2)] == [STOCK, LEADER]
    assert not list(targets.goals("kill"))


def test_single_object_gives_no_goal():
    assert not list(having_seen([STOCK, frozenset()], [STOCK]).goals("cut"))


def test_lock_for_each_job_reaches_goal_and_does_not_keep_pauses_from_leader():
    targets = having_seen([JOB, LEADER], [JOB | {"Lock 0"}, LEADER])
    faults = ["early pause", "late pause", "early pause"]
    struck = [strike(targets, fault, [JOB, JOB | {f"Lock {n}"}, LEADER]) for n, fault in enumerate(faults, start=1)]
    assert struck == [JOB | {"Lock 1"}, JOB | {"Lock 2"}, LEADER]


def test_standby_may_be_paused_only_once_leader_and_job_have_been():
    targets = having_seen([JOB, LEADER], [JOB | STOCK, LEADER])
    targets.record_strike("early pause", JOB | STOCK)
    assert targets.needs_holder("early pause")
    targets.record_strike("cut", LEADER)
    assert targets.needs_holder("early pause")
    targets.record_strike("early pause", JOB)
    assert not targets.needs_holder("early pause")
    assert targets.needs_holder("late pause")


def test_missed_moment_is_not_awaited_until_seen_again():
    targets = having_seen([JOB], [JOB | STOCK])
    targets.forget(next(targets.goals("cut")))
    assert not list(targets.goals("cut"))
    targets.record_look([JOB | STOCK])
    assert list(targets.goals("cut"))
