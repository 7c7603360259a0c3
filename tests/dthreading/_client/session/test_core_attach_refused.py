# SPDX-License-Identifier: Apache-2.0
"""What a session does with an object that the group had no room for."""

from __future__ import annotations

from dthreading.wire.messages import Reply, Status
from tests.dthreading._client.session.test_core import opened, target


def test_an_object_refused_for_lack_of_room_is_asked_for_again() -> None:
    """By another handle: the group has forgotten the first. Else its proxy would be of no use for ever."""
    script = opened()
    orders = target()
    call = script.call(orders)
    handle = script.session.handles[orders]
    script.hear(Reply(call.call_slot.index, call.number, Status.ERROR, ("limit", "full", (handle,))))  # type: ignore[union-attr]
    script.session.finish(call)
    assert orders not in script.session.handles
    script.call(orders)
    assert script.session.handles[orders] > handle
