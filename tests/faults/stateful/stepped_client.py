# SPDX-License-Identifier: Apache-2.0
"""The real proxies, replicated state and client sessions, with threads run by the deterministic scheduler.

`SteppedClient` replaces the socket and service thread of `client.py`: a session's messages are applied at once,
and a thread that waits for a reply yields to the scheduler.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from weakref import WeakValueDictionary

import dthreading._client.locks.public
from dthreading._client.holds import records
from dthreading._client.session.calls import OWN_GROUP, Answer, CallPolicy, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading.errors import GroupUnreachable, from_wire
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, Entry, EntryKind, encode_ballot
from tests.faults.stateful.scheduler import Scheduler, Worker, current
from tests.internals import resolve_name

NEVER = 0.0
"""The sessions' constant time, so that leases never expire."""


class SteppedGroup:
    """The replicated state machine. Commands are applied, and replies delivered, immediately."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.machine = Machine()
        self.machine.set_limits(Limits(machine_version=MACHINE_VERSION).to_settings())
        self.clients: list[SteppedClient] = []
        self._by_session: dict[int, SteppedClient] = {}
        self.sent: deque[tuple[SteppedClient, bytes]] = deque()
        """The frames of all clients that the current exchange has yet to handle, in order."""
        self.on_the_way: deque[tuple[SteppedClient, bytes]] | None = None
        """The withdrawals in flight, or None if they are delivered immediately."""
        self._apply(EntryKind.LEADS, encode_ballot(Ballot(1, 1)))

    def client(self, label: str) -> SteppedClient:
        client = SteppedClient(self, label)
        self.clients.append(client)
        return client

    def said(self, client: SteppedClient, frame: bytes) -> None:
        """Handle a client's frame, whose bytes are the command, as on a replica."""
        body = frame[4:]
        message = decode(body)
        if self.on_the_way is not None and isinstance(message, wire.Withdraw):
            self.on_the_way.append((client, frame))
        elif isinstance(message, wire.Keepalive):
            client.hear(wire.Alive(message.session, message.beat))
        else:
            self._apply(EntryKind.COMMAND, body)

    def _apply(self, kind: int, value: bytes) -> None:
        effects = self.machine.apply(Entry(self.machine.applied + 1, Ballot(1, 1), kind, value))
        assert not effects.faults, effects.faults
        for session, nonce in effects.opened:
            self._by_session[session] = next(client for client in self.clients if client.nonce == nonce)
        for session, message in effects.replies:
            self._by_session[session].hear(decode(encode(message)))

    def arrive(self) -> None:
        """Deliver the withdrawals in flight."""
        frames, self.on_the_way = self.on_the_way or (), None
        for client, frame in frames:
            self.said(client, frame)
            client.exchange()

    def begin_again(self) -> None:
        """Restart the replica from its snapshot, which must be invisible to clients."""
        self.machine = Machine.restore([self.machine.dump()])


class SteppedClient:
    """The part of `runtime.Client` that proxies use: one process with its own session."""

    def __init__(self, group: SteppedGroup, label: str) -> None:
        self.settings = config.current()
        self.cluster = "stepped"
        self.clock = group.scheduler.time
        self.closed = False
        self.over = False
        self.nonce = label.encode()
        self._service = self.waits = self
        self.service = SimpleNamespace(session=None)  # so that no queue looks for a shared call log
        self._group = group
        self._news: list[PendingCall] = []
        self._outbox: deque[bytes] = deque()
        self._session = ClientSession(namespace=self.settings.namespace, label=label, ttl_ms=10_000, news=self._news)
        self._session.connected(self._outbox, self.nonce, NEVER)

    @property
    def session(self) -> int:
        return self._session.id

    def hear(self, message: wire.Message) -> None:
        self._session.step(message, NEVER)
        self._send()  # a signal's grant is confirmed at once

    def _send(self) -> None:
        while self._outbox:
            self._group.sent.append((self, self._outbox.popleft()))

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        *,
        others: tuple[Target, ...] = (),
        on_answer: Callable[[Answer], object] | None = None,
        within: int = 0,
        on_queued: None = None,
    ) -> Answer:
        assert on_queued is None, "no lock is kept here"
        assert within in {0, self.session}, "no session ends here"
        call = self._begin(PendingCall(target, operation, arguments, policy, others, tell=timeout is not None))
        return self.end(call, timeout if policy.parks else None, on_answer)

    def begin(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        others: tuple[Target, ...] = (),
    ) -> PendingCall:
        return self._begin(PendingCall(target, operation, arguments, policy, others, tell=True))

    def _begin(self, call: PendingCall) -> PendingCall:
        if self.over:
            raise GroupUnreachable("the run is over")  # a thread in the middle of a call leaves immediately
        if not self._session.begin(call):
            self._session.submit(call)
        self.exchange()
        return call

    def is_parked(self, call: PendingCall) -> bool:
        return not call.completed

    def end(
        self, call: PendingCall, timeout: float | None = None, on_answer: Callable[[Answer], object] | None = None
    ) -> Answer:
        answer = self._end(call, timeout, on_answer)
        if on_answer is not None:
            on_answer(answer)
        return answer

    def _end(self, call: PendingCall, timeout: float | None, on_answer: Callable[[Answer], object] | None) -> Answer:
        call.wake = current()
        try:
            self._settle(call, timeout)
        except KeyboardInterrupt:  # as in `Client.call`
            if call.policy.defers_interrupt:
                self._keep(call, on_answer)
            else:
                self.leave(call)
            raise
        assert not call.lost
        assert call.error is None
        failed, value = call.status == Status.ERROR, call.value
        self._session.finish(call)
        if failed:
            raise from_wire(*value)
        return Answer(value, self._session.id)

    def leave(self, call: PendingCall) -> None:
        call.mark_abandoned()
        self._session.reclaim(call)
        self._session.abandon(call)
        self.exchange()

    def send_one_way(self, *_: Any) -> bool:
        """Refuse to send without waiting, since a refusal would go unnoticed and all results must be compared."""
        return False

    def call_each(self, target: Target, operation: str, each: Any, policy: CallPolicy) -> None:
        for arguments in each:
            self.call(target, operation, arguments, policy)

    def _settle(self, call: PendingCall, seconds: float | None) -> None:
        while not call.completed:
            assert call.policy.parks, f"{call.operation} must not wait"
            if not self._group.scheduler.wait(seconds):
                assert call.parked_at is not None, "a waiting call must have been told that it is parked"
                self._session.withdraw(call, call.policy.expired)
                self.exchange()
                seconds = None

    def _keep(self, call: PendingCall, on_answer: Callable[[Answer], object] | None) -> None:
        while not call.completed:
            try:
                self._session.withdraw(call, call.policy.expired)
                self.exchange()
                self._settle(call, None)
            except KeyboardInterrupt:
                continue
        if call.status != Status.ERROR:
            answer = Answer(call.value, self._session.id)
            self._session.finish(call)
            if on_answer is not None:
                on_answer(answer)

    def exchange(self) -> None:
        """Send all pending messages, and wake the answered threads in the order of their answers."""
        self._send()
        while self._group.sent:
            self._group.said(*self._group.sent.popleft())
        for client in self._group.clients:
            news, client._news[:] = list(client._news), []
            for call in news:
                if call.completed and isinstance(call.wake, Worker):
                    self._group.scheduler.wake(call.wake)

    def holds_are_valid(self, session: int) -> bool:
        return session == self._session.id != 0

    @property
    def forced_fences(self) -> set[int]:
        return self._session.forced_fences

    def was_forced(self, fence: int) -> bool | None:
        return self._session.was_forced(fence)

    def detach(self, target: Target, pin: object = None) -> None:
        self._session.detach(target)

    def say_goodbye(self) -> None: ...

    def after_fork(self) -> None: ...


class Processes:
    """Switches between simulated processes, each with its own client and its own record of holds."""

    def __init__(self, scheduler: Scheduler, processes: int) -> None:
        self.group = SteppedGroup(scheduler)
        self.clients = [self.group.client(f"process {number}") for number in range(processes)]
        self._clients: Any = runtime._clients
        self._records: list[Any] = [WeakValueDictionary() for _ in range(processes)]

    def enter(self, process: int) -> None:
        """Make a process the current one."""
        self._clients[OWN_GROUP] = self.clients[process]
        vars(records)["_known"] = self._records[process]

    def make(self, process: int, make: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Create the proxies of a process."""
        self.enter(process)
        made = make()
        for proxy in made.values():
            resolve_name(proxy)
        return made

    def end(self) -> None:
        """Unwind the calls in progress and clear all records."""
        for client in self.clients:
            client.over = True
        self.group.scheduler.end()
        for process in range(len(self.clients)):
            self.enter(process)
            records.forget_all()


@contextmanager
def processes(scheduler: Scheduler, count: int) -> Iterator[Processes]:
    """Yield `count` processes that share one group and use the scheduler's clock."""
    former = runtime._clients.pop(OWN_GROUP, None)
    real_clock = dthreading._client.locks.public.monotonic
    real_records = records._known
    try:
        dthreading._client.locks.public.monotonic = scheduler.time
        yield (running := Processes(scheduler, count))
        running.end()
    finally:
        dthreading._client.locks.public.monotonic = real_clock
        runtime._clients.pop(OWN_GROUP, None)
        vars(records)["_known"] = real_records
        if former is None:
            config.unbind()
        else:
            runtime._clients[OWN_GROUP] = former
