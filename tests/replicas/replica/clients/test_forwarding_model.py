# SPDX-License-Identifier: Apache-2.0
"""Forwarding streams under random losses and restarts."""

from hypothesis import given
from hypothesis import strategies as st

from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.forwarding import Forwarding, IncomingStreams
from replicas.replica.peer_messages import Forward
from tests.histories import histories
from tests.replicas.replica.strategies import SMALL, quickly


@quickly
@given(histories(st.tuples(st.sampled_from(["say", "say", "begin", "restart", "lose", "apply"]), SMALL), 40))
def test_forwarding_keeps_order_across_loss_and_restarts(steps: list[tuple[str, int]]) -> None:
    streams, now_ms, said = IncomingStreams(), 1_000, 0
    client_table = ClientTable()
    forwarding = Forwarding(client_table, now_ms, now_ms)
    forwarding.begin(now_ms)
    born = taken = applied = lost = 0
    for what, number in steps:
        now_ms += 5
        match what:
            case "say":
                said += 1
                client_table.add(b"%d" % said, 1)
                forwarding.add(b"%d" % said)
            case "begin":
                forwarding.begin(now_ms)
            case "restart":
                client_table = ClientTable()
                forwarding = Forwarding(client_table, now_ms, now_ms)
                forwarding.begin(now_ms)
                born = taken = applied = said
            case "lose":
                lost = number
            case _ if taken > applied:
                applied += 1
                forwarding.pop_applied(b"%d" % applied, now_ms)
        for forward in forwarding.take():
            if lost:
                lost -= 1
            elif streams.try_accept(1, forward):
                words = [int(body) for body in forward.bodies]
                first = words[0] if words else taken + 1
                assert born < first <= taken + 1, f"{words} is taken after {taken} of the life since {born}"
                assert words == list(range(first, first + len(words)))
                taken = max([taken, *words])


def test_cleared_streams_reject_forward_in_mid_stream() -> None:
    """The earlier part of the stream may have been dropped with the previous leadership."""
    streams = IncomingStreams()
    assert streams.try_accept(2, Forward(7, 0, (b"a",)))
    streams.clear()
    assert not streams.try_accept(2, Forward(7, 1, (b"b",)))
    assert streams.try_accept(2, Forward(8, 0, (b"a", b"b")))
