# SPDX-License-Identifier: Apache-2.0
"""Each new leader raises the fences to a floor from its clock."""

from __future__ import annotations

from dthreading.wire.versions import OLDEST_SERVED
from replicas.objects.clock import HostClocks
from replicas.objects.fence_floors import clock_floor
from tests.replicas.replica.harness import Group

NOW_S = 1_800_000_000


def group_with_clocks(*shown_s: int, version: int = 0) -> Group:
    """A group whose replicas' wall clocks stand at these times."""
    group = Group(len(shown_s), version=version)
    for (number, replica), now_s in zip(group.replicas.items(), shown_s, strict=True):
        replica.raises_fences = True
        replica._clocks = lambda number=number, now_s=now_s: HostClocks(number, 0, -number, now_s * 1_000_000)
    return group


def fences(group: Group) -> set[int]:
    group.pass_ms(2_000)
    return {replica.machine.fence for replica in group.replicas.values()}


def test_fences_follow_the_clock_of_each_leader_and_never_fall() -> None:
    group = group_with_clocks(NOW_S, NOW_S + 60, NOW_S - 60)
    assert group.leader() == 1
    assert fences(group) == {clock_floor(NOW_S)}
    for leader, successor in (1, 2), (2, 3):
        group.replicas[leader].paxos.hand_over(successor)
        assert fences(group) == {clock_floor(NOW_S + 60)}
        assert group.leader() == successor


def test_fences_rise_only_once_all_members_know_the_version() -> None:
    group = group_with_clocks(NOW_S, NOW_S, NOW_S, version=OLDEST_SERVED)
    older = group.replicas[3].upgrading
    newest, older.wanted = older.wanted, OLDEST_SERVED
    group.leader()
    assert fences(group) == {0}
    older.wanted = newest
    assert fences(group) == {clock_floor(NOW_S)}


def test_only_replica_raises_fences_with_its_upgrade() -> None:
    group = group_with_clocks(NOW_S, version=OLDEST_SERVED)
    assert fences(group) == {clock_floor(NOW_S)}
