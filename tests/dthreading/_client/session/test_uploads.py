# SPDX-License-Identifier: Apache-2.0
"""Whether an exiting process has an acknowledgement that uploads may have delayed."""

import pytest

from dthreading._client.session.call_slots import SEARCHED_SLOTS_MAX
from dthreading._client.session.calls import CALL, GET, GIVE_BACK, PUT, READ, CallSlot, PendingCall
from dthreading._client.session.lease import (
    BACKLOG_BYTES,
    LARGE_CALL_BYTES,
    SMALL_CALLS_BYTES_MAX,
    has_uploads,
    may_have_uploads,
)
from dthreading.wire.codec import encode
from dthreading.wire.messages import Alive, Call, Reply, Status
from tests.dthreading._client.session.harness import Script, completed_call, opened, target

JOBS = target("jobs")


def with_item() -> Script:
    """Its acknowledgement was queued while the outbox had other frames."""
    script = opened()
    get = completed_call(script, JOBS, 0, 1, GET)
    script.session.received(get)
    script.session.finish(get)
    script.sent()
    return script


def receive_with_empty_outbox(script: Script) -> None:
    get = script.call(JOBS, "get", policy=GET)
    script.sent()
    answer(script, get)
    script.session.received(get)
    script.session.finish(get)
    script.sent()


def upload(script: Script, size: int = LARGE_CALL_BYTES) -> PendingCall:
    return script.call(JOBS, "put", bytes(size), policy=PUT)


def answer(script: Script, call: PendingCall, status: Status = Status.OK) -> None:
    script.receive(Reply(call.call_slot.index, call.number, status, None))


def send_keepalive(script: Script) -> Alive:
    beat = script.session.next_beat
    script.session.renew_now(script.now)
    script.sent()
    return Alive(script.session.id, beat)


def test_item_is_behind_an_upload_until_that_is_answered() -> None:
    script = with_item()
    assert not script.session.may_be_behind_uploads()
    script.call(JOBS, "qsize", policy=READ)  # it takes the call slot of the get
    put = upload(script)
    assert script.session.may_be_behind_uploads()
    answer(script, put)
    assert not script.session.may_be_behind_uploads()


def test_item_is_behind_an_upload_until_a_keepalive_is_answered() -> None:
    script = with_item()
    upload(script)
    alive = send_keepalive(script)
    assert script.session.may_be_behind_uploads()
    script.receive(alive)
    assert not script.session.may_be_behind_uploads()


@pytest.mark.parametrize("other_getters", [0, 8])
@pytest.mark.parametrize("size", [LARGE_CALL_BYTES, 1_000_000])
def test_item_that_was_acknowledged_alone_is_not_behind_a_later_upload(size: int, other_getters: int) -> None:
    script = opened()
    for _ in range(other_getters):
        script.call(JOBS, "get", policy=GET)
    receive_with_empty_outbox(script)
    script.call(JOBS, "qsize", policy=READ)  # it takes the call slot of the get
    upload(script, size)
    assert not script.session.may_be_behind_uploads()


def test_item_that_was_acknowledged_alone_needs_no_confirmation_when_a_keepalive_repeats_that() -> None:
    script = opened()
    read = completed_call(script, JOBS, 0, 1, READ)
    receive_with_empty_outbox(script)
    script.session.finish(read)  # the upload takes this call slot
    upload(script, 1_000_000)
    send_keepalive(script)
    assert not script.session.may_be_behind_uploads()


def test_item_is_behind_an_earlier_upload_that_has_left_the_outbox() -> None:
    script = opened()
    receive_with_empty_outbox(script)
    upload(script)
    receive_with_empty_outbox(script)
    assert script.session.may_be_behind_uploads()


@pytest.mark.parametrize("sends_keepalive", [False, True])
def test_item_that_was_acknowledged_alone_is_behind_a_resent_upload(sends_keepalive: bool) -> None:
    """The acknowledgement may have been lost with the connection."""
    script = opened()
    receive_with_empty_outbox(script)
    upload(script)
    if sends_keepalive:
        send_keepalive(script)
    script.reconnect()
    assert script.session.may_be_behind_uploads()
    script.receive(send_keepalive(script))
    assert not script.session.may_be_behind_uploads()


def test_confirmed_item_stays_confirmed_while_other_frames_are_not() -> None:
    script = with_item()
    script.receive(send_keepalive(script))
    upload(script)
    script.session.detach(JOBS)
    send_keepalive(script)
    assert not script.session.may_be_behind_uploads()


@pytest.mark.parametrize("reconnects", [False, True])
def test_keepalive_does_not_confirm_an_acknowledgement_that_it_overtakes(reconnects: bool) -> None:
    script = with_item()
    script.call(JOBS, "qsize", policy=READ)
    upload(script, 1_000_000)
    get = completed_call(script, JOBS, 2, 1, GET)
    script.session.received(get)
    script.session.finish(get)
    script.receive(send_keepalive(script))
    if reconnects:
        script.reconnect()
    assert script.session.may_be_behind_uploads()
    script.receive(send_keepalive(script))
    assert not script.session.may_be_behind_uploads()


def test_unwaited_call_is_behind_an_upload_until_it_is_answered() -> None:
    script = opened()
    upload(script)
    assert not script.session.may_be_behind_uploads()
    done = PendingCall(JOBS, "task_done", (), GIVE_BACK)
    done.unwaited = True
    assert script.session.begin(done)
    assert script.session.may_be_behind_uploads()
    answer(script, done)
    assert not script.session.may_be_behind_uploads()


def test_parked_put_is_no_upload() -> None:
    script = with_item()
    put = upload(script)
    assert script.sent() == [
        Call(7, 0, 2, script.session.attachment_ids[JOBS], "put", (bytes(LARGE_CALL_BYTES),), True)
    ]
    answer(script, put, Status.PARKED)
    assert not script.session.may_be_behind_uploads()
    assert put not in script.session.news, "its caller has no timeout to start"


def test_small_put_does_not_ask_to_be_reported_as_parked() -> None:
    script = with_item()
    upload(script, 10)
    assert not script.sent()[-1].tell


@pytest.mark.parametrize(("policy", "is_upload"), [(CALL, True), (GET, False)])
def test_many_small_calls_are_an_upload_if_they_are_changes(policy, is_upload: bool) -> None:
    script = with_item()
    for _ in range(SMALL_CALLS_BYTES_MAX // 500):
        assert not script.session.may_be_behind_uploads()
        script.call(JOBS, "call", bytes(500), policy=policy)
    assert script.session.may_be_behind_uploads() == is_upload


def test_keepalive_is_in_flight_from_its_write_until_its_answer() -> None:
    script = opened()
    script.receive(send_keepalive(script))  # this also answers the session's first keepalive
    alive = send_keepalive(script)
    assert script.session.is_keepalive_in_flight
    script.session.renew_now(script.now)  # this keepalive stays in the outbox
    assert script.session.is_keepalive_in_flight
    script.receive(alive)
    assert not script.session.is_keepalive_in_flight


def test_unwaited_call_is_behind_a_backlog_that_is_no_upload() -> None:
    """Many small reads fill the outbox. An exit that did not wait would lose the release behind them."""
    script = opened()
    while sum(map(len, script.outbox)) <= BACKLOG_BYTES:
        script.call(JOBS, "get", bytes(LARGE_CALL_BYTES // 2), policy=READ)
    assert not script.session.may_be_behind_uploads()
    release = PendingCall(JOBS, "release", (), GIVE_BACK)
    release.unwaited = True
    script.session.submit(release)
    assert script.session.may_be_behind_uploads()
    script.sent()
    assert not script.session.may_be_behind_uploads()
    script.session.disconnected()
    assert not script.session.may_be_behind_uploads()


def test_upload_that_is_being_undone_is_still_in_the_way() -> None:
    script = with_item()
    script.call(JOBS, "qsize", policy=READ)  # it takes the call slot of the get
    script.session.abandon(upload(script))
    script.sent()
    assert script.session.may_be_behind_uploads()


@pytest.mark.parametrize(("size", "is_upload"), [(LARGE_CALL_BYTES - 1, False), (LARGE_CALL_BYTES, True)])
def test_upload_begins_at_the_size_at_which_a_replica_may_pause(size: int, is_upload: bool) -> None:
    script = opened()
    overhead = len(encode(Call(7, 0, 1, 1, "put", (bytes(size),), False))) - size
    put = upload(script, size - overhead)
    assert (script.sent()[-1].tell, has_uploads([put.call_slot])) == (is_upload, is_upload)


@pytest.mark.parametrize(("more", "is_upload"), [(0, False), (1, True)])
def test_small_changes_are_an_upload_only_above_their_limit(more: int, is_upload: bool) -> None:
    script = opened()
    puts = [upload(script, 0) for _ in range(16)]
    for put in puts:
        put.frame = bytes(SMALL_CALLS_BYTES_MAX // len(puts))
    puts[0].frame += bytes(more)
    assert has_uploads(put.call_slot for put in puts) == is_upload


def test_calls_that_are_too_many_to_check_may_be_uploads() -> None:
    call_slots = [CallSlot(index) for index in range(SEARCHED_SLOTS_MAX + 1)]
    assert (may_have_uploads(call_slots[1:]), may_have_uploads(call_slots)) == (False, True)
