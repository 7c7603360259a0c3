# SPDX-License-Identifier: Apache-2.0
"""Forwards an operator's request for the stacks of a program's threads to that program, and the answer back.

The operator sends the query "where". Its answer has one stack for each thread. It is empty if the program has not
replied in time, and None if the program is not connected to this replica.
"""

import asyncio
import itertools
from collections.abc import Callable
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Query, QueryAnswer, StackReply, StackRequest, ToClient

__all__ = ["StackRequests"]

ANSWER_S: Final = 1.0
"""How long a program may take to reply. A program that is stopped, or hangs in C code, never does."""

THREADS_MAX: Final = 100
"""The most threads in one request: one holder, and as many waiters as are listed."""


class _Request(NamedTuple):
    """A query that waits for the program's reply."""

    operator: int
    """The operator's connection."""
    query_number: int
    program: int
    """The program's connection."""
    timer: asyncio.TimerHandle


def _is_thread_number(value: object) -> bool:
    return type(value) is int and value >= 0


class StackRequests:
    """The requests in flight. Connections are identified by their numbers.

    Args:
        send: sends a message on a connection, if it is still open.

    """

    def __init__(self, send: Callable[[int, ToClient], None]) -> None:
        self._send = send
        self._numbers = itertools.count(1)
        self._requests: dict[int, _Request] = {}

    def ask(self, operator: int, query: Query, program: int | None) -> None:
        """Forwards a query whose arguments are a session and its threads.

        `program` is the connection of that session; None if it is not connected here.

        Raises:
            ProtocolError: the threads are missing, too many, or not numbers.

        """
        threads = query.arguments[1:]
        if not 0 < len(threads) <= THREADS_MAX or not all(map(_is_thread_number, threads)):
            raise ProtocolError(f"where takes a session and the numbers of 1 to {THREADS_MAX} threads")
        if program is None:
            self._send(operator, QueryAnswer(query.number, None))
            return
        number = next(self._numbers)
        no_stacks = ()
        timer = asyncio.get_running_loop().call_later(ANSWER_S, self._answer, number, no_stacks)
        self._requests[number] = _Request(operator, query.number, program, timer)
        self._send(program, StackRequest(number, tuple(threads)))

    def answered(self, program: int, message: StackReply) -> None:
        """Passes a program's reply on to the operator. A late reply, or one from another connection, is ignored."""
        request = self._requests.get(message.number)
        if request is not None and request.program == program:
            request.timer.cancel()
            self._answer(message.number, message.places[:THREADS_MAX])

    def _answer(self, number: int, places: tuple[tuple[str, ...], ...]) -> None:
        request = self._requests.pop(number)
        self._send(request.operator, QueryAnswer(request.query_number, places))
