# SPDX-License-Identifier: Apache-2.0
"""Forwarding an operator's request for stacks to a program, and the reply back."""

from typing import Any

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Query, QueryAnswer, StackReply, StackRequest
from replicas.daemon.sockets.clients import ANSWER_S, THREADS_MAX, StackRequests
from tests.replicas.daemon.harness import ManualLoop

OPERATOR, PROGRAM, OTHER = 1, 2, 3
SESSION = 9
STACKS = (("shop.py:3",),)


class Forwarder:
    """`StackRequests`, and the (connection, message) pairs that it has sent."""

    def __init__(self, loop: ManualLoop) -> None:
        self.loop = loop
        self.sent: list[tuple[int, Any]] = []
        self.requests = StackRequests(lambda *pair: self.sent.append(pair))

    def forward(self, query_number: int) -> int:
        """Asks for thread 42, and returns the number of the request that the program gets."""
        self.loop.call(self.requests.ask, OPERATOR, Query(query_number, "where", (SESSION, 42)), PROGRAM)
        connection, request = self.sent.pop()
        assert (connection, request) == (PROGRAM, StackRequest(request.number, (42,)))
        return request.number


@pytest.fixture
def forwarder(loop: ManualLoop) -> Forwarder:
    return Forwarder(loop)


def test_replies_in_any_order_answer_their_own_queries_once(forwarder: Forwarder, loop: ManualLoop) -> None:
    first, second = forwarder.forward(7), forwarder.forward(8)
    for number, stacks in ((second, ()), (first, STACKS), (first, STACKS)):
        forwarder.requests.answered(PROGRAM, StackReply(number, stacks))
    loop.advance(ANSWER_S)
    assert forwarder.sent == [(OPERATOR, QueryAnswer(8, ())), (OPERATOR, QueryAnswer(7, STACKS))]


def test_silent_program_times_out_and_late_reply_is_ignored(forwarder: Forwarder, loop: ManualLoop) -> None:
    number = forwarder.forward(7)
    loop.advance(ANSWER_S / 2)
    assert not forwarder.sent
    loop.advance(ANSWER_S / 2)
    forwarder.requests.answered(PROGRAM, StackReply(number, STACKS))
    assert forwarder.sent == [(OPERATOR, QueryAnswer(7, ()))]


def test_reply_from_other_connection_is_ignored(forwarder: Forwarder) -> None:
    forwarder.requests.answered(OTHER, StackReply(forwarder.forward(7), STACKS))
    assert not forwarder.sent


def test_oversized_reply_is_truncated(forwarder: Forwarder) -> None:
    forwarder.requests.answered(PROGRAM, StackReply(forwarder.forward(7), STACKS * (THREADS_MAX + 1)))
    assert forwarder.sent == [(OPERATOR, QueryAnswer(7, STACKS * THREADS_MAX))]


@pytest.mark.parametrize("threads", [(), (-1,), ("1",), (True,), (1,) * (THREADS_MAX + 1)])
def test_invalid_threads_raise_protocol_error(forwarder: Forwarder, threads: tuple[Any, ...]) -> None:
    with pytest.raises(ProtocolError, match="where takes a session"):
        forwarder.requests.ask(OPERATOR, Query(7, "where", (SESSION, *threads)), PROGRAM)
    assert not forwarder.sent
