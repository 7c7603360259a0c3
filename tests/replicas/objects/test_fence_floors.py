# SPDX-License-Identifier: Apache-2.0
"""An election's fence rises through simulated restores, deletions, resets and failovers."""

import random

import pytest

from dthreading.wire.classes.program import ELECTION
from replicas.daemon.disk.new_group import end_sessions, move_to_new_group
from replicas.machine.core import Machine
from replicas.machine.log_commands import Delete
from replicas.objects import fence_floors
from replicas.objects.fence_floors import (
    FENCE_LEAP,
    FENCES_PER_S,
    RESTORE_AHEAD_S,
    DiscardedStates,
    election_floor,
    fence_floor,
    restore_floor,
)
from replicas.paxos.values import Configuration, EntryKind, encode_configuration
from tests.replicas.classes.harness import Led
from tests.scale import SCALE


class Group(Led):
    """A group with one election, and what operators may do to it."""

    def __init__(self, seed=0):
        super().__init__()
        self.name, self.rng = ELECTION, random.Random(seed)
        self.backups = [self.machine.dump()]
        self.leader = None

    def elect(self):
        """Ends the present term, and returns the fence of the next."""
        if self.leader is not None and self.leader.client.id in self.machine.sessions:
            self.leader.client.close()
        self.leader = self.attach()
        fence = self.say(self.leader, "lead", "me")
        assert self.say(self.leader, "leader") == ("me", fence)
        self.go_on(0.002)
        return fence

    def back_up(self):
        self.backups.append(self.machine.dump())

    def restore(self):
        self.now_s += 2
        self.machine = Machine.restore([self.rng.choice(self.backups)])
        end_sessions(self.machine)
        move_to_new_group(self.machine, "restored", (), restore_floor(self.machine.fence, int(self.now_s)))
        self.heard.clear()
        self.leader = None
        self.again()

    def delete(self):
        self.do(Delete("n", "it"))

    def reset(self):
        self.attach().reset()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8 * SCALE))
def test_fence_rises_through_any_history(seed):
    group = Group(seed)
    last = group.elect()
    for step in range(30):
        actions = [group.back_up, group.delete, group.reset, group.again]
        if step >= seed % 8:  # a restored group takes precautions that would hide the lack of others
            actions += [group.restore] * 2
        action = group.rng.choice(actions)
        action()
        for _ in range(group.rng.randrange(4)):
            fence = group.elect()
            assert fence > last, f"after {action.__name__} in step {step}"
            last = fence


@pytest.mark.parametrize("actions", ["delete", "reset", "delete again", "restore"])
def test_fence_rises_after_a_first_loss(actions):
    group = Group()
    assert [group.elect() for _ in range(3)] == [1, 2, 3]
    for action in actions.split():
        getattr(group, action)()
    assert group.elect() > 3


def test_fence_rises_when_an_older_backup_replaces_a_twice_restored_group():
    group = Group()
    oldest = group.backups
    group.restore()
    group.backups = [group.machine.dump()]
    group.restore()
    last = group.elect()
    group.backups = oldest
    group.restore()
    assert group.elect() > last


def test_fence_rises_when_a_much_older_backup_is_restored_next():
    group = Group()
    oldest = group.backups
    group.machine.applied += 100_000_000  # a busy day
    group.backups = [group.machine.dump()]
    group.restore()
    last = group.elect()
    group.backups = oldest
    group.restore()
    assert group.elect() > last


def test_fence_rises_after_a_second_restore_on_a_host_whose_clock_is_behind():
    group = Group()
    group.restore()
    group.now_s += 86_400
    last = group.elect()
    group.now_s -= 3_600
    group.restore()
    assert group.elect() > last


def test_terms_count_from_one_after_the_snapshot_of_an_unused_group():
    group = Group()
    group.again()
    assert group.elect() == 1


def test_fence_rises_when_more_names_are_discarded_than_recorded(monkeypatch):
    monkeypatch.setattr(fence_floors, "DISCARDED_MAX", 0)
    group = Group()
    group.elect()
    group.delete()
    assert group.elect() > 1


def test_loaded_election_follows_a_leap_of_fences(monkeypatch):
    # The configuration names the version, and the previous release replays this log.
    monkeypatch.setattr("tests.replicas.classes.harness.MACHINE_VERSION", 11)
    group = Group()
    group.elect()
    leap = Configuration("test", 2, (), group.machine.settings_above(10**6))
    group.apply(encode_configuration(leap), EntryKind.CONFIGURATION)
    group._workers._runner.start_leading(group.machine)  # as a replica does after each configuration
    assert group.elect() > 10**6


def test_fences_continue_at_the_time_or_leap_if_the_clock_is_behind():
    assert fence_floor(FENCES_PER_S - 1, now_s=1) == FENCES_PER_S
    ahead = (1 + RESTORE_AHEAD_S) * FENCES_PER_S
    assert fence_floor(FENCES_PER_S, now_s=1) == restore_floor(0, now_s=1) == ahead
    assert fence_floor(ahead, now_s=1) == restore_floor(ahead, now_s=1) == ahead + FENCE_LEAP


def test_discarded_state_does_not_make_other_elections_skip_terms():
    discarded = DiscardedStates()
    discarded.add("n", "first")
    assert (discarded.may_include("n", "first"), discarded.may_include("n", "second")) == (True, False)


def test_floor_of_elections_counts_slots_until_fences_follow_the_clock() -> None:
    now_s = 1_800_000_000
    assert election_floor(7, 100, now_s * 1000) == 107
    assert election_floor(now_s * FENCES_PER_S, 100, now_s * 1000) == 2 * now_s * FENCES_PER_S


def test_any_name_counts_as_discarded_once_there_are_too_many_to_record(monkeypatch):
    monkeypatch.setattr(fence_floors, "DISCARDED_MAX", 1)
    discarded = DiscardedStates()
    for name, is_beyond_limit in ("first", False), ("second", True):
        discarded.add("n", name)
        assert discarded.may_include("n", "other") == is_beyond_limit
