# SPDX-License-Identifier: Apache-2.0
"""Calls whose caller does not wait for them at once: he begins many before he hears of the first, or another thread
goes on with what he has begun; or he is a coroutine, whose thread must not wait at all (`event_loops`).

What one thread begins comes to the group in that order, as long as its objects are attached: ask them something before.
What is launched comes in its order in any case, within one session.
"""

from __future__ import annotations

import _thread
import sys
from collections import deque
from itertools import islice, repeat
from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import DThreadingError, GroupUnreachable, OutcomeUnknown
from dthreading.session import Answer, CallPolicy, Deadline, OnLost, PendingCall, Question, Target
from dthreading.session.calls import turns
from dthreading.wire.messages import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading.config import Settings
    from dthreading.connection.service import Service

__all__ = ["CLOSED", "Pipelining"]

CLOSED: Final = "this client was closed"

TOGETHER_MAX: Final = 256
"""So many calls of `call_each` are under way at one time. Each takes a call slot, which the replicas remember."""

BYTES_MAX: Final = 1024 * 1024
"""And no more begin while they have so many bytes: a keepalive would wait behind them."""

BURST_S: Final = 0.0005
"""Calls that are launched so close behind each other are a burst, as when many tasks are woken at once."""

BURST_MAX: Final = 3
"""So many of a burst are written by their caller. The service thread writes the others, many in one piece; it does so
also when the loop is blocked in the next line."""

_OK: Final = int(Status.OK)


class Pipelining:
    """What a client has for them. (Its other half is `Client`, whose parts of a call these are made of.)"""

    settings: Settings
    closed: bool
    _clock: Callable[[], float]
    _service: Service
    _burst = 0
    _burst_until = 0.0

    if TYPE_CHECKING:

        def call(
            self,
            target: Target,
            operation: str,
            arguments: tuple[Any, ...],
            policy: CallPolicy,
            *,
            others: tuple[Target, ...] = (),
            within: int = 0,
        ) -> Answer: ...
        def _begin(self, call: PendingCall) -> None: ...
        def _sleep(self, call: PendingCall, most_s: float) -> None: ...
        def _wait(self, call: PendingCall, deadline: Deadline | None) -> bool: ...
        def _verdict(self, call: PendingCall, deadline: Deadline | None) -> bool: ...
        def _failure(self, call: PendingCall, deadline: Deadline | None) -> Exception | None: ...
        def _keep(self, call: PendingCall, kept: Callable[[Answer], object] | None) -> None: ...
        def _unreachable(self, what: str) -> GroupUnreachable: ...

    def begin(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        others: tuple[Target, ...] = (),
    ) -> PendingCall:
        """As `Client.call` begins. It is to be ended, or left."""
        if self.closed:
            raise GroupUnreachable(CLOSED)
        wake = _thread.allocate_lock()
        wake.acquire()
        call = PendingCall(target, operation, arguments, policy, others, tell=True, wake=wake)
        call.turn = next(turns)
        try:
            self._begin(call)
            return call  # here, or an interrupt that comes now would leave it to nobody
        except BaseException:
            self.leave(call)
            raise

    def is_parked(self, call: PendingCall) -> bool:
        """Waits for the group's first word of it: that it waits there, or else that it is over."""
        while call.parked_at is None and not call.settled:
            self._sleep(call, -1)
        return not call.settled

    def end(
        self, call: PendingCall, timeout: float | None = None, kept: Callable[[Answer], object] | None = None
    ) -> Answer:
        """Waits for it, as `Client.call` does.

        Args:
            call: what this thread or another has begun.
            timeout: how long it may wait, from now on.
            kept: called with the answer in any case, before an interrupt is raised, if its policy waits for it then.

        """
        deadline = None
        try:
            if timeout is not None:
                call.parked_at = now = self._clock()
                deadline = Deadline(timeout, self.settings.patience, now)
            if not self._wait(call, deadline):
                self._verdict(call, deadline)
            session = call.session
            if call.status == Status.OK and not call.lost and session is not None:
                answer = Answer(call.value, session.id)
                if kept is not None:
                    kept(answer)
                session.finish(call)
                return answer
            failure = self._failure(call, deadline)
        except BaseException:
            self._service.interrupted(call)
            if call.policy.interrupt_keeps:
                self._keep(call, kept)
            else:
                self._service.abandon(call)
            raise
        if failure is None or type(failure) is DThreadingError:  # it would be asked again in a new session
            failure = GroupUnreachable(f"{call.operation} of {call.target}: its session has ended")
        raise failure

    def leave(self, call: PendingCall) -> None:
        """What it took or takes is given back."""
        if not call.finished:
            self._service.interrupted(call)
            self._service.abandon(call)

    def call_each(self, target: Target, operation: str, each: Iterable[tuple[Any, ...]], policy: CallPolicy) -> None:
        """One call for each of these arguments, in order, begun before the former ones have ended. When one fails,
        those behind it may have happened all the same.
        """
        if self._service.ident == _thread.get_ident():
            for arguments in each:
                self.call(target, operation, arguments, policy)
            return
        begun = map(self.begin, repeat(target), repeat(operation), each, repeat(policy))
        calls: deque[PendingCall] = deque()
        size = 0
        try:
            while True:
                known = len(calls)
                if known < TOGETHER_MAX and size < BYTES_MAX:
                    calls.extend(islice(begun, 1))  # on record in the step that begins it
                if len(calls) > known:
                    size += len(calls[-1].frame)
                elif calls:
                    self.end(calls[0])
                    size -= len(calls.popleft().frame)
                else:
                    return
        except BaseException:
            for call in calls:
                self.leave(call)
            raise

    # --- for event loops

    def launch(self, question: Question, wake: Any, former: PendingCall | None = None) -> PendingCall:
        """Begins a call without waiting for anything. It is to be collected, or left.

        Args:
            question: what is asked.
            wake: what stands for a thread's lock: released by the service thread when the call is settled.
            former: the attempt whose session has ended.

        """
        call = self._begin_in_turn(question, wake, former)
        service = self._service
        if not service.threaded:
            self.leave(call)
            raise GroupUnreachable(f"{call.operation} of {call.target}: the interpreter is shutting down")
        link = service.dialer.link
        if link is not None:
            link.role.awaited = True
            if not link.role.ours:
                service.wake()
        return call

    def collect(self, call: PendingCall) -> Answer | None:
        """The answer to a call that is settled, or raises what it raised. None: it is to be asked again."""
        session = call.session
        if call.status == _OK and not call.lost and session is not None and call.call_slot is not None:
            answer = Answer(call.value, session.id)
            if not call.policy.uses_up or self._service.received(call):
                session.finish(call)
                return answer
        failures = [self._failure(call, None) or self._unreachable(f"{call.operation} of {call.target}")]
        if call.lost and type(failures[0]) is DThreadingError:
            return None
        raise failures.pop()  # in a variable, it and its callers' frames would keep each other alive

    def withdraw(self, call: PendingCall) -> None:
        """It is to wait no more, and is settled by the verdict."""
        self._service.withdraw(call)

    def may_wait(self) -> bool:
        """Whether anybody would read an answer that the calling thread waits for."""
        return not self._service.is_served_here() and not sys.is_finalizing()

    def call_in_turn(self, question: Question, seconds: float) -> Answer:
        """As `call`, behind all that was launched, and for so many seconds at most.

        Raises:
            GroupUnreachable: there was no answer by then, and it has not happened or is undone.
            OutcomeUnknown: there was none, and it may have happened.

        """
        if not self.may_wait():
            return self.call(*question[:4], others=question.others, within=question.within)
        until = self._clock() + seconds
        while True:
            wake = _thread.allocate_lock()
            wake.acquire()
            call = self._begin_in_turn(question, wake)
            try:
                while not call.settled and (left := until - self._clock()) > 0:
                    self._sleep(call, left)
                if not call.settled:
                    break
                if (answer := self.collect(call)) is not None:
                    return answer
            except BaseException:
                self.leave(call)
                raise
        self.leave(call)
        what = f"{call.operation} of {call.target}"
        why = f"the group has not answered within {seconds:g} s, and an event loop is not held up for longer"
        if call.sent and call.policy.on_lost.during is not OnLost.RETRY:
            raise OutcomeUnknown(f"{what} may have happened, once, or not at all: {why}")
        trouble = self._service.dialer.trouble
        raise GroupUnreachable(f"{what}: {why}" + (f": {trouble}" if trouble is not None else ""))

    def _begin_in_turn(self, question: Question, wake: Any, former: PendingCall | None = None) -> PendingCall:
        if self.closed:
            raise GroupUnreachable(CLOSED)
        call = PendingCall(*question[:5], wake=wake)
        call.within = question.within
        call.turn = next(turns)
        now = self._clock()
        if not call.policy.parks:
            call.due = now + self.settings.lease if former is None else former.due
        service = self._service
        session = service.session
        self._burst = self._burst + 1 if now < self._burst_until else 1
        self._burst_until = now + BURST_S
        try:
            # It must not overtake what the service thread has still to say: the undo of a get, a first `set`.
            if service.is_behind() or session is None or not session.is_flowing or not session.begin(call):
                service.submit(call)
            elif (link := service.dialer.link) is not None and (
                min(self._burst, session.lent()) > BURST_MAX
                or not link.flush()
                or link.broken is not None
                or link.unsent
            ):
                service.wake()
            return call
        except BaseException:
            self.leave(call)
            raise
