# SPDX-License-Identifier: Apache-2.0
"""The calls that commit a transaction. A thread or a coroutine makes them, and only the last has any effect."""

from queue import Full
from typing import Final

from dthreading._client.containers.indexed import Indexed
from dthreading._client.containers.nested_values import nested
from dthreading._client.proxies import joint_calls
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.direct_changes import DirectChanges
from dthreading._client.proxies.process_records import note_change
from dthreading._client.queues.items import Timer
from dthreading._client.queues.tasks import Block
from dthreading._client.session.calls import CALL, CALL_GUARDED, NO_SESSION, Answer, Request
from dthreading._transactions import mistakes
from dthreading._transactions.step_list import StepList
from dthreading.errors import Conflict, DThreadingError, InternalError, OutcomeUnknown, ProtocolError, ShutDown
from dthreading.wire.kinds import transactions as wire

__all__ = ["CommitOutcome", "TransactionCommit"]

_WAITS_FOR_ROOM: Final = CALL_GUARDED._replace(needs_answer=False)
"""As for a put, a timeout raises Full in an outage too: either way nothing has happened."""


class CommitOutcome:
    """What remains of a commit, so that a transaction does not keep its values and objects alive."""

    has_happened: bool | None = False
    """None from the start of a call until it is known what that has done."""


class TransactionCommit:
    """Decides which call to make next, until one has succeeded.

    Args:
        steps: at least one.
        block: the `with task()` block that they finish, if any.
        timer: limits the wait for room.
        direct: what the block has changed by other means.
        outcome: is kept up to date.

    """

    def __init__(
        self, steps: StepList, block: Block | None, timer: Timer, direct: DirectChanges, outcome: CommitOutcome
    ) -> None:
        self.outcome = outcome
        self._direct = direct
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
        passed = wire.pack_numbers(sorted(self._passed))
        arguments = (packed, passed, waits, caller)  # the session adds the handles
        targets = tuple([participant.target for participant in participants])
        policy = _WAITS_FOR_ROOM if waits else CALL
        request = fencing.prepare(Request(self._called.target, wire.TRANSACT, arguments, policy, targets))
        self.outcome.has_happened = None
        return request, self._timer.next_timeout() if waits else None

    def on_error(self, error: Exception) -> None:
        """Notes that the transaction has not happened, if the error of a call shows that.

        Any error but a refusal may come from a signal handler, and says nothing of the call.
        """
        if isinstance(error, OutcomeUnknown | InternalError | ProtocolError):
            return
        if isinstance(error, DThreadingError | ShutDown | TypeError):
            self.outcome.has_happened = False

    def on_answer(self, answer: Answer) -> None:
        """Notes the success, raises Conflict or Full, or prepares for the next call."""
        self.outcome.has_happened = answer.value is True
        match answer.value:
            case True:
                self._note_success()
            case False if answer.session == NO_SESSION:  # Full, as for a `put` with a timeout
                raise Full("the transaction did not happen: the group was unreachable, or did not answer in time")
            case False:
                raise Full(f"the transaction did not happen: it got no room in {self._called.target} in time")
            case wire.WAIT_AT, index:
                self._passed.add(self._called.index)
                self._called = self._steps.participants[index]
            case wire.UNUSABLE, index:
                self._called = self._steps.participants[index]
            case wire.DIFFERS, differences:
                self._compare(differences)
            case _:
                self.outcome.has_happened = None
                raise ProtocolError("the group has sent an invalid answer to a transaction")

    def _compare(self, differences: tuple[tuple[int, bytes | None], ...]) -> None:
        for position, stored in differences:
            try:
                self._steps.compare(position, stored)
            except Conflict:
                mistakes.check_edits(self._steps, self._direct, conflicting=stored)
                raise

    def _note_success(self) -> None:
        if self._block is not None:
            self._block.note_finished()
        for participant in self._steps.participants:
            participant.target.known = True
            nested.release(participant.proxy, participant.written)
            if isinstance(participant.proxy, Indexed):  # the only step on a List is `append`
                participant.proxy.note_addition()
            if participant.written or isinstance(participant.proxy, Indexed):
                note_change(participant.target)
        mistakes.check_edits(self._steps, self._direct)
