# SPDX-License-Identifier: Apache-2.0
"""What counts towards the limit on the messages that wait for a client."""

from dthreading.wire.messages import Reply, Status
from replicas.daemon.sockets.clients import UNREAD_BYTES_MAX, HeldMessages


def test_only_messages_that_are_still_held_count_towards_limit() -> None:
    """Otherwise a long-lived client would in the end be dropped as one that does not read."""
    held, notice = HeldMessages(), Reply(0, 1, Status.PARKED, (bytes(UNREAD_BYTES_MAX // 8),))
    for _ in range(7):
        held.add(notice)
    for _ in range(3):
        assert not held.is_over_limit
        held.add(notice)
        assert held.is_over_limit
        assert held.pop() is notice
