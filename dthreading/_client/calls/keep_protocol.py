# SPDX-License-Identifier: Apache-2.0
"""The group's permission to keep a lock or semaphore in this process: how it is requested, and when it is given back.

To the group a kept lock is held by the session, so leases, deaths and changes of leader need no rules of their own.
`primitives/kept_locks.py` decides which thread holds it meanwhile.
"""

# ruff: noqa: SLF001 - this is a part of the client

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from dthreading._client.process.thread_ids import new_token
from dthreading._client.session.calls import ACQUIRE, RELEASE, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.wire.messages import Status

if TYPE_CHECKING:
    from dthreading._client.calls.client import Client

__all__ = ["IDLE_S", "KeepProtocol"]

IDLE_S: Final = 1.0
"""A lock that nobody has acquired or released for this long goes back. So a process that is stopped later blocks
nobody, and the group learns which thread has a long hold.
"""

TRUST_S: Final = 0.001
"""How long one check of the lease is trusted."""

KEPT_MAX: Final = 100
"""The most locks that are kept at one time: the service thread checks each of them in every iteration."""


class KeepProtocol:
    """One lock, from the request to keep it until it has gone back. `step` is a periodic task of the service thread."""

    def __init__(self, client: Client, session: ClientSession, target: Target) -> None:
        self.fence = 0
        """The fence of the session's hold, once granted. For a semaphore, which has none, the token."""
        self.is_closed = False
        """Invariant: once True, it stays True."""
        self._client, self._service, self.clock = client, client._service, client._clock
        self._session = session
        self.target = target
        self._link = self._service.dialer.link
        self._pid = os.getpid()
        self._token = new_token()
        self._call = PendingCall(target, "keep", (self._token,), ACQUIRE, others=(target,), wake=self)
        self._call.within = session.id
        self._is_asked = self._is_given_back = False
        self._trusted_until = self.clock()

    # --- implemented by `Kept`

    def _begin(self, now: float) -> bool:
        """Called before the group is asked. False: it is kept already, or may not be kept now."""
        raise NotImplementedError

    def _endangers_other_holds(self, now: float) -> bool:
        """Whether the process has come to hold something that it must not keep a lock beside."""
        raise NotImplementedError

    def _open(self) -> None:
        """Called when the group has agreed."""
        raise NotImplementedError

    def close(self) -> None:
        """Admits no more threads, and gives the lock back. Idempotent, safe in any thread, and never waits."""
        raise NotImplementedError

    def _end(self, *, idle: bool) -> None:
        """Called last, when nothing remains to be sent."""
        raise NotImplementedError

    # --- any thread

    def _renew(self) -> None:
        """Checks the lease, and closes if it is in doubt. Also closes in the service thread, whose finalizers use
        another session.
        """
        if self.clock() < self._trusted_until + TRUST_S:
            # Yield the GIL: busy threads would starve the service thread, and delay a recall, for many switch
            # intervals.
            self._client.yield_to_threads()
        until = self.clock() + TRUST_S
        if self._session.runs(until) and os.getpid() == self._pid and not self._service.is_served_here():
            self._trusted_until = until
        else:
            self.close()

    def _give_back(self, held: int) -> None:
        """Sends `give_back` ahead of the caller's next call. `held`: the holding thread or the number of held permits,
        or 0.
        """
        if self._is_given_back or os.getpid() != self._pid:
            return
        service = self._service
        if self.fence:
            call = PendingCall(self.target, "give_back", (self._token, held), RELEASE)
            call.within, call.unwaited = self._session.id, True
            try:
                self._session.begin(call)
            except BaseException:
                service.abandon(call)
                raise
            self._is_given_back = True
            if (link := service.dialer.link) is not None:
                link.flush()
        service.wake()

    # --- the service thread

    def step(self, now: float) -> float | None:
        """Advances the protocol. Returns when to be called again; None: keeping has ended."""
        session, dialer, call = self._session, self._service.dialer, self._call
        # A replica that cannot see this process die would leave a free lock with it for a lease.
        is_watched = dialer.unwatched is None or dialer.unwatched is not self._link
        # A recall may have been lost with a connection.
        is_safe = session.ready and session.runs(now) and dialer.link is self._link and is_watched
        if not self._is_asked:
            if not is_safe or len(self._service.periodic_tasks) > KEPT_MAX or not self._begin(now):
                return None
            self._is_asked, self._trusted_until = True, now
            self._service.closers.add(self.close)
            call.target = self._oldest_attachment()
            session.submit(call)
        idle_at = self._trusted_until + IDLE_S
        is_wanted = self._token in dialer.recalled
        if is_safe and now < idle_at and not (self.is_closed or is_wanted or self._endangers_other_holds(now)):
            return idle_at
        self.close()
        if not call.finished:
            session.abandon(call)
        self._service.closers.discard(self.close)
        self._end(idle=now >= idle_at and self.fence != 0)
        return None

    def _oldest_attachment(self) -> Target:
        """The attachment through which the group is asked.

        All proxies of a name take turns in the kept lock, so all must mean the same object. If any of them is still
        attached to a deleted predecessor, the oldest one is, and the group refuses the request.
        """
        own = self.target
        alike = (own.namespace, own.kind, own.arguments)
        namesakes = (other for other in self._session.handles if other.name == own.name)
        return next((other for other in namesakes if (other.namespace, other.kind, other.arguments) == alike), own)

    def locked(self) -> bool:
        """With `release`, stands in for the lock that a caller sleeps on: see `Service.wake_callers`."""
        return self._call.completed and not (self._call.finished or self._call.abandoned)

    def release(self) -> None:
        """The group has answered."""
        call = self._call
        if call.status == Status.OK and not call.lost:
            self.fence = int(call.value)
        if call.call_slot is not None:
            self._session.finish(call)
        if self.fence:
            self._open()
        if self.is_closed or not self.fence:
            self.close()
