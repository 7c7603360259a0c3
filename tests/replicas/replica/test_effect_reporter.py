# SPDX-License-Identifier: Apache-2.0
"""What clients hear of an entry besides its replies."""

from __future__ import annotations

from dthreading.wire.messages import Call, Close, QueryAnswer, Reply
from dthreading.wire.versions import MACHINE_VERSION
from tests.replicas.replica.harness import Group


def test_warning_about_permits_precedes_the_reply() -> None:
    group = Group(1, version=MACHINE_VERSION)
    leader = group.leader()
    first, second = group.open(leader, 1), group.open(leader, 2)
    for connection, session in (1, first), (2, second):
        group.attach(leader, connection, session, "Semaphore", 2)
    group.send(leader, 1, Call(first, 0, 1, 1, "acquire", (True,), False))
    group.send(leader, 1, Close(first))
    group.send(leader, 2, Call(second, 0, 1, 1, "release", (1,), False))
    assert [type(message) for message in group.received[2][-2:]] == [QueryAnswer, Reply]
