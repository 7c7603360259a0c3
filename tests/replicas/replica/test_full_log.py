# SPDX-License-Identifier: Apache-2.0
"""A replica whose snapshot is not saved takes only a bounded amount of further entries."""

import pytest

from dthreading.wire.messages import Call
from replicas.paxos.values import IN_FLIGHT_PAGE_BYTES
from replicas.replica.output import BeginSnapshot
from replicas.replica.snapshots import LOG_CAPACITY_BYTES_MIN
from tests.replicas.replica.harness import Group, other_than

ROOM = LOG_CAPACITY_BYTES_MIN
VALUE = bytes(IN_FLIGHT_PAGE_BYTES)
CLIENT = 7


class Writer:
    """Rewrites one value at the leader, while the disks of the `slow` replicas save no snapshot."""

    def __init__(self) -> None:
        self.group = Group()
        self.leader = self.group.leader()
        self.slow: set[int] = set()
        for number, replica in self.group.replicas.items():
            replica.set_capacity(ROOM)
            replica.shell.is_snapshot_disk_behind = lambda number=number: number in self.slow
        self._session = self.group.open(self.leader, CLIENT)
        self.group.attach(self.leader, CLIENT, self._session, "Dict")

    def write(self, count: int) -> None:
        for call_slot in range(1, count + 1):
            call = Call(self._session, call_slot, 1, 1, "store", (b"key", VALUE, None), False)
            self.group.send(self.leader, CLIENT, call)
            self.group.pass_ms(20)

    def received(self, number: int) -> int:
        return sum(len(entry.value) for entry in self.group.replicas[number].paxos.entries_after(0))

    def snapshots(self, number: int) -> int:
        outputs = self.group.outputs[number]
        return sum(isinstance(work, BeginSnapshot) for output in outputs for work in output.snapshot)


def test_snapshot_begins_at_half_of_the_room() -> None:
    writer = Writer()
    writer.write(ROOM // 2 // len(VALUE) + 1)
    assert writer.snapshots(writer.leader) == 1


def test_slow_follower_falls_behind_and_catches_up() -> None:
    writer = Writer()
    follower = other_than(writer.leader)
    writer.slow.add(follower)
    writer.write(40)
    assert len(writer.group.replies(CLIENT)) == 40
    assert writer.received(follower) <= ROOM
    assert writer.snapshots(follower) == 0
    writer.slow.clear()
    writer.group.pass_ms(2000)
    assert writer.received(follower) == writer.received(writer.leader)


@pytest.mark.parametrize("is_leader_slow", [True, False])
def test_writes_wait_for_a_slow_leader_or_quorum_without_an_election(is_leader_slow: bool) -> None:
    writer = Writer()
    writer.slow |= {number for number in writer.group.replicas if (number == writer.leader) == is_leader_slow}
    writer.write(12)
    writer.group.pass_ms(2000)
    assert len(writer.group.replies(CLIENT)) < 8
    assert writer.group.leader() == writer.leader
    writer.slow.clear()
    writer.group.pass_ms(1000)
    assert len(writer.group.replies(CLIENT)) == 12
