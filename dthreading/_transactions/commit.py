# SPDX-License-Identifier: Apache-2.0
"""The calls that commit a transaction. A thread or a coroutine makes them, and only the last has any effect."""

from __future__ import annotations

from queue import Full
from typing import Any

from dthreading._client.containers.nested_values import nested
from dthreading._client.proxies import joint_calls
from dthreading._client.proxies.holding import fencing
from dthreading._client.queues.items import Timer
from dthreading._client.queues.tasks import Block
from dthreading._client.session.calls import CALL, CALL_GUARDED, Request
from dthreading._transactions.step_list import StepList
from dthreading.errors import ProtocolError
from dthreading.wire.kinds import transactions as wire

__all__ = ["TransactionCommit"]


class TransactionCommit:
    """Decides which call to make next, until one has succeeded.

    Args:
        steps: at least one.
        block: the `with task()` block that they finish, if any.
        timer: limits the wait for room.

    """

    def __init__(self, steps: StepList, block: Block | None, timer: Timer) -> None:
        self.is_done = False
        self._steps = steps
        self._block = block
        self._timer = timer
        queues = [participant for participant in steps.participants if participant.has_puts]
        self._called = (queues or steps.participants)[0]
        """The object that the next call goes to, and the only one at which it can wait."""
        self._passed: set[int] = set()
        """The indexes of the objects that have had room."""
        joint_calls.announce(wire.TRANSACT, [participant.target for participant in steps.participants])

    def next_call(self, caller: int) -> tuple[Request, float | None]:
        """Returns the next request and its timeout. `caller` is the token of the thread or task."""
        participants = self._steps.participants
        packed = self._steps.pack()
        for participant in participants:
            nested.write_all_inserted(participant.proxy)
        waits = self._called.has_puts and self._timer.waits
        arguments = (packed, wire.pack_numbers(sorted(self._passed)), waits, caller)  # the session adds the handles
        targets = tuple([participant.target for participant in participants])
        policy = CALL_GUARDED if waits else CALL
        request = fencing.prepare(Request(self._called.target, wire.TRANSACT, arguments, policy, targets))
        return request, self._timer.next_timeout() if waits else None

    def on_answer(self, answer: Any) -> None:
        """Sets `is_done`, raises Conflict or Full, or prepares for the next call."""
        match answer:
            case True:
                self._note_success()
            case False:
                raise Full(f"the transaction did not happen: it got no room in {self._called.target} in time")
            case wire.WAIT_AT, index:
                self._passed.add(self._called.index)
                self._called = self._steps.participants[index]
            case wire.UNUSABLE, index:
                self._called = self._steps.participants[index]
            case wire.DIFFERS, differences:
                for position, stored in differences:
                    self._steps.compare(position, stored)
            case _:
                raise ProtocolError("the group has sent an invalid answer to a transaction")

    def _note_success(self) -> None:
        self.is_done = True
        if self._block is not None:
            self._block.note_finished()
        for participant in self._steps.participants:
            participant.target.known = True
            nested.release(participant.proxy, participant.written)
