# SPDX-License-Identifier: Apache-2.0
"""The group's total follows its smallest member, and the steps above it begin at a backlog."""

import pytest

from replicas.replica.members.capacity import CAPACITIES, REPORT_MS
from replicas.replica.peer_messages import MemberQuery
from tests.replicas.replica.harness import Group, other_than


def with_rooms(group: Group, rooms: dict[int, int]) -> list[int]:
    """Gives replicas these rooms, and returns the totals of all once they have reported."""
    for number, room in rooms.items():
        group.replicas[number].set_capacity(room)
    group.pass_ms(3 * REPORT_MS)
    return [replica.quotas.limits.total_bytes_max for replica in group.replicas.values()]


def test_total_follows_the_smallest_member_both_ways() -> None:
    group = Group()
    assert with_rooms(group, {1: 3000, 2: 1000, 3: 2000}) == [1000] * 3
    assert with_rooms(group, {2: 5000}) == [2000] * 3


def test_member_that_is_down_counts_until_it_is_removed() -> None:
    group = Group()
    leader = group.leader()
    small = other_than(leader)
    with_rooms(group, dict.fromkeys(group.replicas, 3000) | {small: 1000})
    group.isolate(small)
    assert with_rooms(group, {})[leader - 1] == 1000
    group.until_done(leader, "remove", str(small))
    assert with_rooms(group, {})[leader - 1] == 3000


def test_replica_learns_of_a_member_that_only_another_has_heard() -> None:
    group = Group()
    group.cut |= {(2, 3), (3, 2)}
    assert with_rooms(group, {1: 3000, 2: 3000, 3: 1000}) == [1000] * 3


@pytest.mark.parametrize("arguments", [(), (2,), (2, 0), (2, "x"), ((), 5), (2, None)])
def test_malformed_report_is_ignored(arguments: tuple[object, ...]) -> None:
    group = Group()
    group.replicas[1].on_peer_message(2, MemberQuery(0, CAPACITIES, arguments))
    assert with_rooms(group, {1: 3000})[0] == 3000


def backlogs(group: Group, sizes: list[int]) -> list[int]:
    """The leader's backlog while it holds each of these sizes in turn, with a room of 1000."""
    leader = group.leader()
    found = []
    for size in sizes:
        group.replicas[leader].machine.registry.total.bytes = size
        with_rooms(group, {leader: 1000})
        found.append(group.replicas[leader].quotas.backlog_bytes)
    return found


def test_backlog_falls_with_the_data_and_never_rises_above_the_total_again() -> None:
    assert backlogs(Group(), [5000, 5400, 3000, 3200, 500, 1100]) == [5000, 5000, 3000, 3000, 500, 1000]
