# SPDX-License-Identifier: Apache-2.0
"""Forwarding after a follower has installed a snapshot. Seed 13 of the `queues` simulation shows the whole case."""

import pytest

from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.forwarding import RETRY_MS, Forwarding


@pytest.mark.parametrize("is_applied_later", [False, True])
def test_skipped_command_is_forwarded_again_although_others_progress(is_applied_later: bool) -> None:
    clients = ClientTable()
    forwarding = Forwarding(clients, 0, life=0)
    clients.add(b"old", None)
    clients.add(b"new", None)
    forwarding.state_replaced(0)
    forwarding.pop_applied(b"new", RETRY_MS - 1)
    if is_applied_later:
        forwarding.pop_applied(b"old", RETRY_MS - 1)
    forwarding.retry(RETRY_MS - 1)
    assert not forwarding.unsent, "the log may yet bring it"
    forwarding.retry(RETRY_MS)
    assert [forward.bodies for forward in forwarding.take()] == ([] if is_applied_later else [(b"old",)])
