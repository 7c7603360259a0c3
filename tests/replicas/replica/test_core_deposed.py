# SPDX-License-Identifier: Apache-2.0
"""What a leader does with its clients' reads when it is replaced."""

from __future__ import annotations

from dthreading.wire import messages as wire
from dthreading.wire.versions import MACHINE_VERSION
from tests.replicas.replica.harness import Group


def test_read_that_the_old_leader_could_not_confirm_is_answered_through_the_new_one() -> None:
    group = Group(version=MACHINE_VERSION)
    old = group.leader()
    session = group.open(old, 1)
    group.attach(old, 1, session, "Event")
    group.isolate(old)
    group.send(old, 1, wire.Call(session, 0, 1, 1, "is_set", (), False))
    assert not group.replicas[old].clients.pending, "a read needs no entry"
    while not any(replica.paxos.ready for number, replica in group.replicas.items() if number != old):
        group.pass_ms(20)
    assert group.replies(1) == []
    group.cut.clear()
    group.pass_ms(500)
    assert [reply.value for reply in group.replies(1)] == [False]
