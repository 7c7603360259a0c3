# SPDX-License-Identifier: Apache-2.0
"""How a call is made, waited for, and given up at a timeout or Ctrl-C. What that takes from the system (the service
thread, the socket) lives in `service`, `dialer` and `link`.

A calling thread encodes its call, writes it to the socket itself, and sleeps until its answer is there. No step on this
way takes a lock that another call of the same thread might hold (signal handlers, `__del__`), and none makes a `Thread`
object. Whatever exception ends a wait undoes the call, Ctrl-C above all.

A caller may also `begin` many calls before it waits for the first, and a coroutine, whose thread must not wait at all,
will `launch` them (`event_loops`). What one thread begins comes to the group in that order once its objects are
attached; what is launched does in any case, within one session.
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

from dthreading.connection import long_waits, one_way_calls, reader
from dthreading.connection.dialer import STUCK_S
from dthreading.connection.os_calls import check_room, monotonic, never_asleep, sleep
from dthreading.connection.service import Service
from dthreading.errors import DThreadingError, GroupUnreachable, ObjectGone, OutcomeUnknown, from_wire
from dthreading.session import (
    Answer,
    CallPolicy,
    ClientSession,
    Deadline,
    Fate,
    OnLost,
    PendingCall,
    Question,
    State,
    Target,
    lost_by,
    when_late,
    when_lost,
)
from dthreading.session.calls import turns
from dthreading.wire.messages import Status
from dthreading.wire.module_names import readable
from dthreading.wire.platforms import IS_LINUX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading.config import Settings

__all__ = ["TIMEOUT_MAX", "Client"]

TIMEOUT_MAX: Final = _thread.TIMEOUT_MAX
EXIT_S: Final = 1.0
"""The most that the end of the process waits for its last words to leave."""

START_AGAIN_S: Final = 0.2
"""Between two tries of a waiting call to start the service thread, where something keeps it from that."""

GIVE_WAY_S: Final = 0.00001
"""The shortest sleep. Whoever gives the interpreter away without one has it back before another thread is awake."""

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

_finalizing = sys.is_finalizing
_get_ident = _thread.get_ident
_allocate_lock = _thread.allocate_lock


class Client:
    """One process's connection to one group. `runtime.client()` gives it; nothing is opened before the first call."""

    def __init__(self, settings: Settings, *, threaded: bool = True) -> None:
        self.settings = settings
        self.closed = False
        """Whether `close` was called: this client is of no more use."""
        self._clock = _clock_for(settings)
        self._service = Service(settings, _label(), self._clock, threaded=threaded)
        self._inner: Client | None = None
        """For calls made inside the service thread while it is at work: see `_stand_in`."""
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
        """One operation, once. Returns its answer, or raises what it raised.

        Args:
            target: attached on first use in each session.
            operation: its name on the wire.
            arguments: plain values. Where the handle of another object belongs, the `Target` itself stands, and it is
                named in `others` as well.
            policy: one of the constants of `dthreading.session`.
            timeout: how long it may wait in the replicated state; None is for ever.
            others: targets among the arguments.
            kept: called with the answer when the wait was interrupted and its verdict was waited for all the same
                (`policy.interrupt_keeps`); the interrupt is raised after that.
            within: the session that gave what this builds on, where there is one: it is asked in no other.
            begun: called when it is on its way, so that what is asked from then on comes behind it.

        Returns:
            The replica's answer. Where time runs out: the verdict of the object (False, or the error it answers a
            withdrawn call with); Answer(False, 0) when there is none and `policy.patience` allows to go without.

        """
        service = self._service
        if (service.ident == _get_ident() or service.starting) and service.is_served_here():
            if policy.silent and not others:
                return self._say(target, operation, arguments, policy)
            stand_in = self._stand_in()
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
                if not self._wait(call, deadline) and not self._verdict(call, deadline):
                    return _WITHOUT
                session = call.session
                if call.status == _OK and not call.lost and session is not None and call.call_slot is not None:
                    answer = _answer((call.value, session.id))
                    if not policy.uses_up or service.received(call):
                        session.finish(call)
                        return answer
                failures: list[Any] = [self._failure(call, deadline)]
                if failures[0] is None:
                    return _WITHOUT
            except BaseException:
                self._service.interrupted(call)
                if policy.interrupt_keeps:
                    self._keep(call, kept)
                else:
                    self._service.abandon(call)
                raise
            if failures[0] is not _AGAIN:
                raise failures.pop()  # in a variable, it and its callers' frames would keep each other alive

    def tell(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy, within: int) -> bool:
        """As `call`, for what has nothing to answer: does not wait. False: nothing was said, and it is to be asked."""
        call = PendingCall(target, operation, arguments, policy, within=within)
        return not self.closed and one_way_calls.say(self._service, call)

    def holds_are_valid(self, session: int) -> bool:
        """False once that session is lost, and then for ever."""
        present = self._service.session
        if present is not None and present.id == session:
            return self._service.holds(present)
        return self._inner is not None and self._inner.holds_are_valid(session)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Nobody uses this target any more; unless `pin` still gives something when the garbage collector has done.
        Safe from `__del__` and finalizers: enqueues, nothing else.
        """
        self._service.detach(target, pin)
        if self._inner is not None:
            self._inner.detach(target, pin)

    @property
    def state(self) -> State:
        """What is known of the session."""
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
        """Ends the session, gives back all that it held, and stops. What still waits raises GroupUnreachable."""
        self.closed = True
        try:
            self._service.confirm()
        finally:
            self._service.stop()
        if self._inner is not None:
            self._inner.close()

    # --- for locks that stay in this process (`keep_protocol`)

    def keeps_in(self) -> ClientSession | None:
        """The session in which a lock may be kept; None: the user wants none kept, or no thread would give it back."""
        service = self._service
        return service.session if self.settings.keep_locks and service.threaded and not self.closed else None

    def add_duty(self, duty: Callable[[float], float | None]) -> None:
        """See `Service.duties`."""
        self._service.add_duty(duty)

    def sleep_on(self, wake: _thread.LockType, seconds: float) -> None:
        """Until another thread releases it, or for so long."""
        wake.acquire(True, seconds)

    def give_way(self) -> None:
        """Lets other threads run."""
        sleep(GIVE_WAY_S)

    # --- calls inside the service thread: the collector has run a finalizer there, or a handler of the logger uses a
    # queue of ours. Nobody would read the answer.

    def _say(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy) -> Answer:
        """What has nothing to answer is sent and not waited for."""
        call = PendingCall(target, operation, arguments, policy)
        call.unwaited = True
        session = self._service.session
        if session is None or not session.begin(call):
            self._service.submit(call)
        self._service.wake()
        return Answer(None, self.session)

    def _stand_in(self) -> Client:
        """All else goes through a session and connection of its own, which this very thread serves while it waits."""
        client = self
        while client._service.turning or client._service.starting:
            if client._inner is None:
                client._inner = Client(self.settings, threaded=False)
                client._service.aside = client._inner.look_after
            client = client._inner
        return client

    def look_after(self) -> None:
        """Keeps a session alive that no thread serves."""
        if not self._service.turning:
            self._service.turn(0.0)
        if self._inner is not None:
            self._inner.look_after()

    def _sleep(self, call: PendingCall, most_s: float) -> None:
        """Until there is news of `call`, or for `most_s` seconds (-1: for ever)."""
        service = self._service
        link = service.dialer.link
        if service.ident == _get_ident() or not service.threaded:
            service.serve(call, most_s)
        elif link is None or not reader.read_own(link, call, self._clock, service.wake, most_s):
            if call.policy.hands_out:
                check_room()
            if not service.started:
                service.start()
                most_s = min(most_s, START_AGAIN_S) if most_s >= 0 else START_AGAIN_S
            long_waits.sleep(call, most_s, self.settings)

    # --- the parts of a call ---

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
            reader.step_aside(link, service.wake)
            if not call.wake.acquire(True, STUCK_S):
                link.check_stuck(written)
        if link.broken is not None or link.unsent:
            service.wake()

    def _failure(self, call: PendingCall, deadline: Deadline | None) -> Exception | None:
        """What became of `call` where nothing was granted: what to raise, or _AGAIN; None: it has waited in vain."""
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
        """Until `call` is settled; False when its time is up before."""
        if deadline is None:
            while not call.settled:
                self._sleep(call, -1)
            return True
        while not call.settled:
            left = deadline.left(call, self._clock())
            if left <= 0:
                return False
            self._sleep(call, min(left, TIMEOUT_MAX))
        return True

    def _verdict(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """The call's time is up. False: nobody says anything, and this policy of call goes without a verdict."""
        assert deadline is not None
        session = call.session
        match when_late(call, over=session is not None and not self._service.holds(session)):
            case Fate.LOST:
                raise lost_by(call)
            case Fate.UNREACHABLE:
                raise self._unreachable(f"{call.operation} of {call.target}")
            case Fate.STAY:
                return self._wait(call, None)
            case Fate.LEAVE:
                self._service.abandon(call)
                return False
        self._service.withdraw(call)
        until = deadline.last if call.policy.patience else float("inf")
        while not call.settled:
            left = until - self._clock()
            if left <= 0:
                self._service.abandon(call)
                return False
            self._sleep(call, min(left, TIMEOUT_MAX))
        return True

    def _lost(self, call: PendingCall, deadline: Deadline | None) -> Exception | None:
        """The session ended before the call did."""
        assert call.session is not None or not call.sent
        fate = when_lost(call, late=deadline is not None and deadline.left(call, self._clock()) <= 0)
        if fate is Fate.LOST:
            return lost_by(call)
        if self.closed:
            return GroupUnreachable(CLOSED)
        if fate is Fate.AGAIN:
            return _AGAIN
        if fate is Fate.UNREACHABLE:
            return self._unreachable(f"{call.operation} of {call.target}")
        return from_wire(call.policy.expired, "") if call.policy.expired else None

    def _keep(self, call: PendingCall, kept: Callable[[Answer], object] | None) -> None:
        """Interrupted, and not to be left before the verdict: the lock is held again then. Further interrupts wait."""
        while not call.settled:
            try:
                self._service.withdraw(call)
                self._wait(call, None)
            except BaseException:  # noqa: BLE001, S112 - whatever it is, the first one is raised in the end
                continue
        if call.lost or call.error is not None or call.status == _ERROR or call.finished or not call.sent:
            return
        assert call.session is not None
        answer = Answer(call.value, call.session.id)
        call.session.finish(call)
        if kept is not None:
            kept(answer)

    def _deadline(self, policy: CallPolicy, timeout: float | None) -> Deadline:
        if policy.parks:
            assert timeout is not None
            return Deadline(timeout, self.settings.patience, self._clock())
        return Deadline(self.settings.lease, 0.0, self._clock())

    def _unreachable(self, what: str) -> GroupUnreachable:
        trouble = self._service.dialer.trouble
        if trouble is not None and not isinstance(trouble, GroupUnreachable):
            what = f"{what} ({type(trouble).__name__})"
        reason = f": {trouble}" if trouble is not None else ""
        return GroupUnreachable(f"{what}: no replica answered for one lease ({self.settings.lease:g} s){reason}")

    # --- calls that are not waited for at once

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
            answer = _answer((call.value, session.id))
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
        call = PendingCall(*question[:5], wake=wake, within=question.within)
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
        """From here on the end of the process is the end of the session: at once, not one lease later."""
        self._service.confirm()
        self._service.say_goodbye(EXIT_S)

    def after_fork(self) -> None:
        """In the child: the connection is the parent's, and so is all that was asked there."""
        self.closed = True
        self._service.after_fork(OutcomeUnknown("asked before a fork, which leaves the answer to the parent"))
        if self._inner is not None:
            self._inner.after_fork()


_AGAIN: Final = DThreadingError("to be asked again in a new session")
_WITHOUT: Final = Answer(False, 0)
"""Its time is up, or it was withdrawn before it was sent."""

_OK: Final = int(Status.OK)
_ERROR: Final = int(Status.ERROR)
_answer: Final = functools.partial(tuple.__new__, Answer)
"""`Answer` of a pair of both: the class itself would do the same in Python."""


def _clock_for(settings: Settings) -> Callable[[], float]:
    """Between machines, one that goes on while this one is suspended: the leader's does. On one host, the one that
    stops for both.
    """
    local = IS_LINUX and all(server.startswith("unix:") for server in settings.servers)
    return monotonic if local else never_asleep


def _label() -> str:
    script = os.path.basename(sys.argv[0]) if getattr(sys, "argv", None) else ""  # noqa: PTH119 - as it was typed
    return readable(f"{script or 'python'} {socket.gethostname()}:{os.getpid()}"[:200])
