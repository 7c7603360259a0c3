# SPDX-License-Identifier: Apache-2.0
"""`Client`: makes a call, waits for its answer, and gives it up at a timeout or Ctrl-C. The thread and the socket are
in `service`, `dialer` and `link`.

A calling thread encodes its call, writes it to the socket itself, and sleeps until the answer comes. No step on this
path takes a lock that another call of the same thread might hold (signal handlers, `__del__`), or creates a `Thread`
object. Any exception that ends a wait undoes the call, KeyboardInterrupt above all.

A thread may also `begin` many calls before it waits for the first. A coroutine, which must not block its thread, uses
`launch` (see `event_loops`). Calls that one thread begins reach the group in order once their objects are attached.
Launched calls always do, within one session.
"""

from __future__ import annotations

import _thread
import functools
import os
import socket
import sys
from collections import deque
from itertools import islice, repeat
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.connection import long_waits, reader
from dthreading._client.connection.link import NO_HURRY, NO_SIGNAL, STUCK_S, Link
from dthreading._client.connection.service import Service
from dthreading._client.session.calls import Answer, CallPolicy, PendingCall, Request, Target, turns
from dthreading._client.session.core import ClientSession
from dthreading._client.session.endings import OnLost
from dthreading._client.session.lease import State
from dthreading._client.session.retry_policy import Deadline, NextStep, lost_error, when_late, when_lost
from dthreading._system.modules.module_names import readable
from dthreading._system.os_calls import NEVER, boottime, check_stack_room, monotonic, sleep
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import DThreadingError, GroupUnreachable, ObjectGone, OutcomeUnknown, from_wire
from dthreading.wire.messages import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading._client.settings.config import Settings

__all__ = ["TIMEOUT_MAX", "Client"]

TIMEOUT_MAX: Final = _thread.TIMEOUT_MAX
EXIT_S: Final = 1.0
"""How long an exiting process waits for its last messages to be sent."""

START_AGAIN_S: Final = 0.2
"""How often a waiting call tries again to start the service thread, if that has failed."""

GIVE_WAY_S: Final = 0.00001
"""The shortest sleep. A thread that releases the GIL without sleeping has it back before another is awake."""

CLOSED: Final = "this client was closed"

TOGETHER_MAX: Final = 256
"""The most calls of `call_each` in flight. Each takes a call slot, which the replicas remember."""

BYTES_MAX: Final = 1024 * 1024
"""The most bytes of those calls in flight: a keepalive would wait behind them."""

AHEAD_MAX: Final = 256
"""With this many calls in flight, `tell` declines. Each takes a call slot, which the replicas remember, so a program
that reports ten thousand tasks in one loop has to slow down.
"""

RECONNECT_S: Final = 0.01
"""How often `tell` checks on a call that found the connection gone."""

BURST_S: Final = 0.0005
"""Calls launched within this time of each other are a burst, as when many tasks are woken at once."""

BURST_MAX: Final = 3
"""So many calls of a burst are written by their caller. The service thread writes the rest in batches, even if the
event loop blocks right afterwards.
"""

_finalizing = sys.is_finalizing
_get_ident = _thread.get_ident
_allocate_lock = _thread.allocate_lock


class Client:
    """One process's connection to one group. `runtime.client()` gives it; nothing is opened before the first call."""

    def __init__(self, settings: Settings, *, threaded: bool = True) -> None:
        self.settings = settings
        self.closed = False
        """Whether `close` was called."""
        self._clock = _clock_for(settings)
        self._service = Service(settings, _label(), self._clock, threaded=threaded)
        self._inner: Client | None = None
        """For calls made inside a turn of the service thread: see `_inner_client`."""
        self._burst = 0
        self._burst_until = 0.0

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        *,
        others: tuple[Target, ...] = (),
        kept: Callable[[Answer], object] | None = None,
        within: int = 0,
        begun: Callable[[], object] | None = None,
    ) -> Answer:
        """Performs one operation, once. Returns its answer, or raises its error.

        Args:
            target: attached on first use in each session.
            operation: its name on the wire.
            arguments: plain values. A `Target` among them is sent as its handle, and must be listed in `others` too.
            policy: one of the constants of `dthreading._client.session.calls`.
            timeout: how long it may wait in the replicated state; None is for ever.
            others: targets among the arguments.
            kept: called with the final answer if the wait was interrupted and `policy.interrupt_keeps` is set. The
                interrupt is raised after that.
            within: the session that granted what this call depends on, if any. The call is made in no other.
            begun: called once the call is queued, so that later calls come behind it.

        Returns:
            The replica's answer. After a timeout, the object's final answer to the withdrawn call (False, or an error);
            or Answer(False, 0) if none came and `policy.patience` allows that.

        """
        service = self._service
        if (service.ident == _get_ident() or service.starting) and service.is_served_here():
            if policy.silent and not others:
                return self._send_unwaited(target, operation, arguments, policy)
            stand_in = self._inner_client()
            if stand_in is not self:
                for close in list(service.closers):
                    close()  # nobody would answer a recall while this thread waits
                return stand_in.call(
                    target, operation, arguments, policy, timeout, others=others, kept=kept, within=within, begun=begun
                )
        deadline = None if timeout is None and policy.parks else self._deadline(policy, timeout)
        while True:
            if self.closed:
                raise GroupUnreachable(CLOSED)
            if _finalizing():
                service.take_over()
            wake = _allocate_lock()
            wake.acquire()
            call = PendingCall(target, operation, arguments, policy, others, timeout is not None, wake, within)
            try:
                self._begin(call)
                if begun is not None:
                    begun()
                if not self._wait(call, deadline) and not self._outcome(call, deadline):
                    return _TIMED_OUT
                session = call.session
                if call.status == _OK and not call.lost and session is not None and call.call_slot is not None:
                    answer = _answer((call.value, session.id))
                    if not policy.uses_up or service.received(call):
                        session.finish(call)
                        return answer
                failures: list[Any] = [self._failure(call, deadline)]
                if failures[0] is None:
                    return _TIMED_OUT
            except BaseException:
                self._service.interrupted(call)
                if policy.interrupt_keeps:
                    self._keep(call, kept)
                else:
                    self._service.abandon(call)
                raise
            if failures[0] is not _AGAIN:
                raise failures.pop()  # a variable would form a reference cycle with the traceback

    def holds_are_valid(self, session: int) -> bool:
        """Whether that session is still valid. False is final."""
        present = self._service.session
        if present is not None and present.id == session:
            return self._service.holds(present)
        return self._inner is not None and self._inner.holds_are_valid(session)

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
            opened = _thread.allocate_lock()
            opened.acquire()
            service.when_open(opened)
            if not opened.acquire(True, self.settings.lease):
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

    def _send_unwaited(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy) -> Answer:
        """Sends a call that returns no value, without waiting."""
        call = PendingCall(target, operation, arguments, policy)
        call.unwaited = True
        session = self._service.session
        if session is None or not session.begin(call):
            self._service.submit(call)
        self._service.wake()
        return Answer(None, self.session)

    def _inner_client(self) -> Client:
        """The client for all other such calls: an inner one with its own session and connection, which this thread
        serves while it waits.
        """
        client = self
        while client._service.turning or client._service.starting:
            if client._inner is None:
                client._inner = Client(self.settings, threaded=False)
                client._service.inner_turn = client._inner.take_turn
            client = client._inner
        return client

    def take_turn(self) -> None:
        """Takes one turn for an inner client, to keep its session alive."""
        if not self._service.turning:
            self._service.turn(0.0)
        if self._inner is not None:
            self._inner.take_turn()

    def _sleep(self, call: PendingCall, most_s: float) -> None:
        """Waits for news of `call`, for `most_s` seconds at most (-1: no limit)."""
        service = self._service
        link = service.dialer.link
        if service.ident == _get_ident() or not service.threaded:
            service.serve(call, most_s)
        elif link is None or not reader.read_own(link, call, self._clock, service.wake, most_s):
            if call.policy.hands_out:
                check_stack_room()
            if not service.started:
                service.start()
                most_s = min(most_s, START_AGAIN_S) if most_s >= 0 else START_AGAIN_S
            long_waits.sleep(call, most_s, self.settings)

    # --- the steps of a call ---

    def _begin(self, call: PendingCall) -> None:
        service = self._service
        session = service.session
        if session is None or not session.begin(call):
            service.submit(call)
            return
        link = service.dialer.link
        if link is None:
            return
        written = link.written
        if not link.flush() and link.broken is None:
            reader.release_outer_role(link, service.wake)
            if not call.wake.acquire(True, STUCK_S + link.slack_s):
                link.check_stuck(written)
        if link.broken is not None or link.unsent:
            service.wake()

    def _failure(self, call: PendingCall, deadline: Deadline | None) -> Exception | None:
        """The outcome of a call that did not succeed: an exception to raise, _AGAIN to retry, or None for a timeout."""
        if call.lost:
            return self._lost(call, deadline)
        if call.error is not None:
            return call.error
        if call.status == _ERROR:
            failure = from_wire(*call.value)
            if call.session is not None and call.call_slot is not None:
                call.session.finish(call)
            if type(failure) is ObjectGone and call.target.name not in str(failure):
                return ObjectGone(f"{call.target}: {failure}")  # a deleted object has no name any more, but ours has
            return failure
        return None

    def _wait(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """Waits until `call` is settled. False: the deadline has passed."""
        if deadline is None:
            while not call.settled:
                self._sleep(call, -1)
            return True
        while not call.settled:
            left = deadline.left(call, self._clock(), self._service.stalls.connect_s)
            if left <= 0:
                return False
            self._sleep(call, min(left, TIMEOUT_MAX))
        return True

    def _outcome(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """Gets the final answer of a call that has timed out. False: none came, and its policy allows that."""
        assert deadline is not None
        session = call.session
        match when_late(call, over=session is not None and not self._service.holds(session)):
            case NextStep.LOST:
                raise lost_error(call)
            case NextStep.UNREACHABLE:
                raise self._unreachable(str(call))
            case NextStep.STAY:
                return self._wait(call, None)
            case NextStep.LEAVE:
                self._service.abandon(call)
                return False
        self._service.withdraw(call)
        until = deadline.last if call.policy.patience else NEVER
        while not call.settled:
            left = until - self._clock()
            if left <= 0:
                self._service.abandon(call)
                return False
            self._sleep(call, min(left, TIMEOUT_MAX))
        return True

    def _lost(self, call: PendingCall, deadline: Deadline | None) -> Exception | None:
        """As `_failure`, for a call whose session has ended."""
        assert call.session is not None or not call.sent
        next_step = when_lost(call, late=deadline is not None and deadline.left(call, self._clock()) <= 0)
        if next_step is NextStep.LOST:
            return lost_error(call)
        if self.closed:
            return GroupUnreachable(CLOSED)
        if next_step is NextStep.AGAIN:
            return _AGAIN
        if next_step is NextStep.UNREACHABLE:
            return self._unreachable(str(call))
        return from_wire(call.policy.expired, "") if call.policy.expired else None

    def _keep(self, call: PendingCall, kept: Callable[[Answer], object] | None) -> None:
        """Withdraws an interrupted call and waits until its lock is held again. Further interrupts are dropped."""
        while not call.settled:
            try:
                self._service.withdraw(call)
                self._wait(call, None)
            except BaseException:  # noqa: BLE001, S112 - the caller raises the first one
                continue
        if call.lost or call.error is not None or call.status == _ERROR or call.finished or not call.sent:
            return
        assert call.session is not None
        answer = Answer(call.value, call.session.id)
        call.session.finish(call)
        if kept is not None and not call.expired:
            kept(answer)

    def _deadline(self, policy: CallPolicy, timeout: float | None) -> Deadline:
        if policy.parks:
            assert timeout is not None
            return Deadline(timeout, self.settings.patience, self._clock())
        return Deadline(self.settings.lease, 0.0, self._clock())

    def _unreachable(self, what: str) -> GroupUnreachable:
        error = self._service.dialer.trouble
        if error is not None and not isinstance(error, GroupUnreachable):
            what = f"{what} ({type(error).__name__})"
        reason = f": {error}" if error is not None else ""
        return GroupUnreachable(f"{what}: no replica answered for one lease ({self.settings.lease:g} s){reason}")

    # --- calls that are not waited for at once

    def tell(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy, within: int) -> bool:
        """Sends a call that returns no value, without waiting. It reaches the group before this thread's next call; an
        error is only logged. False: nothing was sent, and the caller has to use `call`.
        """
        service = self._service
        session = service.session
        if self.closed or session is None or not session.ready or session.lent() >= AHEAD_MAX:
            return False
        if service.ident == _get_ident() or _finalizing():
            return False
        call = PendingCall(target, operation, arguments, policy, within=within)
        call.unwaited = True
        try:
            if not session.begin(call):
                return False
            link = service.dialer.link
            if link is None or not link.flush(_tell_flags(link)) or link.broken is not None or link.unsent:
                service.wake()
            while call.noted and not call.settled:
                sleep(RECONNECT_S)  # or this thread's next call could overtake it on the next connection
        except BaseException:
            service.interrupted(call)
            service.abandon(call)
            raise
        return True

    def begin(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        others: tuple[Target, ...] = (),
    ) -> PendingCall:
        """Begins a call as `call` does, without waiting. It must be passed to `end` or `leave`."""
        if self.closed:
            raise GroupUnreachable(CLOSED)
        wake = _thread.allocate_lock()
        wake.acquire()
        call = PendingCall(target, operation, arguments, policy, others, tell=True, wake=wake)
        call.turn = next(turns)
        try:
            self._begin(call)
            return call  # inside the try, or an interrupt here would leak the call
        except BaseException:
            self.leave(call)
            raise

    def is_parked(self, call: PendingCall) -> bool:
        """Waits for the first reply to `call`. True: it is parked; False: it is settled."""
        while call.parked_at is None and not call.settled:
            self._sleep(call, -1)
        return not call.settled

    def end(
        self, call: PendingCall, timeout: float | None = None, kept: Callable[[Answer], object] | None = None
    ) -> Answer:
        """Waits for the answer to a call, as `call` does.

        Args:
            call: from `begin`, in this thread or another.
            timeout: how long it may wait, from now on.
            kept: called with the answer: on success, and before an interrupt is raised if `policy.interrupt_keeps`.

        """
        deadline = None
        try:
            if timeout is not None:
                call.parked_at = now = self._clock()
                deadline = Deadline(timeout, self.settings.patience, now)
            if not self._wait(call, deadline) and not self._outcome(call, deadline):
                return _TIMED_OUT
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
        if failure is None:
            return _TIMED_OUT
        if type(failure) is DThreadingError:  # `call` would retry it in a new session
            failure = GroupUnreachable(f"{call}: its session has ended")
        raise failure

    def leave(self, call: PendingCall) -> None:
        """Abandons a call: whatever it was or will be granted is given back."""
        if not call.finished:
            self._service.interrupted(call)
            self._service.abandon(call)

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
                    calls.extend(islice(begun, 1))  # begins and records it in one step, for Ctrl-C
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

    def launch(self, request: Request, wake: Any, former: PendingCall | None = None) -> PendingCall:
        """Begins a call without ever blocking. It must be passed to `collect` or `leave`.

        Args:
            request: the request.
            wake: stands in for a thread's lock. The service thread releases it when the call is settled.
            former: the previous attempt, whose session has ended.

        """
        call = self._begin_in_turn(request, wake, former)
        service = self._service
        if not service.threaded:
            self.leave(call)
            raise GroupUnreachable(f"{call}: the interpreter is shutting down")
        link = service.dialer.link
        if link is not None:
            link.role.awaited = True
            if not link.role.ours:
                service.wake()
        return call

    def collect(self, call: PendingCall) -> Answer | None:
        """Returns the answer to a settled call, or raises its error. None: it has had no effect, because it was
        withdrawn in time, or because its session has ended and it has to be launched again.
        """
        session = call.session
        if call.expired and call.sent and session is not None:
            session.finish(call)
            return None
        if call.status == _OK and not call.lost and session is not None and call.call_slot is not None:
            answer = _answer((call.value, session.id))
            if not call.policy.uses_up or self._service.received(call):
                session.finish(call)
                return answer
        failures = [self._failure(call, None) or self._unreachable(str(call))]
        if failures[0] is _AGAIN:
            return None
        raise failures.pop()  # a variable would form a reference cycle with the traceback

    def withdraw(self, call: PendingCall) -> None:
        """Ends the call's wait. It is settled by the final answer."""
        self._service.withdraw(call)

    def may_wait(self) -> bool:
        """Whether the calling thread may block: another thread would read its answer."""
        return not self._service.is_served_here() and not sys.is_finalizing()

    def call_in_turn(self, request: Request, seconds: float) -> Answer:
        """As `call`, but ordered behind all launched calls, and for `seconds` at most.

        Raises:
            GroupUnreachable: no answer came in time, and the call has no effect or is undone.
            OutcomeUnknown: no answer came in time, and it may have taken effect.

        """
        if not self.may_wait():
            return self.call(*request[:4], others=request.others, within=request.within)
        until = self._clock() + seconds
        while True:
            wake = _thread.allocate_lock()
            wake.acquire()
            call = self._begin_in_turn(request, wake)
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
        why = f"the group has not answered within {seconds:g} s, and an event loop is not held up for longer"
        if call.sent and call.policy.on_lost.during is not OnLost.RETRY:
            raise OutcomeUnknown(f"{call} may have happened, once, or not at all: {why}")
        error = self._service.dialer.trouble
        raise GroupUnreachable(f"{call}: {why}" + (f": {error}" if error is not None else ""))

    def _begin_in_turn(self, request: Request, wake: Any, former: PendingCall | None = None) -> PendingCall:
        if self.closed:
            raise GroupUnreachable(CLOSED)
        call = PendingCall(*request[:5], wake=wake, within=request.within)
        call.turn = next(turns)
        now = self._clock()
        if not call.policy.parks:
            call.due = now + self.settings.lease if former is None else former.due
        service = self._service
        session = service.session
        self._burst = self._burst + 1 if now < self._burst_until else 1
        self._burst_until = now + BURST_S
        try:
            # It must not overtake the service thread's backlog, such as the undo of a get, or a first `set`.
            if service.is_behind() or session is None or not session.is_flowing or not session.begin(call):
                service.submit(call)
            elif (link := service.dialer.link) is not None and (
                (self._burst > BURST_MAX and session.lent() > BURST_MAX)
                or not link.flush()
                or link.broken is not None
                or link.unsent
            ):
                service.wake()
            return call
        except BaseException:
            self.leave(call)
            raise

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


_AGAIN: Final = DThreadingError("to be asked again in a new session")
_TIMED_OUT: Final = Answer(False, 0)
"""The answer to a call that timed out without a final answer, or before it was sent."""

_OK: Final = int(Status.OK)
_ERROR: Final = int(Status.ERROR)
_answer: Final = functools.partial(tuple.__new__, Answer)
"""Builds an `Answer` from a pair without the Python-level `__new__` of a NamedTuple."""


def _tell_flags(link: Link) -> int:
    """The thread's next call nearly always follows at once, so the kernel holds this one back and both share a sync of
    the log. If none follows, the service thread sends it when it takes the read role back; so not while it has that.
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
