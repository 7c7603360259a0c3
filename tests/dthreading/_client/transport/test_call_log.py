# SPDX-License-Identifier: Apache-2.0
"""A client's records in a shared call log: their order among the process's other calls, and interrupts."""

import os
from types import SimpleNamespace

import pytest

from dthreading._client.session.calls import CHANGE, GET, GIVE_BACK, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.transport import call_log
from dthreading._client.transport.call_log import CallLogWriter, _would_overtake
from dthreading.wire.kinds.queue_items import joined
from tests.dthreading.wire.test_call_log import EMPTY

JOBS = Target("n", "jobs", "Queue", (0, False), 1)
EVENT = Target("n", "event", "Event", (), 1)


def session_with(target, operation, policy, *, unwaited):
    session = ClientSession(namespace="n", label="a test", ttl_ms=1000)
    session.attachment_ids[target] = 1
    call = PendingCall(target, operation, (), policy)
    call.unwaited = unwaited
    assert session.begin(call)
    return session


def test_record_waits_for_unanswered_one_way_call():
    assert _would_overtake(session_with(EVENT, "set", CHANGE, unwaited=True), JOBS, "task_done")
    assert _would_overtake(session_with(JOBS, "task_done", GIVE_BACK, unwaited=True), JOBS, "join")


def test_record_does_not_wait_for_calls_whose_order_is_free():
    assert not _would_overtake(session_with(JOBS, "task_done", GIVE_BACK, unwaited=True), JOBS, "task_done")
    assert not _would_overtake(session_with(JOBS, "get", GET, unwaited=False), JOBS, "put")


@pytest.mark.parametrize("is_written", [False, True])
def test_interrupted_get_tells_receiver_of_its_item_only_if_it_has_one(is_written):
    sizes, bodies = joined([b"first", b"second"])
    file = bytearray(EMPTY._replace(sizes=sizes, bodies=bodies, size=2).encode())
    received = []

    def write(record):
        if is_written or not received:
            file.extend(record)
        if received:
            raise KeyboardInterrupt

    member = CallLogWriter(lambda count, offset: bytes(file[offset : offset + count]), write, EMPTY.members[0])
    member.call("get", (), received.append)
    with pytest.raises(KeyboardInterrupt):
        member.call("get", (), received.append)
    assert [answer.value for answer in received] == [b"first", b"second"][: 1 + is_written]


def test_handle_that_is_dropped_while_the_file_is_opened_is_no_member(tmp_path, monkeypatch):
    session = session_with(JOBS, "get", GET, unwaited=False)
    (tmp_path / "log").write_bytes(EMPTY.encode())

    def drop_and_open(path, flags):
        del session.attachment_ids[JOBS]  # as the service thread does when it learns of a deletion
        return os.open(path, flags)

    monkeypatch.setattr(call_log, "os_open", drop_and_open)
    log = call_log.CallLog()
    log._client, log._path = SimpleNamespace(service=SimpleNamespace(session=session)), str(tmp_path / "log")
    assert log._join(JOBS) is None
