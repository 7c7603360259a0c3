# SPDX-License-Identifier: Apache-2.0
"""What a refusal says about an attachment, and when the object is attached again."""

import pytest

from dthreading._client.session.calls import PendingCall
from dthreading.wire.messages import Attach, Reply, Status
from tests.dthreading._client.session.harness import Script
from tests.dthreading._client.session.test_core import opened, target


def test_attach_refused_for_capacity_is_retried_with_new_handle() -> None:
    """The group has forgotten the first handle, so the proxy would otherwise be unusable for ever."""
    script = opened()
    orders = target()
    call = script.call(orders)
    handle = script.session.attachment_ids[orders]
    script.receive(Reply(call.call_slot.index, call.number, Status.ERROR, ("limit", "full", (handle,))))  # type: ignore[union-attr]
    script.session.finish(call)
    assert orders not in script.session.attachment_ids
    assert not resent_handles(script), "nothing would ever detach it"
    script.call(orders)
    assert script.session.attachment_ids[orders] > handle


def refuse(script: Script, call: PendingCall, code: str, *details: int) -> None:
    assert call.call_slot is not None
    script.receive(Reply(call.call_slot.index, call.number, Status.ERROR, (code, "refused", details)))
    script.session.finish(call)


def resent_handles(script: Script) -> list[int]:
    return [message.handle for message in script.reconnect() if isinstance(message, Attach)]


@pytest.mark.parametrize("code", ["type", "limit", "not_allowed"], ids=["version", "quota", "grant"])
def test_refusal_by_one_replica_confirms_no_attachment(code: str) -> None:
    script, condition, lock = opened(), target("condition"), target("lock")
    call = script.call(condition, "wait", lock, others=(lock,))
    handles = list(script.session.attachment_ids.values())
    refuse(script, call, code)
    assert resent_handles(script) == handles


def test_error_of_the_object_confirms_its_attachment() -> None:
    """Otherwise a thread that polls an empty queue could never read its own answers."""
    script = opened()
    refuse(script, script.call(target()), "empty")
    assert not resent_handles(script)


def test_late_refusal_of_a_handle_does_not_confirm_its_successor() -> None:
    script, orders = opened(), target()
    first, second = script.call(orders), script.call(orders)
    handle = script.session.attachment_ids[orders]
    refuse(script, first, "limit", handle)
    script.call(orders)
    refuse(script, second, "limit", handle)
    assert resent_handles(script) == [script.session.attachment_ids[orders]]


def test_object_outside_the_grant_gets_a_new_handle_only_on_the_next_connection() -> None:
    """That connection may have a wider grant, and the group ignores a handle below one that it has bound."""
    script, orders = opened(), target()
    call = script.call(orders)
    handle = script.session.attachment_ids[orders]
    refuse(script, call, "not_allowed", handle)
    assert script.session.attachment_ids[orders] == handle
    script.reconnect()
    script.call(orders)
    successor = script.session.attachment_ids[orders]
    assert successor > handle
    script.reconnect()
    assert script.session.attachment_ids[orders] == successor, "only a refused handle is dropped"


def report_unbound(call: PendingCall, handle: int) -> Reply:
    assert call.call_slot is not None
    error = ("protocol", f"handle {handle} is not attached in this session", ())
    return Reply(call.call_slot.index, call.number, Status.ERROR, error)


@pytest.mark.parametrize("unbound", ["condition", "lock"])
def test_handle_that_the_group_has_never_bound_is_dropped(unbound: str) -> None:
    """Its refusal was lost with a connection, and the resent `Attach` came after that of a higher handle."""
    script, targets = opened(), {name: target(name) for name in ("condition", "lock")}
    call = script.call(targets["condition"], "wait", targets["lock"], others=(targets["lock"],))
    script.receive(report_unbound(call, script.session.attachment_ids[targets.pop(unbound)]))
    assert list(script.session.attachment_ids) == list(targets.values())
    assert resent_handles(script) == list(script.session.attachment_ids.values()), "the reply confirms no other handle"


def test_unbound_handle_that_counted_as_confirmed_is_left_to_the_serving_thread() -> None:
    script, orders = opened(), target()
    refuse(script, script.call(orders), "runtime")
    call = script.call(orders)
    reply = report_unbound(call, script.session.attachment_ids[orders])
    assert not script.session.try_reply(call, reply, script.now)
    script.receive(reply)
    assert not script.session.attachment_ids


def test_late_report_of_an_unbound_handle_leaves_its_successor() -> None:
    script, orders = opened(), target()
    first, second = script.call(orders), script.call(orders)
    handle = script.session.attachment_ids[orders]
    script.receive(report_unbound(first, handle))
    script.call(orders)
    script.receive(report_unbound(second, handle))
    assert resent_handles(script) == [script.session.attachment_ids[orders]] != [handle]
