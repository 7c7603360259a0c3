# SPDX-License-Identifier: Apache-2.0
"""Steps the real `ClientSession` of an in-process client, in the thread of its group."""

from __future__ import annotations

import contextlib
import functools
import os
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from dthreading._client.connection.unused_objects import UnusedObjects
from dthreading._client.session.calls import CallSession, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.testing.local.clocks import Clock
from dthreading.testing.local.current_client import CurrentClient
from dthreading.wire import messages as wire
from dthreading.wire.codec import encode
from dthreading.wire.framing import FrameDecoder
from dthreading.wire.notes import Note

__all__ = ["LEASE_MS", "Group", "LocalService"]

LEASE_MS: Final = 10_000
"""What a session asks for. The group ends it by its own clock and the client's settings."""

NOW: Final = 0.0
"""The time of all sessions. It stands still, so they send no keepalives and never give up by themselves."""


class Group(Protocol):
    """What a client needs of its group."""

    clock: Clock
    speaking: CurrentClient
    stopping: bool
    thread_id: int

    def is_here(self) -> bool: ...
    def request(self, work: Callable[[], object]) -> None: ...
    def is_behind(self) -> bool: ...
    def submit(self, command: bytes, *, wait: bool = False) -> None: ...
    def catch_up(self) -> None: ...
    def define(self, namespace: str, version: int, program: bytes, replaces: bool) -> None: ...
    def open(self, client: Any, nonce: bytes, label: str) -> int: ...


class _Outbox(deque[bytes]):
    """Submits each frame that a session appends. Without a group it drops them."""

    group: Group | None = None

    def append(self, frame: bytes) -> None:
        if self.group is not None:
            (command,) = FrameDecoder().feed(frame)
            self.group.submit(command)


class LocalService:
    """The `SessionService` of one client. The group's thread takes the place of the service thread."""

    starting = ()

    def __init__(self, group: Group, client: object, namespace: str, label: str) -> None:
        self.ident = group.thread_id
        self.is_served_here = group.is_here
        self.session_ids: set[int] = set()
        """Those of all its sessions so far."""
        self._group, self._client, self._label = group, client, label
        self._news: list[PendingCall] = []
        note = functools.partial(Note, os.urandom(12).hex())
        self._new_session = functools.partial(
            ClientSession, namespace=namespace, label=label, ttl_ms=LEASE_MS, news=self._news, note=note
        )
        self._session = self._new_session()
        self._unused = UnusedObjects()

    # --- any thread

    @property
    def session_id(self) -> int:
        """The id of the session; 0: there is none."""
        session = self._session
        return 0 if session.over else session.id

    def holds(self, session: CallSession) -> bool:
        return session.holds(NOW)

    def submit(self, call: PendingCall) -> None:
        self._detach_unused()
        if self._group.is_behind() or not self._session.begin(call):  # it must not overtake an undo or an earlier call
            self._request(lambda: self._living_session().submit(call))

    def received(self, call: PendingCall) -> bool:
        """Acknowledges the item. False: the session has ended since its answer, and the item was put back."""
        if call.session is None or not self.holds(call.session):
            call.lost = True
            return False
        call.session.received(call)
        return True

    def withdraw(self, call: PendingCall) -> None:
        self._request(lambda: (call.session or self._session).withdraw(call, call.policy.expired))

    def interrupted(self, call: PendingCall) -> None:
        """Does nothing: callers read from no connection."""

    def abandon(self, call: PendingCall) -> None:
        call.abandoned = True
        if call.session is not None:
            call.session.reclaim(call)
        self._request(lambda: (call.session or self._session).abandon(call))

    def fail(self, call: PendingCall, error: Exception) -> None:
        self._request(lambda: (call.session or self._session).fail(call, error))

    def detach(self, target: Target, pin: Callable[[], object] | None) -> None:
        self._unused.append((target, pin))
        self._detach_unused()

    def _detach_unused(self) -> None:
        for target in self._unused.take():
            session = self._session
            if self._group.is_behind():
                self._request(functools.partial(session.detach, target))
            elif (handle := session.handles.pop(target, None)) is not None:  # at once, so that no call overtakes it
                self._group.submit(encode(wire.Detach(session.id, handle)))

    def _request(self, action: Callable[[], object]) -> None:
        self._group.request(functools.partial(self._serve, action))

    # --- the group's thread

    def step(self, message: wire.Message) -> None:
        """Passes a message to the session, and wakes the callers that it has completed."""
        self._session.step(message, NOW)
        self._wake_callers()

    def _serve(self, action: Callable[[], object]) -> None:
        action()
        self._wake_callers()

    def _living_session(self) -> ClientSession:
        if not self.session_id:
            session, nonce = self._new_session(), f"{id(self)} {len(self.session_ids)}".encode()
            opened = self._group.open(self._client, nonce, self._label)
            self.session_ids.add(opened)
            session.connected(outbox := _Outbox(), nonce, NOW)
            session.step(wire.Opened(nonce, opened, LEASE_MS), NOW)
            outbox.group = self._group  # only now, to drop its Open and its first keepalive
            self._session = session
        return self._session

    def _wake_callers(self) -> None:
        while self._news:
            call = self._news.pop(0)
            if not call.unwaited and call.wake.locked():
                with contextlib.suppress(RuntimeError):  # the clock was faster
                    call.wake.release()
