# SPDX-License-Identifier: Apache-2.0
"""What clients hear of an entry besides its replies."""

from dataclasses import replace

import pytest

from dthreading.wire.messages import Call, Close, Query, QueryAnswer, Reply
from replicas.machine.log_commands import Requested
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from tests.replicas.replica.harness import Group


def test_warning_about_permits_precedes_the_reply() -> None:
    group = Group(1)
    leader = group.leader()
    first, second = group.open(leader, 1), group.open(leader, 2)
    for connection, session in (1, first), (2, second):
        group.attach(leader, connection, session, "Semaphore", 2)
    group.send(leader, 1, Call(first, 0, 1, 1, "acquire", (True,), False))
    group.send(leader, 1, Close(first))
    group.send(leader, 2, Call(second, 0, 1, 1, "release", (1,), False))
    assert [type(message) for message in group.received[2][-2:]] == [QueryAnswer, Reply]


def test_fault_and_notice_of_an_object_reach_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    group, bug = Group(1), KeyError("a bug")
    session = group.open(group.leader(), 1)
    group.attach(1, 1, session, "Event")
    operations = KINDS["Event"].operations

    def broken(event: Replicated, *_: object) -> None:
        event.machine.log("a notice")
        raise bug

    monkeypatch.setitem(operations, "set", replace(operations["set"], function=broken))
    group.send(1, 1, Call(session, 0, 1, 1, "set", (), False))
    assert [fault for output in group.outputs[1] for fault in output.faults] == [bug]
    assert "a notice" in [notice for output in group.outputs[1] for notice in output.notices]


def test_use_of_force_counts_as_a_loss() -> None:
    group = Group(1)
    session = group.open(group.leader(), 1)
    group.send(1, 9, Query(1, "end", (session, "somebody")))
    assert group.replicas[1].losses.forced == 1


def test_request_is_logged_only_by_the_members_that_were_not_asked() -> None:
    group = Group()
    group.replicas[group.leader()].submit_own(Requested("a request", replica=2))
    group.pass_ms(200)
    assert [number for number, outputs in group.outputs.items() for one in outputs if one.notices] == [1, 3]
