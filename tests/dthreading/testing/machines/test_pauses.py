# SPDX-License-Identifier: Apache-2.0
"""The order and the length of early and late pauses."""

import random

import pytest

from dthreading.testing.machines.pauses import EARLY_S, Pauses


def order(seed):
    pauses = Pauses(seed, lasts=1)
    drawn = []
    for _ in range(6):
        drawn.append(pauses.next)
        pauses.record(has_struck_holder=True)
    return drawn


def test_each_pair_of_pauses_has_early_and_late_one_in_order_of_seed():
    orders = [order(seed) for seed in range(10)]
    assert all(drawn[first] != drawn[first + 1] for drawn in orders for first in (0, 2, 4))
    assert {drawn[0] for drawn in orders} == {"early pause", "late pause"}
    assert orders == [order(seed) for seed in range(10)]


def test_pause_of_standby_leaves_order_alone():
    pauses = Pauses(0, lasts=1)
    pauses.record(has_struck_holder=False)
    assert pauses.next == order(0)[0]


@pytest.mark.parametrize(("lasts", "early_s", "late_min_s"), [(0, 0, 0), (1, EARLY_S, 1), (10, EARLY_S, 5)])
def test_pause_ends_within_lasts(lasts, early_s, late_min_s):
    pauses, rng = Pauses(0, lasts), random.Random(0)
    assert pauses.delay_s("early pause", rng) == early_s
    assert all(late_min_s <= pauses.delay_s("late pause", rng) <= lasts for _ in range(20))
