# SPDX-License-Identifier: Apache-2.0
"""What a leader does with its clients' reads when it is replaced."""

from pathlib import Path

from dthreading.wire import messages as wire
from tests.replicas.replica.harness import Group
from tests.replicas.replica.test_class_runner import Boxes


def test_read_that_the_old_leader_could_not_confirm_is_answered_through_the_new_one() -> None:
    group = Group()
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


def test_read_that_a_worker_of_the_old_leader_has_is_answered_through_the_new_one(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "look", "all")
    boxes.replicas[boxes.at].hand_over()
    boxes.pass_ms(1_000)
    assert boxes.leader() != boxes.at
    assert not list(boxes.replicas[boxes.at]._leader.class_runner._workers.loaded_records())
    boxes.run()
    boxes.pass_ms(100)
    assert boxes.answers() == {0: []}
