# SPDX-License-Identifier: Apache-2.0
"""Which holder gets the next quick pause."""

from collections import Counter

from dthreading.testing.machines.program_nemesis import TURN_EVERY, VictimChooser


def pauses_in(looks):
    """Counts the pauses by what their victims held."""
    chooser, paused = VictimChooser(), Counter()
    for held in looks:
        if (holder := chooser.choose(held)) is not None:
            chooser.record_pause(held[holder])
            paused[frozenset(held[holder])] += 1
    return paused


def worker_at(look, lock="Lock stock"):
    return {"Queue jobs", lock} if look % 4 == 0 else {"Queue jobs"}


def test_nobody_is_chosen_without_holder():
    assert not pauses_in([{}] * 10)


def test_lone_holder_is_paused_again_and_again():
    assert pauses_in([{"web": {"Lock orders"}}] * 100).total() == 100


def test_most_pauses_come_inside_lock_of_job():
    paused = pauses_in({"worker": worker_at(look)} for look in range(400))
    assert paused[frozenset({"Queue jobs", "Lock stock"})] > 2 * paused[frozenset({"Queue jobs"})]


def test_leader_gets_its_turn_beside_worker_with_lock_for_each_job():
    looks = ({"worker": worker_at(look, f"Lock {look}"), "planner": {"Object planner"}} for look in range(400))
    paused = pauses_in(looks)
    assert paused[frozenset({"Object planner"})] >= paused.total() // TURN_EVERY - 1
