# SPDX-License-Identifier: Apache-2.0
"""Attaching an object again after the group refused it for lack of capacity."""

from __future__ import annotations

from dthreading.wire.messages import Reply, Status
from tests.dthreading._client.session.test_core import opened, target


def test_attach_refused_for_capacity_is_retried_with_new_handle() -> None:
    """The group has forgotten the first handle, so the proxy would otherwise be unusable for ever."""
    script = opened()
    orders = target()
    call = script.call(orders)
    handle = script.session.handles[orders]
    script.receive(Reply(call.call_slot.index, call.number, Status.ERROR, ("limit", "full", (handle,))))  # type: ignore[union-attr]
    script.session.finish(call)
    assert orders not in script.session.handles
    script.call(orders)
    assert script.session.handles[orders] > handle
