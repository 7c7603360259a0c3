# SPDX-License-Identifier: Apache-2.0
"""Large commands on their way to the log take only a bounded amount of a leader's memory."""

import pytest

from dthreading.wire.messages import Call, Status
from replicas.paxos.messages import Accepted
from replicas.replica.clients.forwarding import RETRY_MS
from replicas.replica.peer_messages import Forward
from tests.replicas.replica.harness import Group, other_than

VALUE = bytes(3_000_000)
SMALL_ROOM = 40_000_000
LARGE_ROOM = 4_000_000_000
CLIENT = 7


class Writer:
    """A client of a follower with that room. The other members have ample room."""

    def __init__(self, capacity_bytes: int) -> None:
        self.group = Group()
        self.leader = self.group.leader()
        self.follower = other_than(self.leader)
        for number, replica in self.group.replicas.items():
            replica.set_capacity(capacity_bytes if number == self.follower else LARGE_ROOM)
        self.group.pass_ms(100)
        self._session = self.group.open(self.follower, CLIENT)
        self.group.attach(self.follower, CLIENT, self._session, "Dict")

    def write(self, count: int) -> None:
        for call_slot in range(1, count + 1):
            call = Call(self._session, call_slot, 1, 1, "store", (b"key", VALUE, None), False)
            self.group.send(self.follower, CLIENT, call)

    def logged(self) -> int:
        return sum(len(entry.value) > len(VALUE) for entry in self.group.replicas[self.leader].paxos.entries_after(0))

    def answered(self) -> list[int]:
        return [reply.call_slot for reply in self.group.replies(CLIENT) if reply.status == Status.OK]


@pytest.mark.parametrize(("capacity_bytes", "proposed"), [(SMALL_ROOM, 1), (LARGE_ROOM, 3)])
def test_window_follows_the_smallest_room(capacity_bytes: int, proposed: int) -> None:
    writer = Writer(capacity_bytes)
    writer.group.held = {Accepted}
    writer.write(3)
    assert writer.logged() == proposed
    writer.group.held = set()
    writer.group.pass_ms(100)
    assert writer.answered() == [1, 2, 3]


def test_commands_that_are_forwarded_again_are_logged_once() -> None:
    """The first command is proposed, and the second is queued behind it, while no follower's disk makes progress."""
    writer = Writer(SMALL_ROOM)
    group = writer.group
    followers = [replica for number, replica in group.replicas.items() if number != writer.leader]
    for replica in followers:
        replica._snapshots.fit_log = lambda *_, **__: True
    group.pass_ms(100)
    writer.write(2)
    group.pass_ms(3 * RETRY_MS)
    sent = [message for output in group.outputs[writer.follower] for _, message in output.send_now]
    assert sum(type(message) is Forward and len(message.bodies[0]) > len(VALUE) for message in sent) > 4
    for replica in followers:
        del replica._snapshots.fit_log
    group.pass_ms(RETRY_MS)
    assert writer.answered() == [1, 2]
    assert writer.logged() == 2
