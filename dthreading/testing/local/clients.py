# SPDX-License-Identifier: Apache-2.0
"""The client of the in-process group, which proxies use in the place of `runtime.Client`."""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING, Any, Protocol

from dthreading._client.connection.session_events import on_session_lost
from dthreading._client.connection.unused_objects import UnusedObjects
from dthreading._client.process.thread_ids import rename, thread_token
from dthreading._client.session.calls import Answer, CallPolicy, Request, Target
from dthreading._client.session.endings import OnLost, loss
from dthreading._client.settings import config
from dthreading.errors import GroupUnreachable, from_wire
from dthreading.testing.local.current_client import CurrentClient
from dthreading.testing.local.session import Call, Session
from dthreading.wire import messages as wire
from dthreading.wire.codec import encode, pack, unpack

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading.testing.local.clocks import Clock

__all__ = ["CLUSTER", "LocalClient"]

CLUSTER = "local"


class Group(Protocol):
    """What a client needs of its group."""

    clock: Clock
    speaking: CurrentClient
    stopping: bool

    def is_here(self) -> bool: ...
    def submit(self, command: bytes, *, wait: bool = False) -> None: ...
    def catch_up(self) -> None: ...
    def define(self, namespace: str, version: int, program: bytes, replaces: bool) -> None: ...
    def open(self, client: Any, nonce: bytes, label: str) -> int: ...


class LocalClient:
    """One simulated process. Its methods are those of `runtime.Client` that proxies call; see there."""

    def __init__(self, group: Group, label: str) -> None:
        self.settings = config.current()
        self.cluster = CLUSTER
        self.closed = False
        self.silent_s = 0.0
        """How far the clock was advanced since its last call."""
        self._group = group
        self.label = label
        self._opening = threading.Lock()
        """Held while the session is being opened."""
        self._attaching = threading.RLock()
        """Handles must reach the group in order. Reentrant, since a finalizer may attach in the middle of an attach."""
        self._nonces = 0
        self._current = Session(0)
        self._sessions: set[int] = set()
        self._unused = UnusedObjects()
        self._tokens: dict[int, int] = {}
        """The token that a thread has as this client, by the one that it had before."""
        group.speaking.everybody.append(self)

    def __enter__(self) -> Any:
        """The calling thread acts as this client, under another token: it has none of its former holds here."""
        former = thread_token()
        self._group.speaking.local.entered.append((self, former))
        self._tokens[former] = rename(self._tokens.get(former, 0))
        return self

    def __exit__(self, *_: object) -> None:
        _client, former = self._group.speaking.local.entered.pop()
        rename(former)

    @property
    def session(self) -> int:
        """The id of the session; 0: there is none."""
        return self._current.id

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        manner: CallPolicy,
        timeout: float | None = None,
        *,
        others: tuple[Target, ...] = (),
        kept: Callable[[Answer], object] | None = None,
        within: int = 0,
        begun: None = None,  # noqa: ARG002 - for kept locks, and this client keeps none
    ) -> Answer:
        request = Request(target, operation, arguments, manner, others, within)
        if self._group.is_here():
            return self._send_without_waiting(request)
        until = self._deadline(timeout if manner.parks else None)
        while True:
            call = self._send(self._session_for(request), request, kept)
            if (answer := self._wait(call, until, kept)) is not None:
                target.known = True
                self._acknowledge(call)
                return answer

    def tell(self, *_: Any) -> bool:
        """Always declines, so the caller falls back to `call`."""
        return False

    def begin(self, target: Target, operation: str, arguments: Any, manner: CallPolicy, others: Any = ()) -> Call:
        request = Request(target, operation, arguments, manner, others)
        return self._send(self._session_for(request), request)

    def is_parked(self, call: Call) -> bool:
        self._group.catch_up()
        return not call.over

    def end(self, call: Call, timeout: float | None = None, kept: Any = None) -> Answer:
        answer = self._wait(call, self._deadline(timeout), kept)
        if answer is None:
            raise GroupUnreachable("the session of a call that was begun has ended")
        if kept is not None:
            kept(answer)
        return answer

    def leave(self, call: Call) -> None:
        if call.session.is_under_way(call):
            self._withdraw(call, undo=True)
            call.session.finish(call)

    def call_each(self, target: Target, operation: str, each: Iterable[tuple[Any, ...]], manner: CallPolicy) -> None:
        for arguments in each:
            self.call(target, operation, arguments, manner)

    def launch(self, request: Request, wake: Any, _former: object = None) -> Call:
        call = self._send(self._session_for(request), request, wake=wake)
        request.target.known = True
        return call

    def collect(self, call: Call) -> Answer | None:
        if (answer := self._outcome(call)) is not None:
            self._acknowledge(call)
        return answer

    def withdraw(self, call: Call) -> None:
        self._withdraw(call, undo=False)

    def may_wait(self) -> bool:
        return not self._group.is_here()

    def call_in_turn(self, request: Request, _seconds: float) -> Answer:
        """The same as `call`: this group is always reachable."""
        return self.call(*request[:4], others=request.others, within=request.within)

    def holds_are_valid(self, session: int) -> bool:
        return session == self.session != 0

    def has_had(self, session: int) -> bool:
        """Whether that session is or was this client's. All clients share the records of the real process."""
        return session in self._sessions

    def detach(self, target: Target, leash: Callable[[], object] | None = None) -> None:
        """As `runtime.Client.detach`, whose `pin` was released here as `leash`."""
        self._unused.append((target, leash))
        self._detach_unused()

    def _detach_unused(self) -> None:
        for target in self._unused.take():
            if (handle := self._current.handles.pop(target, None)) is not None:
                self._group.submit(encode(wire.Detach(self._current.id, handle)))

    def define(self, namespace: str, version: int, program: bytes, replaces: bool) -> None:
        """Adds a class of this process to the group."""
        self._group.define(namespace, version, program, replaces)

    def close(self) -> None:
        """Ends the session."""
        if self.session:
            self._group.submit(encode(wire.Close(self.session)), wait=True)

    def say_goodbye(self) -> None:
        """Does nothing: the state ends with the process."""

    def after_fork(self) -> None:
        """Does nothing: the group stays with the parent."""

    # --- for the group ---

    def hear(self, message: object) -> None:
        """Takes a message from the group."""
        if isinstance(message, wire.Reply):
            call = self._current.calls.get((message.call_slot, message.number))
            if call is not None and call.reply is None and message.status != wire.Status.PARKED:
                call.answer(message)  # the first only: a late withdrawal gets the answer again
                if call.unwaited:
                    call.session.finish(call)

    def ended(self) -> None:
        """Called when the session has ended."""
        former, self._current = self._current, Session(0)
        former.end()
        if self.settings.on_lost is None:
            for notify in on_session_lost:
                notify(former.id)

    # --- the parts of a call ---

    def _deadline(self, timeout: float | None) -> float | None:
        return None if timeout is None else self._group.clock.now() + timeout

    def _session_for(self, request: Request) -> Session:
        """The current session, opened if there is none. Raises if the request belongs to an earlier one."""
        if request.within and request.within != self.session:
            what = f"{request.operation} of {request.target}"
            raise loss(request.policy.on_lost.without_retry().before, what, "the group has ended it")
        while not (current := self._current).id:
            with self._opening:
                if not self.session:
                    self._nonces += 1
                    opened = self._group.open(self, f"{id(self)} {self._nonces}".encode(), self.label)
                    self._sessions.add(opened)
                    self._current = Session(opened)
        return current

    def _send_without_waiting(self, request: Request) -> Answer:
        """Sends without waiting. The applying thread cannot wait for a reply, which it would have to make itself."""
        current = self._current
        if not request.policy.silent or not current.id:
            raise GroupUnreachable(
                f"{request.operation} of {request.target}: it was asked by a finalizer that the collector ran in the"
                " thread of the local group, where nothing can be waited for"
            )
        self._send(current, request, unwaited=True)
        return Answer(None, current.id)

    def _send(
        self,
        session: Session,
        request: Request,
        kept: Callable[[Answer], object] | None = None,
        *,
        unwaited: bool = False,
        wake: Any = None,
    ) -> Call:
        target, operation, arguments, policy, others, _ = request
        self._detach_unused()
        self.silent_s = 0.0
        for one in (target, *others):
            if one not in session.handles:
                with self._attaching:
                    if one not in session.handles:  # else another thread was faster
                        self._attach(session, one)
        handle = session.handles[target]
        values = tuple([session.handles[value] if type(value) is Target else value for value in arguments])
        call = session.begin(policy)
        call.unwaited = unwaited
        if wake is not None:
            call.wake = wake
            if call.over:  # its session has just ended
                wake.release()
        message = wire.Call(session.id, call.call_slot, call.number, handle, operation, unpack(pack(values)), True)
        try:
            self._group.submit(encode(message))
            return call
        except BaseException:
            self._interrupted(call, kept)
            raise

    def _attach(self, session: Session, target: Target) -> None:
        handle = next(session.handle_numbers)
        create = target.create and not (target.lifetime == wire.Lifetime.PRIVATE and target.known)
        attach = wire.Attach(
            session.id, handle, target.namespace, target.name, target.kind, target.arguments, target.lifetime, create
        )
        self._group.submit(encode(attach))
        session.handles[target] = handle  # only now, or a finalizer's call could overtake the Attach

    def _withdraw(self, call: Call, *, undo: bool) -> None:
        self._group.submit(encode(wire.Withdraw(call.session.id, call.call_slot, call.number, undo)))

    def _acknowledge(self, call: Call) -> None:
        if call.policy.uses_up:
            self._group.submit(encode(wire.Acknowledge(call.session.id, ((call.call_slot, call.number),))))

    def _wait(self, call: Call, until: float | None, kept: Callable[[Answer], object] | None) -> Answer | None:
        """Waits for the answer, and withdraws the call at `until`. None if the call is to be made again."""
        try:
            self._group.clock.wait(call.wake, until)
            if not call.over:
                self._withdraw(call, undo=False)
                call.settle()
        except BaseException:
            self._interrupted(call, kept)
            raise
        return self._outcome(call)

    def _interrupted(self, call: Call, kept: Callable[[Answer], object] | None) -> None:
        self._withdraw(call, undo=not call.policy.interrupt_keeps)
        if not call.policy.interrupt_keeps:
            call.session.finish(call)
            return
        call.settle()
        with contextlib.suppress(Exception):
            if (answer := self._outcome(call)) is not None and kept is not None:
                kept(answer)

    def _outcome(self, call: Call) -> Answer | None:
        """The answer of a call that is over; None if it is to be made again."""
        if call.lost:
            if call.policy.on_lost.during is not OnLost.RETRY:
                raise loss(call.policy.on_lost.during, "a call", "the group has ended it")
            if self._group.stopping:
                raise GroupUnreachable("the local group was stopped")
            return None
        reply = call.reply
        assert reply is not None
        call.session.finish(call)
        if reply.status == wire.Status.ERROR:
            raise from_wire(*reply.value)
        return Answer(reply.value, call.session.id)
