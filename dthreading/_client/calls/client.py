# SPDX-License-Identifier: Apache-2.0
"""`Client`: the life cycle of a call (see `life_cycle`) over a connection. The thread and the socket are in `service`,
`dialer` and `link`.

A calling thread encodes its call, writes it to the socket itself, and sleeps until the answer comes. A coroutine, which
must not block its thread, uses `start_call` (see `event_loops`). Started calls reach the group in order, within one
session.
"""

from __future__ import annotations

import _thread
import os
import socket
import sys
from collections import deque
from itertools import islice, repeat
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls.life_cycle import CLOSED, BaseClient, new_wake
from dthreading._client.connection import long_waits, reader
from dthreading._client.connection.link import NO_HURRY, NO_SIGNAL, STUCK_S, Link
from dthreading._client.connection.service import Service
from dthreading._client.process import pending_writes
from dthreading._client.process.public_calls import describe_call
from dthreading._client.session.calls import (
    GIVE_BACK,
    Answer,
    CallPolicy,
    PendingCall,
    Request,
    Target,
    sequence_numbers,
)
from dthreading._client.session.core import ClientSession
from dthreading._client.session.endings import OnLost
from dthreading._client.session.lease import State
from dthreading._client.session.retry_policy import Deadline, NextStep, lost_error, when_late
from dthreading._system.modules.module_names import readable
from dthreading._system.os_calls import NEVER, boottime, check_stack_room, monotonic, sleep
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import GroupUnreachable, OutcomeUnknown

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading._client.settings.config import Settings

__all__ = ["TIMEOUT_MAX", "Client"]

TIMEOUT_MAX: Final = _thread.TIMEOUT_MAX
EXIT_S: Final = 1.0
"""How long an exiting process waits for its last messages to be sent."""

GROUP_START_S: Final = 10.0
"""How long the embedded group may take to start, however short the lease is. It is the default lease."""

START_AGAIN_S: Final = 0.2
"""How often a waiting call tries again to start the service thread, if that has failed."""

GIVE_WAY_S: Final = 0.00001
"""The shortest sleep. A thread that releases the GIL without sleeping has it back before another is awake."""

TOGETHER_MAX: Final = 256
"""The most calls of `call_each` in flight. Each takes a call slot, which the replicas remember."""

BYTES_MAX: Final = 1024 * 1024
"""The most bytes of those calls in flight: a keepalive would wait behind them."""

AHEAD_MAX: Final = 256
"""With this many calls in flight, `send_one_way` declines. Each takes a call slot, which the replicas remember, so a
program that reports ten thousand tasks in one loop has to slow down.
"""

RECONNECT_S: Final = 0.01
"""How often a caller checks on a call that waits for the service thread to connect."""

BURST_S: Final = 0.0005
"""Calls started within this time of each other are a burst, as when many tasks are woken at once."""

BURST_MAX: Final = 3
"""So many calls of a burst are written by their caller. The service thread writes the rest in batches, even if the
event loop blocks right afterwards: see benchmarks/latency/asyncio_tasks.py.
"""

_finalizing = sys.is_finalizing
_get_ident = _thread.get_ident


class Client(BaseClient):
    """One process's connection to one group. `runtime.client()` gives it; nothing is opened before the first call."""

    _service: Service

    def __init__(self, settings: Settings, *, threaded: bool = True) -> None:
        self.settings = settings
        self.closed = False
        """Whether `close` was called."""
        self._clock = _clock_for(settings)
        self._service = Service(settings, _label(), self._clock, threaded=threaded)
        self._inner: Client | None = None
        """For calls made inside an iteration of the service thread: see `_inner_client`."""
        self._burst = 0
        self._burst_until = 0.0

    def holds_are_valid(self, session: int) -> bool:
        """Whether that session is still valid. False is final."""
        present = self._service.session
        if present is not None and present.id == session:
            return self._service.holds(present)
        return self._inner is not None and self._inner.holds_are_valid(session)

    def why_ended(self, session: int) -> str:
        """Why that session has ended; "" if that is no longer known."""
        present = self._service.session
        if present is None or present.id != session:
            return ""
        return present.why_over or "its lease ran out"

    def was_forced(self, fence: int) -> bool | None:
        """Whether an operator has released a hold since that grant. None: the notice may have been missed."""
        session = self._service.session
        return None if session is None else session.was_forced(fence)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Detaches a target that is no longer used, unless the weak reference `pin` survives the garbage collection.
        Safe in `__del__` and finalizers: it only enqueues.
        """
        self._service.detach(target, pin)
        if self._inner is not None:
            self._inner.detach(target, pin)

    @property
    def state(self) -> State:
        """The state of the session."""
        session = self._service.session
        if session is None:
            return State.NEW
        now = self._clock()
        if session.in_doubt(now):
            return State.JEOPARDY
        if session.id and not session.over and not session.holds(now):
            return State.LOST
        return session.state

    @property
    def session(self) -> int:
        """The id of the session; 0 before there is one."""
        session = self._service.session
        return 0 if session is None else session.id

    @property
    def cluster(self) -> str:
        """The id of the group; connects to find out.

        Raises:
            GroupUnreachable: no replica answered for one lease.

        """
        service = self._service
        if not service.dialer.cluster:
            opened = new_wake()
            service.when_open(opened)
            if not opened.acquire(True, self.answer_s()):
                raise self._unreachable("connect")
        return service.dialer.cluster

    def close(self) -> None:
        """Ends the session, which releases all that it held, and stops. Waiting calls raise GroupUnreachable."""
        self.closed = True
        try:
            self._service.confirm()
        finally:
            self._service.stop()
        if self._inner is not None:
            self._inner.close()

    # --- for locks that stay in this process (`keep_protocol`)

    def session_for_keeping(self) -> ClientSession | None:
        """The session in which a lock may be kept. None: keeping is disabled, or no thread could give a lock back."""
        service = self._service
        return service.session if self.settings.keep_locks and service.threaded and not self.closed else None

    def add_periodic_task(self, periodic_task: Callable[[float], float | None]) -> None:
        """See `Service.periodic_tasks`."""
        self._service.add_periodic_task(periodic_task)

    def sleep_on(self, wake: _thread.LockType, seconds: float) -> None:
        """Waits until another thread releases `wake`, for `seconds` at most."""
        wake.acquire(True, seconds)

    def yield_to_threads(self) -> None:
        """Lets other threads run."""
        sleep(GIVE_WAY_S)

    # --- calls made in the service thread, by a finalizer or by a log handler. No other thread would read the answer.

    def _call_from_service(self, request: Request) -> Answer | Client:
        if request.policy.silent and not request.others:
            call = PendingCall(request.target, request.operation, request.arguments, request.policy)
            call.unwaited = True
            self._submit(call, None)
            return Answer(None, self.session)
        stand_in = self._inner_client()
        if stand_in is not self:
            for close in list(self._service.closers):
                close()  # nobody would answer a recall while this thread waits
        return stand_in

    def _inner_client(self) -> Client:
        """The client for such calls that need an answer: an inner one with its own session and connection, which this
        thread serves while it waits.
        """
        client = self
        while client._service.turning or client._service.starting:
            if client._inner is None:
                client._inner = Client(self.settings, threaded=False)
                client._service.inner = client._inner._service  # noqa: SLF001 - of this class
            client = client._inner
        return client

    # --- submitting and waiting

    def _submit(self, call: PendingCall, flags: int | None = NO_SIGNAL, *, may_block: bool = True) -> None:
        """Begins `call` and writes it in this thread, or hands it to the service thread if the session is not ready.

        Args:
            call: the call.
            flags: for the write. None leaves that to the service thread.
            may_block: whether to wait for another thread that is writing, and find out if it is stuck.

        """
        service = self._service
        if may_block and _finalizing():
            service.take_over()
        session = service.session
        if session is None or not session.begin(call):
            service.submit(call)
            return
        link = service.dialer.link
        if link is None:
            return
        if flags is None or not link.flush(flags):
            if flags is None or not may_block:
                service.wake()
            elif link.broken is None:
                written = link.written
                reader.release_outer_role(link, service.wake)
                if not call.wake.acquire(True, STUCK_S + link.slack_s):
                    link.check_stuck(written)
        if link.broken is not None or link.unsent:
            service.wake()

    def _wait(self, call: PendingCall, deadline: Deadline | None) -> bool:
        while not call.completed:
            if deadline is None:
                self._sleep(call, -1)
            elif (left := deadline.left(call, self._clock(), self._service.stalls.connect_s)) > 0:
                self._sleep(call, min(left, TIMEOUT_MAX))
            elif call.policy.parks or not self._outlasts_stall(call, deadline):
                return self._outcome(call, deadline)
        return True

    def _outlasts_stall(self, call: PendingCall, deadline: Deadline) -> bool:
        """Waits until the service thread has measured its stall. False: the call is late all the same.

        After one lease the thread counts as stuck. That lease is counted in the caller's own sleeps, since a stall may
        span many C calls of another thread, during which neither can run.
        """
        stalls = self._service.stalls
        for _ in range(int(self.settings.lease / RECONNECT_S)):
            if call.completed:
                return True
            if not stalls.is_overdue(self._clock()):
                return stalls.connect_s > 0 and deadline.left(call, self._clock(), stalls.connect_s) > 0
            self._sleep(call, RECONNECT_S)
        return call.completed

    def _outcome(self, call: PendingCall, deadline: Deadline) -> bool:
        """The end of `_wait` for a call that has timed out."""
        session = call.session
        match when_late(call, over=session is not None and not self._service.holds(session)):
            case NextStep.LOST:
                raise lost_error(call, describe_call(call))
            case NextStep.UNREACHABLE:
                raise self._unreachable(describe_call(call))
            case NextStep.STAY:
                return self._wait(call, None)
            case NextStep.LEAVE:
                pass
            case _:
                self._service.withdraw(call)
                if self._sleep_until(call, deadline.last if call.policy.patience else NEVER):
                    return True
        self._service.abandon(call)
        return False

    def _sleep_until(self, call: PendingCall, until: float) -> bool:
        """Returns whether `call` was completed by then."""
        while not call.completed and (left := until - self._clock()) > 0:
            self._sleep(call, min(left, TIMEOUT_MAX))
        return call.completed

    def _sleep(self, call: PendingCall, most_s: float) -> None:
        """Waits for news of `call`, for `most_s` seconds at most (-1: no limit)."""
        service = self._service
        link = service.dialer.link
        if service.ident == _get_ident() or not service.threaded:
            service.serve(call, most_s)
        elif link is None or link.role.ours or not reader.read_own(link, call, self._clock, service.wake, most_s):
            if call.policy.hands_out:
                check_stack_room()
            if not service.started:
                service.start()
                most_s = min(most_s, START_AGAIN_S) if most_s >= 0 else START_AGAIN_S
            long_waits.sleep(call, most_s, self.settings)

    def answer_s(self) -> float:
        """One lease, or longer while the embedded group may still be starting."""
        if self._service.dialer.cluster or not self.settings.embedded:
            return self.settings.lease
        return max(self.settings.lease, GROUP_START_S)

    def _deadline(self, policy: CallPolicy, timeout: float | None) -> Deadline:
        if policy.parks:
            assert timeout is not None
            return Deadline(timeout, self.settings.patience, self._clock())
        return Deadline(self.answer_s(), 0.0, self._clock())

    def _unreachable(self, what: str) -> GroupUnreachable:
        error = self._service.dialer.last_error
        if error is not None and not isinstance(error, GroupUnreachable):
            what = f"{what} ({type(error).__name__})"
        reason = f": {error}" if error is not None else ""
        return GroupUnreachable(f"{what}: no replica answered for one lease ({self.settings.lease:g} s){reason}")

    # --- calls that are not waited for at once

    def send_one_way(
        self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy, within: int
    ) -> bool:
        """Sends a call that returns no value, without waiting. It reaches the group before this thread's next call,
        even if the process exits at once; an error is only logged. False: nothing was sent, so use `call`.
        """
        if pending_writes.sources:
            pending_writes.write()
        service = self._service
        session, link = service.session, service.dialer.link
        if self.closed or session is None or link is None or session.lent() >= AHEAD_MAX:
            return False
        if within != session.id or target not in session.handles or not session.ready or not self.may_wait():
            return False
        call = PendingCall(target, operation, arguments, policy, within=within)
        call.unwaited = True
        try:
            self._submit(call, NO_SIGNAL if session.expects_answers() else _tell_flags(link), may_block=False)
            link.flush_last()
            # Not with the kernel yet: it would end with the process, or be overtaken on the next connection.
            while not call.completed and (call.noted or link.broken is not None or link.unsent):
                self.sleep_on(new_wake(), RECONNECT_S)
        except BaseException:
            self._cancel(call, None, waits=False)
            raise
        return True

    def is_parked(self, call: PendingCall) -> bool:
        """Waits for the first reply to `call`. True: it is parked; False: it is completed."""
        while call.parked_at is None and not call.completed:
            self._sleep(call, -1)
        return not call.completed

    def call_each(self, target: Target, operation: str, each: Iterable[tuple[Any, ...]], policy: CallPolicy) -> None:
        """Makes one call for each tuple of arguments, in order and pipelined. If one fails, later ones may still have
        taken effect.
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
                    calls.extend(islice(begun, 1))  # one step for Ctrl-C: see test_client_pipelining.py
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

    def start_call(
        self, request: Request, wake: Any, former: PendingCall | None = None, *, is_awaited: bool = True
    ) -> PendingCall:
        """Begins a call behind all started ones, without ever blocking. It must be passed to `collect` or `leave`.

        Args:
            request: the request.
            wake: stands in for a thread's lock. The service thread releases it when the call is completed.
            former: the previous attempt, whose session has ended.
            is_awaited: False if the calling thread will wait for it, and may read the answer itself.

        """
        if self.closed:
            raise GroupUnreachable(CLOSED)
        target, operation, arguments, policy, others, within = request
        call = PendingCall(target, operation, arguments, policy, others, False, wake, within)
        call.sequence = next(sequence_numbers)
        now = self._clock()
        if not policy.parks:
            call.due = now + self.answer_s() if former is None else former.due
        service = self._service
        session = service.session
        self._burst = self._burst + 1 if now < self._burst_until else 1
        self._burst_until = now + BURST_S
        try:
            if service.is_behind() or session is None or not session.is_flowing:
                service.submit(call)  # or it could overtake the undo of a get, or a first `set`
            elif self._burst > BURST_MAX and session.lent() >= BURST_MAX and policy is not GIVE_BACK:
                self._submit(call, None)  # but not task_done, which has to survive `os._exit`
            else:
                self._submit(call, may_block=False)
            if is_awaited:
                if not service.threaded:
                    raise GroupUnreachable(f"{describe_call(call)}: the interpreter is shutting down")  # noqa: TRY301 - to undo it
                if (link := service.dialer.link) is not None:
                    link.role.awaited = True
                    if not link.role.ours:
                        service.wake()
            return call
        except BaseException:
            self.leave(call)
            raise

    def may_wait(self) -> bool:
        """Whether the calling thread may block: another thread would read its answer."""
        return not self._service.is_served_here() and not sys.is_finalizing()

    def call_ordered(self, request: Request, seconds: float) -> Answer:
        """As `call`, but ordered behind all started calls, and for `seconds` at most.

        Raises:
            GroupUnreachable: no answer came in time, and the call has no effect or is undone.
            OutcomeUnknown: no answer came in time, and it may have taken effect.

        """
        if not self.may_wait():
            target, operation, arguments, policy, others, within = request
            return self.call(target, operation, arguments, policy, others=others, within=within)
        until = self._clock() + seconds
        while True:
            call = self.start_call(request, new_wake(), is_awaited=False)
            try:
                if not self._sleep_until(call, until):
                    break
                if (answer := self.collect(call)) is not None:
                    return answer
            except BaseException:
                self.leave(call)
                raise
        self.leave(call)
        why = f"the group has not answered within {seconds:g} s, and an event loop is not held up for longer"
        if call.sent and call.policy.on_lost.during is not OnLost.RETRY:
            raise OutcomeUnknown(f"{describe_call(call)} may have happened, once, or not at all: {why}")
        error = self._service.dialer.last_error
        raise GroupUnreachable(f"{describe_call(call)}: {why}" + (f": {error}" if error is not None else ""))

    # --- fork and exit ---

    def say_goodbye(self) -> None:
        """Makes the session end with the process, instead of one lease later."""
        self._service.confirm()
        self._service.say_goodbye(EXIT_S)

    def after_fork(self) -> None:
        """In a forked child: the connection and all pending calls belong to the parent."""
        self.closed = True
        self._service.after_fork(OutcomeUnknown("asked before a fork, which leaves the answer to the parent"))
        if self._inner is not None:
            self._inner.after_fork()


def _tell_flags(link: Link) -> int:
    """The thread's next call nearly always follows at once, so the kernel holds this one back and both share a sync of
    the log. If none follows, the service thread sends it when it takes the read role back; so not while it has that.
    See test_client_one_way.py.
    """
    return NO_SIGNAL if link.role.ours else NO_HURRY


def _clock_for(settings: Settings) -> Callable[[], float]:
    """The clock for leases. With a group on other machines it must run during suspend, as the leader's does. On one
    host it is the clock that stops for both.
    """
    local = IS_LINUX and all(server.startswith("unix:") for server in settings.servers)
    return monotonic if local else boottime


def _label() -> str:
    script = os.path.basename(sys.argv[0]) if getattr(sys, "argv", None) else ""  # noqa: PTH119 - as it was typed
    return readable(f"{script or 'python'} {socket.gethostname()}:{os.getpid()}"[:200])
