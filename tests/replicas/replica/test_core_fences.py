# SPDX-License-Identifier: Apache-2.0
"""Each new leader raises the fences to a floor from its clock."""

import pytest

from dthreading.wire import messages as wire
from replicas.objects.clock import HostClocks
from replicas.objects.fence_floors import clock_floor
from tests.replicas.replica.harness import Group

NOW_S = 1_800_000_000


def group_with_clocks(*shown_s: int, version: int = 0) -> Group:
    """A group whose replicas' wall clocks stand at these times."""
    group = Group(len(shown_s), version=version)
    for (number, replica), now_s in zip(group.replicas.items(), shown_s, strict=True):
        replica.shell.raises_fences = True
        replica._context.clocks = lambda number=number, now_s=now_s: HostClocks(number, 0, -number, now_s * 1_000_000)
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


def test_only_replica_raises_fences_with_its_upgrade() -> None:
    group = group_with_clocks(NOW_S, version=11)
    assert fences(group) == {clock_floor(NOW_S)}


@pytest.mark.parametrize(("above_floor", "goes_on"), [(1, True), (2, False), (-1, False)])
def test_session_ends_if_its_fence_was_not_granted(above_floor: int, goes_on: bool) -> None:
    group = group_with_clocks(NOW_S, NOW_S, NOW_S)
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    group.send(leader, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    follower = leader % 3 + 1
    group.send(follower, 8, wire.ResumeWithFence(session, b"nonce 7", clock_floor(NOW_S) + above_floor))
    group.pass_ms(200)
    assert group.received[8] == [wire.Resumed(session) if goes_on else wire.Ended(session)]
    assert (session in group.replicas[leader].machine.sessions) == goes_on
