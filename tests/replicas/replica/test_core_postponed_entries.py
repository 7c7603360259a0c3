# SPDX-License-Identifier: Apache-2.0
"""A follower without clients applies chosen entries together, with its periodic tasks."""

import pytest

from dthreading.wire import messages as wire
from replicas.replica.core import PERIODIC_TASKS_MS
from replicas.replica.output import BeginSnapshot
from tests.replicas.replica.harness import Group


class Behind(Group):
    """A client of the leader has made some calls in the same millisecond."""

    def __init__(self) -> None:
        super().__init__()
        self.leader_id = self.leader()
        self.follower_id = self.leader_id % 3 + 1
        self.follower = self.replicas[self.follower_id]
        self.session = self.open(self.leader_id, 1)
        self.attach(self.leader_id, 1, self.session, "Event")
        self.calls = 0
        self.call(5)

    def call(self, times: int) -> None:
        for _ in range(times):
            self.calls += 1
            self.send(self.leader_id, 1, wire.Call(self.session, 0, self.calls, 1, "set", (), False))

    @property
    def postponed(self) -> int:
        return self.follower.paxos.chosen - self.follower.machine.applied


def test_follower_without_clients_applies_with_its_periodic_tasks() -> None:
    group = Behind()
    assert group.postponed >= 4
    assert group.follower.wake_ms <= group.now_ms + PERIODIC_TASKS_MS
    group.pass_ms(PERIODIC_TASKS_MS)
    assert group.postponed == 0


@pytest.mark.parametrize("is_informed", [True, False], ids=["informed of each commit", "only by the next entry"])
def test_follower_with_a_client_applies_at_once(is_informed: bool) -> None:
    group = Behind()
    group.open(group.follower_id, 2)
    if not is_informed:  # as under steady traffic, or with a leader of an earlier release
        group.replicas[group.leader_id]._leader.locations.stop_leading()
    group.call(3)
    assert group.postponed == 0


def test_snapshot_includes_postponed_entries() -> None:
    group = Behind()
    group.follower.request_snapshot()
    (begun,) = group.follower.take().snapshot
    assert isinstance(begun, BeginSnapshot)
    assert begun.slot == group.follower.paxos.chosen


def test_catching_up_leaves_entries_that_may_wait() -> None:
    group = Behind()
    assert not group.follower.applier.catch_up()
    assert group.postponed


def test_query_sees_postponed_entries() -> None:
    group = Behind()
    group.send(group.follower_id, 2, wire.Query(1, "status", ()))
    assert group.received[2][0].value["applied"] == group.follower.paxos.chosen
