# SPDX-License-Identifier: Apache-2.0
"""Forwards an operator's request for the stacks of a program's threads to that program, and the answer back."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Query, QueryAnswer, StackReply, StackRequest, ToClient

__all__ = ["StackRequests"]

ANSWER_S: Final = 1.0
"""How long a program may take to answer. One that is stopped or hangs in C code stays silent, which is reported too."""

THREADS_MAX: Final = 100
"""The most threads in one request: one holder, and as many waiters as are listed."""


class _Request(NamedTuple):
    operator: int
    number: int
    """The number of the operator's query."""
    program: int
    timer: asyncio.TimerHandle


class StackRequests:
    """The requests in flight. Connections are identified by their numbers.

    Args:
        send: sends a message on a connection, if it is still open.

    """

    def __init__(self, send: Callable[[int, ToClient], None]) -> None:
        self._send = send
        self._numbers = itertools.count(1)
        self._asked: dict[int, _Request] = {}

    def ask(self, operator: int, query: Query, program: int | None) -> None:
        """`program` is the connection of the session that the query names; None if that is not connected here.

        Raises:
            ProtocolError: it names no threads.

        """
        threads = query.arguments[1:]
        if not 0 < len(threads) <= THREADS_MAX or any(type(one) is not int or one < 0 for one in threads):
            raise ProtocolError(f"where takes a session and the numbers of 1 to {THREADS_MAX} threads")
        if program is None:
            self._send(operator, QueryAnswer(query.number, None))
            return
        number = next(self._numbers)
        timer = asyncio.get_running_loop().call_later(ANSWER_S, self._answer, number, ())
        self._asked[number] = _Request(operator, query.number, program, timer)
        self._send(program, StackRequest(number, tuple(threads)))

    def answered(self, program: int, message: StackReply) -> None:
        asked = self._asked.get(message.number)
        if asked is not None and asked.program == program:
            asked.timer.cancel()
            self._answer(message.number, message.places[:THREADS_MAX])

    def _answer(self, number: int, places: tuple[tuple[str, ...], ...]) -> None:
        asked = self._asked.pop(number)
        self._send(asked.operator, QueryAnswer(asked.number, places))
