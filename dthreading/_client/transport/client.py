# SPDX-License-Identifier: Apache-2.0
"""`Client`, which carries out the steps of a call over a real connection. `life_cycle` describes those steps.

A calling thread encodes its call, writes it to the socket itself, and sleeps until the answer comes. A coroutine must
not block its thread, so it uses `start_call` instead (see `event_loops`). Calls that are begun by `start_call` reach
the group in order, within one session.

A background thread, the *service thread*, connects and keeps the session alive (see `service`). A finalizer or a log
handler may make a call inside that very thread, where nobody would read its answer. Such a call is sent without
waiting, or goes through a second client: see `_call_from_service`.

A call is *unwaited* if its caller continues without the answer. Calls are a hot path, so some checks are written
inline.
"""

import _thread
import sys
from collections import deque
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from itertools import islice, repeat
from typing import Final
lazy from collections.abc import Callable, Collection, Iterable

from dthreading._client.discovery import embedded_start
from dthreading._client.process import deadlines, pending_writes
from dthreading._client.process.deadlines import current_limit
from dthreading._client.process.identity import session_label
from dthreading._client.process.interpreter import check_stack_room
from dthreading._client.process.stacks import describe_call
from dthreading._client.session.calls import (
    READ,
    RESTORED,
    Answer,
    CallPolicy,
    Deadline,
    NextStep,
    PendingCall,
    Request,
    Target,
    give_up,
    lost_error,
    sequence_numbers,
    step_after_timeout,
)
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.transport import life_cycle, long_waits, reader
from dthreading._client.transport.caller_waits import CallerWaits
from dthreading._client.transport.life_cycle import CLOSED, BaseClient, new_wake
from dthreading._client.transport.link import MAY_DELAY, NO_SIGNAL, STUCK_S, Link
from dthreading._client.transport.long_waits import NO_LIMIT
from dthreading._client.transport.service import Service
from dthreading._client.transport.service_thread import SHUTTING_DOWN
from dthreading._system.os_calls import NEVER, boottime, monotonic, sleep
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import GroupUnreachable, OutcomeUnknown
lazy from dthreading._client.settings.config import Settings
lazy from dthreading._client.transport.read_cache import ReadCache

TIMEOUT_MAX: Final = _thread.TIMEOUT_MAX
EXIT_S: Final = 1.0
"""How long an exiting process waits for its last messages to be sent."""

START_AGAIN_S: Final = 0.2
"""How often a waiting call tries again to start the service thread, if that has failed."""

REPR_TIMEOUT_S_MIN: Final = 1.0
"""The least time that `repr` waits in an outage. It allows for a new attempt at a group that has just come back."""

SAME_REPORT_S: Final = 0.5
"""A `repr` that follows a failed call or `repr` within this time belongs to the same error report."""

GIVE_WAY_S: Final = 0.00001
"""The sleep that lets other threads run. Without one, a thread has the GIL back before another is awake."""

PIPELINED_CALLS_MAX: Final = 256
"""The most calls of `call_each` in flight. Each takes a call slot, which the replicas remember."""

BYTES_MAX: Final = 1024 * 1024
"""The most bytes that `call_each` has in flight, since other calls have to wait behind them."""

ONE_WAY_CALLS_MAX: Final = 256
"""With this many calls in flight, `send_one_way` declines. Each takes a call slot, which the replicas remember, so a
program that reports ten thousand tasks in one loop has to slow down.
"""

RECONNECT_POLL_S: Final = 0.01
"""How often a caller checks on a call that waits for the service thread to connect."""

BURST_S: Final = 0.0005
"""Calls started within this time of each other are a burst, as when many tasks are woken at once."""

BURST_MAX: Final = 3
"""This many calls of a burst are written by their caller. The service thread writes the rest in batches, even if the
event loop blocks right afterwards: see benchmarks/latency/asyncio_tasks.py.
"""

repr_thread: Final = ContextVar("repr_thread", default=0)
"""The ident of the thread that is making calls for `repr`, or 0. A flag would not do, since new threads may inherit it.
"""

# These save an attribute lookup in each call.
_finalizing = sys.is_finalizing
_get_ident = _thread.get_ident


class Client(BaseClient):
    """One process's connection to one group. `runtime.client()` returns it. It connects at the first call."""

    _service: Service
    waits: CallerWaits

    def __init__(self, settings: Settings, *, threaded: bool = True) -> None:
        self.settings = settings
        self.closed = False
        """Whether `close` was called."""
        self._clock = _clock_for(settings)
        self._service = Service(settings, session_label(), self._clock, threaded=threaded)
        self.waits = CallerWaits(self._service)
        self._first_answer_s = settings.lease
        """How long calls wait for an answer until the group has been reached once."""
        if settings.embedded:
            self._first_answer_s = max(settings.lease, embedded_start.first_answer_s())
        self._inner: Client | None = None
        """The client for calls that are made inside an iteration of the service thread: see `_inner_client`."""
        self._burst = 0
        """The number of calls in the current burst, which ends at `_burst_until` unless another call starts."""
        self._burst_until = 0.0
        self._gave_up_at = -NEVER
        """When a call last found the group unreachable."""
        self._start_watch = embedded_start.StartWatch(self._first_answer_s)

    def holds_are_valid(self, session: int) -> bool:
        """Returns whether the locks and permits that were acquired in that session are still held.

        Once it has returned False for a session, it always does.
        """
        current = self._service.session
        if current is not None and current.id == session:
            return self.waits.holds(current)
        return self._inner is not None and self._inner.holds_are_valid(session)

    def why_ended(self, session: int) -> str:
        """Returns why the session with that id has ended, or "" if that is no longer known."""
        if session in self._service.dialer.sessions_before_restore:
            return RESTORED
        current = self._service.session
        return "" if current is None else current.why_ended(session)

    def note_entries(self, session: int, *, has_entries: bool) -> None:
        current = self._service.session
        if current is not None and current.id == session and current.marker is not None:
            current.marker.note_entries(has_entries=has_entries)

    def was_forced(self, fence: int) -> bool | None:
        """Returns whether an operator has released a hold since `fence` was granted, or None if a notice may be
        missing.
        """
        session = self._service.session
        if session is None:
            return None
        return session.was_forced(fence)

    @property
    def forced_fences(self) -> Collection[int]:
        """The fences of this session's holds that an operator is known to have released."""
        session = self._service.session
        return () if session is None else session.forced_fences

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
        is_open = session.id != 0 and not session.over
        if is_open and not session.settle_lease(now):  # the lease has run out, and the service thread has yet to notice
            return State.LOST
        return session.state

    @property
    def session(self) -> int:
        """The id of the session; 0 before there is one."""
        session = self._service.session
        if session is None:
            return 0
        return session.id

    @property
    def service(self) -> Service:
        """The connection and its thread."""
        return self._service

    @property
    def read_cache(self) -> ReadCache | None:
        """The answers that may be reused, if the group allows that."""
        return self._service.read_cache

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
            seconds = self._repr_timeout_s() if repr_thread.get() == _get_ident() else self.answer_s()
            until = monotonic() + seconds
            while current_limit() is not None and monotonic() < until and self.is_starting():
                sleep(RECONNECT_POLL_S)
                deadlines.restart()
            is_open = opened.acquire(True, deadlines.at_most(max(0.0, until - monotonic())))
            if not is_open and not service.dialer.cluster:
                raise self._unreachable("connect")
        return service.dialer.cluster

    def close(self) -> None:
        """Ends the session, which releases all that it held, and stops. Waiting calls raise GroupUnreachable."""
        self.closed = True
        try:
            self.waits.confirm()
        finally:
            self._service.stop()
        if self._inner is not None:
            self._inner.close()

    # --- for locks that stay in this process (`locks.kept`)

    def session_for_keeping(self) -> ClientSession | None:
        """Returns the session in which to keep locks, or None if that is off or no thread could give one back."""
        if self.settings.keep_locks and self._service.thread.threaded and not self.closed:
            return self._service.session
        return None

    def add_periodic_task(self, periodic_task: Callable[[float], float | None]) -> None:
        """Has the service thread call `periodic_task(now)`, which returns when it is next due, or None to stop."""
        self._service.add_periodic_task(periodic_task)

    def sleep_on(self, wake: _thread.LockType, seconds: float) -> None:
        """Waits until another thread releases `wake`, for `seconds` at most."""
        wake.acquire(True, seconds)

    def yield_to_threads(self) -> None:
        """Lets other threads run."""
        sleep(GIVE_WAY_S)

    # --- calls made in the service thread, by a finalizer or by a log handler. No other thread would read the answer.

    def _call_from_service(self, request: Request) -> Answer | Client:
        """Sends a call that returns no value without waiting. For any other, returns the client that can make it."""
        if request.policy.silent and not request.others:
            call = PendingCall(request.target, request.operation, request.arguments, request.policy)
            call.unwaited = True
            self._submit(call, flags=None, may_block=False)
            if self.read_cache is not None:
                self.read_cache.note_unwaited()
            return Answer(None, self.session)
        stand_in = self._inner_client()
        if stand_in is not self:
            for close in list(self._service.closers):
                close()  # gives a kept lock back, since nobody could answer its recall while this thread waits
        return stand_in

    def _inner_client(self) -> Client:
        """Returns a client that the service thread can use for a call of its own.

        An iteration of the service loop is not reentrant, so a call made inside one needs an *inner client*, with its
        own session and connection. The thread runs that client's loop while it waits. Inner clients may nest in turn.
        """
        client = self
        while client.service.thread.in_iteration or client.service.thread.starting:
            if client._inner is None:
                client._inner = Client(self.settings, threaded=False)
                client.service.inner = client._inner.service
            client = client._inner
        return client

    # --- submitting and waiting

    def _submit(self, call: PendingCall, flags: int | None = NO_SIGNAL, *, may_block: bool = True) -> None:
        """Begins `call` and writes it in this thread, or hands it to the service thread if the session is not ready.

        Args:
            call: the call.
            flags: the flags for `socket.send`, or None to leave the write to the service thread.
            may_block: whether to wait for another thread that is writing, and find out if it is stuck.

        """
        service = self._service
        if may_block and _finalizing():
            service.thread.take_over(self.settings.lease)
            service.thread.time_left_for(call)  # raises before a call is sent whose answer would not be read
        session = service.session
        if session is None:
            service.submit(call)
            return
        if not service.thread.started:  # it has paused for a fork
            service.thread.start()
        may_have_paused = session.deferred_calls or self._clock() >= session.lease_deadline
        if may_have_paused and service.defer_after_pause(session, call, self.waits.after_pause):
            return
        if not (session.begin(call) or (service.try_attach(session, call) and session.begin(call))):
            service.submit(call)
            return
        link = service.dialer.link
        if link is None:
            return  # the session sends it on the next connection
        if flags is None or not link.flush(flags):  # a flush fails while another thread is writing
            if not may_block:
                service.wake()
            elif link.broken is None:
                self._wait_for_writer(call, link)
        if link.broken is not None or link.unsent:
            service.wake()

    def _wait_for_writer(self, call: PendingCall, link: Link) -> None:
        """Waits briefly while another thread sends `call`, and gives the connection up if that thread is stuck."""
        written_before = link.written
        reader.release_outer_role(link, self._service.wake)
        if not call.wake.acquire(True, deadlines.at_most(STUCK_S + link.slack_s)) and not deadlines.has_passed():
            link.check_stuck(written_before)

    def _wait(self, call: PendingCall, deadline: Deadline | None) -> bool:
        """Waits until `call` is completed, and returns True. Returns False if it was abandoned at its deadline."""
        while not call.completed:
            if deadline is None:
                self._sleep(call, NO_LIMIT)
            elif (left := deadline.plan_wait(call, self._clock(), self._service.stalls.connect_s)) > 0:
                self._sleep(call, min(left, TIMEOUT_MAX))
            elif call.policy.parks and not deadline.lacks_answer(call):  # nothing extends the user's own timeout
                return self._handle_timeout(call, deadline)
            elif (until := self._after_transfers(deadline.answer_s)) > deadline.answer_by:
                deadline.answer_by = until
            elif not self._wait_out_stall(call, deadline):
                return self._handle_timeout(call, deadline)
        return True

    def _after_transfers(self, seconds: float) -> float:
        """Returns when a wait of `seconds` ends at the earliest. The time behind this process's own data does not
        count.
        """
        return self._service.dialer.transferred_at + seconds

    def _wait_out_stall(self, call: PendingCall, deadline: Deadline) -> bool:
        """Returns whether an overdue call is completed or gets more time, because the service thread has stalled.

        A stall (see `stalls`) is measured only when it ends, so this waits for its end, for one lease at
        most. The lease is counted in the caller's own sleeps and not by the clock, since the caller may be unable to
        run too.
        """
        stalls = self._service.stalls
        for _ in range(int(self.settings.lease / RECONNECT_POLL_S)):
            if call.completed:
                return True
            if not stalls.is_overdue(self._clock()):
                return stalls.connect_s > 0 and deadline.plan_wait(call, self._clock(), stalls.connect_s) > 0
            self._sleep(call, RECONNECT_POLL_S)
        return call.completed

    def _handle_timeout(self, call: PendingCall, deadline: Deadline) -> bool:
        """Handles a call that has timed out, as its policy requires. Returns False if the call was abandoned."""
        if self._outlasts_outage(call.policy):
            return self._wait(call, deadline=None)
        self.waits.wait_if_deferred(call)
        session = call.session
        is_over = session is not None and not self.waits.holds(session)
        if call.policy.outlasts is not None and call.completed and not call.lost:  # it was answered during a pause
            return True
        match step_after_timeout(call, over=is_over, lacks_answer=deadline.lacks_answer(call)):
            case NextStep.LOST:
                call.mark_abandoned()  # first, as in `give_up`: the error depends on whether it was sent
                raise lost_error(call, describe_call(call))
            case NextStep.UNREACHABLE:
                give_up(call, describe_call(call), "it was sent just as its time ran out")
                raise self._unreachable(describe_call(call))
            case NextStep.STAY:
                return self._wait(call, deadline=None)
            case NextStep.LEAVE:
                pass  # it is abandoned below, like a call whose withdrawal is not answered in time
            case _:  # NextStep.WITHDRAW
                self._service.withdraw(call)
                until = deadline.last if call.policy.patience else NEVER
                if self._sleep_until(call, until):
                    return True
        self._service.abandon(call)
        return False

    def _outlasts_outage(self, policy: CallPolicy) -> bool:
        """Returns whether calls with this policy are releases that must not give up, however long the group is silent.

        On servers, an outage of one lease ends the session, which releases everything. The embedded group keeps the
        session instead, so a release that was dropped would leave its lock, permit or job held until the process ends.
        """
        session = self._service.session
        if session is None or session.over or not session.is_promised:
            return False
        return not policy.parks and life_cycle.is_release_call(policy)

    def _sleep_until(self, call: PendingCall, until: float) -> bool:
        """Returns whether `call` was completed by the time `until`."""
        while not call.completed:
            left = until - self._clock()
            if left <= 0:
                break
            self._sleep(call, min(left, TIMEOUT_MAX))
        return call.completed

    def _sleep(self, call: PendingCall, most_s: float) -> None:
        """Waits until `call` is parked or completed, for `most_s` seconds at most. It may return early.

        If no other thread runs the service loop, the caller runs it. Otherwise the caller tries to read its answer from
        the socket, and failing that sleeps until the service thread wakes it. `seconds_to_wait` may raise.
        """
        if (limit := current_limit()) is not None:
            seconds = self.seconds_to_wait(call, limit)
            if call.completed:
                return
            if seconds != NEVER and not 0 <= most_s <= seconds:  # `NO_LIMIT` is negative
                most_s = seconds
        service = self._service
        link = service.dialer.link
        if service.thread.ident == _get_ident() or not service.thread.threaded:
            service.thread.serve(call, most_s)
            return
        if (
            link is not None
            and not link.role.with_service
            and reader.read_own(link, call, self._clock, service.wake, most_s)
        ):
            return
        if call.policy.hands_out:
            check_stack_room()  # a deep recursion must not acquire what it has no stack left to release
        if not service.thread.started:
            service.thread.start()
            if not 0 <= most_s <= START_AGAIN_S:  # `NO_LIMIT` is negative
                most_s = START_AGAIN_S
        long_waits.sleep(call, most_s, self.settings)

    def answer_s(self) -> float:
        """Returns how long to wait for an answer: one lease, or longer while the embedded group may be starting."""
        if self._service.dialer.cluster:
            return self.settings.lease
        return self._first_answer_s

    def is_starting(self) -> bool:
        if not self.settings.embedded or self._service.dialer.cluster:
            return False
        return self._start_watch.is_starting(self._clock())

    def _with_cause(self, message: str) -> str:
        error = self._service.dialer.last_error
        return message if error is None else f"{message}: {error}"

    def _deadline(self, policy: CallPolicy, timeout: float | None) -> Deadline:
        if policy.parks:
            assert timeout is not None
            answer_s = self.answer_s() if policy.needs_answer else 0.0
            return Deadline(timeout, self.settings.patience, self._clock(), answer_s)
        seconds = self._repr_timeout_s() if repr_thread.get() == _get_ident() else self.answer_s()
        return Deadline(seconds, 0.0, self._clock())

    @property
    def outage_s(self) -> float:
        """For how long the client has tried in vain to connect; 0 if it is connected."""
        dialer, now = self._service.dialer, self._clock()
        return now - dialer.outage_began_at if now < dialer.outage_ends_at else 0.0

    def _repr_timeout_s(self) -> float:
        """Returns how long a read for `repr` may wait, which is one lease from the start of the outage.

        An error report may show many objects. So if a call has just given up, this raises GroupUnreachable at once.
        """
        session = self._service.session
        is_trying = self.outage_s > 0 and session is not None and not session.over
        if is_trying and self._clock() < self._gave_up_at + SAME_REPORT_S:
            raise self._unreachable("repr")
        return max(self.answer_s() - self.outage_s, REPR_TIMEOUT_S_MIN)

    def _unreachable(self, what: str) -> GroupUnreachable:
        """Returns the error for a group that has not answered. `what` describes the call."""
        self._gave_up_at = self._clock()
        error = self._service.dialer.last_error
        if error is not None and not isinstance(error, GroupUnreachable):
            what = f"{what} ({type(error).__name__})"
        if deadlines.has_passed():
            message = f"{what}: {life_cycle.NO_ANSWER}"
        elif self.answer_s() > self.settings.lease:
            message = f"{what}: no replica answered for {self.answer_s():g} s"
        else:
            message = f"{what}: no replica answered for one lease ({self.settings.lease:g} s)"
        return GroupUnreachable(self._with_cause(message))

    # --- calls that are not waited for at once

    def send_one_way(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        within: int,
        on_sent: Callable[[], object] | None = None,
    ) -> bool:
        """Sends a call that returns no value, without waiting, in the session with the id `within`.

        The call reaches the group before this thread's next one, even if the process exits at once. An error is only
        logged. Returns False if nothing was sent; the caller must then use `call`.

        An interrupt cancels the call only if the session has not begun it, since nobody would learn whether a
        withdrawal came in time. `on_sent` is called if the call goes ahead, even before an interrupt, perhaps twice.
        """
        if pending_writes.sources:  # tested here to save a function call
            pending_writes.write(target.group)
        service = self._service
        session = service.session
        link = service.dialer.link
        if self.closed or session is None or link is None:
            return False
        if session.count_in_use() >= ONE_WAY_CALLS_MAX:
            return False
        if within != session.id or target not in session.attachment_ids or not session.ready:
            return False  # this thread could not send the call by itself
        if not self.may_wait():  # the loop below may block
            return False
        call = PendingCall(target, operation, arguments, policy, within=within)
        call.unwaited = True
        try:
            flags = NO_SIGNAL if session.expects_answers() else _one_way_flags(link)
            self._submit(call, flags, may_block=False)
            if service.read_cache is not None:
                service.read_cache.note_unwaited()
            link.flush_last()
            # An exit would lose a delayed frame, even in the kernel, and a later call could overtake it on the next
            # connection. So such a call waits for its reply.
            if call.began_offline or link.broken is not None or link.unsent:
                while not call.completed and not deadlines.has_passed():
                    self.sleep_on(new_wake(), RECONNECT_POLL_S)
                if not call.completed:
                    self.waits.confirm_at_exit(call)
            if on_sent is not None:
                on_sent()
        except BaseException:
            self._interrupt_one_way(call, on_sent)
            raise
        return True

    def _interrupt_one_way(self, call: PendingCall, on_sent: Callable[[], object] | None) -> None:
        """Cancels an interrupted call of `send_one_way`, or leaves it to the service thread if it has begun."""
        if call.call_slot is None:
            self._cancel(call, on_answer=None, waits=False)
            return
        if on_sent is not None:
            on_sent()
        if self.read_cache is not None:
            self.read_cache.note_unwaited()
        self._service.wake()  # its frame may still be in the outbox

    def is_parked(self, call: PendingCall) -> bool:
        """Waits for the first reply to `call`. Returns True if the call is parked, and False if it is completed."""
        while call.parked_at is None and not call.completed:
            self._sleep(call, NO_LIMIT)
        return not call.completed

    def call_each(self, target: Target, operation: str, each: Iterable[tuple[object, ...]], policy: CallPolicy) -> None:
        """Makes one call for each tuple of arguments, in order, with many calls in flight at once.

        If one of them fails, later ones may still have taken effect.
        """
        if self._service.thread.ident == _get_ident():  # only `call` handles a call from the service thread
            for arguments in each:
                self.call(target, operation, arguments, policy)
            return
        # Lazy: taking an element from this iterator begins the next call.
        begun = map(self.begin, repeat(target), repeat(operation), each, repeat(policy))
        calls: deque[PendingCall] = deque()
        bytes_in_flight = 0
        try:
            while True:
                count_before = len(calls)
                if count_before < PIPELINED_CALLS_MAX and bytes_in_flight < BYTES_MAX:
                    # C code begins the call and stores it, so Ctrl-C cannot leave a begun call outside of `calls`.
                    calls.extend(islice(begun, 1))
                if len(calls) > count_before:
                    bytes_in_flight += len(calls[-1].frame)
                elif calls:  # the window is full, or all calls are begun
                    self.end(calls[0])
                    bytes_in_flight -= len(calls.popleft().frame)
                else:
                    return
        except BaseException:
            for call in calls:
                self.leave(call)
            raise

    # --- for event loops

    def start_call(
        self,
        request: Request,
        wake: object,
        former: PendingCall | None = None,
        *,
        is_awaited: bool = True,
        tell: bool = False,
        owner: list[PendingCall] | None = None,
    ) -> PendingCall:
        """Begins a call behind all started ones. It must be passed to `collect` or `leave`.

        It does not block, except briefly after a pause: see `Service.defer_after_pause`.

        Args:
            request: the request.
            wake: stands in for a thread's lock. The service thread releases it when the call is completed.
            former: the previous attempt, whose session has ended.
            is_awaited: False if the calling thread will wait for it, and may read the answer itself.
            tell: whether `wake` is also released when the call is parked.
            owner: gets the call before it can be sent. The caller then has to end it even if this raises.

        """
        if self.closed:
            raise GroupUnreachable(CLOSED)
        target, operation, arguments, policy, others, within = request
        call = PendingCall(target, operation, arguments, policy, others, tell, wake, within)
        call.sequence = next(sequence_numbers)
        now = self._clock()
        if not policy.parks and not self._outlasts_outage(policy):
            if former is None:
                call.due = now + self.answer_s()
            else:
                call.due = former.due  # a retry gets no new time
        service = self._service
        try:
            if owner is not None:
                owner.append(call)
            self._submit_in_order(call, now)
            if service.read_cache is not None and policy is not READ:
                service.read_cache.note_unwaited()
            if is_awaited:
                if not service.thread.threaded:
                    give_up(call, describe_call(call), SHUTTING_DOWN)
                    raise GroupUnreachable(f"{describe_call(call)}: {SHUTTING_DOWN}")  # noqa: TRY301 - to undo it
                self._leave_reading_to_service()
            return call
        except BaseException:
            if owner:
                service.interrupted(call)
                self._leave_reading_to_service()
            else:
                self.leave(call)
            raise

    def _leave_reading_to_service(self) -> None:
        """Makes the service thread read the next answer, since a coroutine never reads the socket."""
        link = self._service.dialer.link
        if link is not None and not link.role.with_service:
            self._service.wake()

    def waking(self, wake: object, seconds: float) -> AbstractContextManager[None]:  # noqa: ARG002
        """Wraps a coroutine's sleep of `seconds`. A client whose clock can jump past its end then releases `wake`."""
        return nullcontext()

    def _submit_in_order(self, call: PendingCall, now: float) -> None:
        """Submits `call` behind all started calls without blocking, and decides which thread writes it."""
        service = self._service
        session = service.session
        if now < self._burst_until:
            self._burst += 1
        else:
            self._burst = 1
        self._burst_until = now + BURST_S
        # A `task_done` has to survive `os._exit`. A permit, whose release is early, returns with the session anyway.
        is_urgent = call.policy.gives_back and not call.policy.early
        if service.has_requests() or session is None or not session.is_caught_up:
            # Earlier calls or undos may still be queued, and a direct write would overtake them.
            service.submit(call)
        elif self._burst > BURST_MAX and session.count_in_use() >= BURST_MAX and not is_urgent:
            # The service thread writes a burst in batches.
            self._submit(call, flags=None, may_block=False)
        else:
            self._submit(call, may_block=False)

    def may_wait(self) -> bool:
        """Returns whether the calling thread may block on a call, because another thread would read its answer."""
        return not self._service.thread.is_served_here() and not sys.is_finalizing()

    def call_ordered(self, request: Request, seconds: float) -> Answer:
        """Makes a call that is ordered behind all calls of `start_call`, and waits for `seconds` at most.

        The time behind this process's uploads and downloads does not count.

        Raises:
            GroupUnreachable: no answer came in time, and the call has no effect or is undone.
            OutcomeUnknown: no answer came in time, and it may have taken effect.

        """
        if not self.may_wait():
            target, operation, arguments, policy, others, within = request
            return self.call(target, operation, arguments, policy, others=others, within=within)
        if (limit := current_limit()) is not None:
            life_cycle.check_in_time(limit, request.target, request.operation, request.policy)
        until = self._clock() + seconds
        while True:  # one attempt in each session
            call = self.start_call(request, new_wake(), is_awaited=False)
            try:
                while not self._sleep_until(call, until):
                    if self._after_transfers(seconds) <= until:
                        break
                    until = self._after_transfers(seconds)
                if not call.completed:
                    break
                if (answer := self.collect(call)) is not None:
                    return answer
            except life_cycle.ReleaseOverdue:
                return self._leave_to_session(call, on_answer=None)
            except BaseException:
                self.undo(call)
                raise
        if self._outlasts_outage(request.policy):
            return self._leave_to_session(call, on_answer=None)
        why = f"the group has not answered within {seconds:g} s, and an event loop is not held up for longer"
        try:
            give_up(call, describe_call(call), why)
        finally:
            self.leave(call)
        raise GroupUnreachable(self._with_cause(f"{describe_call(call)}: {why}"))

    # --- fork and exit

    def say_goodbye(self) -> None:
        """Makes the session end with the process, instead of one lease later."""
        session = self._service.session
        if self._service.dialer.has_never_started and session is not None and not session.pending:
            self.close()  # in a chroot, glibc aborts the process if a thread still runs while Python finalizes
        self.waits.confirm()
        self.waits.say_goodbye(EXIT_S)

    def after_fork(self) -> None:
        """Closes this client in a forked child, since the connection and all pending calls belong to the parent."""
        self.closed = True
        self._service.after_fork(
            OutcomeUnknown("the call began before a fork, so only the parent process receives its result")
        )
        if self._inner is not None:
            self._inner.after_fork()


def _one_way_flags(link: Link) -> int:
    """Returns the socket flags for an unwaited call that is sent while no answer is expected.

    The thread's next call nearly always follows at once, so the kernel holds this one back and both share a sync of the
    log. If none follows, the service thread sends it when it takes the read role back. If the service thread has that
    role already, nothing would trigger the send, so the call is not held back.
    """
    if link.role.with_service:
        return NO_SIGNAL
    return MAY_DELAY


def _clock_for(settings: Settings) -> Callable[[], float]:
    """Returns the clock for leases, which has to advance whenever the leader's does.

    A leader on another machine runs on while this one is suspended, so that needs `boottime`. A leader on this machine
    is suspended too, so that needs `monotonic`.
    """
    if settings.embedded:
        return monotonic
    if IS_LINUX and all(server.startswith("unix:") for server in settings.servers):
        return monotonic
    return boottime
