# SPDX-License-Identifier: Apache-2.0
"""The group's permission to keep a lock or semaphore in this process: how it is requested, and when it is given back.

Threads acquire and release a *kept* lock without a call to the group. When another process wants the lock, the group
*recalls* it, and this process gives it back.

To the group a kept lock is held by the session, so leases, deaths and changes of leader need no rules of their own.
`primitives/kept_locks.py` decides which thread holds it meanwhile.
"""

from typing import Final

from dthreading._client.process.thread_ids import new_token
from dthreading._client.session.calls import ACQUIRE, RELEASE, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._system.os_calls import getpid
from dthreading.wire.messages import Status
from dthreading.wire.session_marks import KEPT_LOCKS
lazy from dthreading._client.calls.client import Client

__all__ = ["IDLE_S", "KeepProtocol"]

IDLE_S: Final = 1.0
"""A lock that nobody has acquired or released for this long is given back. Then stopping the process does not block a
free lock, and the group learns which thread has a long hold.
"""

TRUST_S: Final = 0.001
"""How long one check of the lease is trusted."""


class KeepProtocol:
    """One lock, from the request to keep it until it is given back. `step` is a periodic task of the service thread.

    Threads change the state without a lock, so it consists of flags that are set once and never cleared:

    1. `_is_requested`: `step` has asked the group.
    2. `is_agreed`: the group has agreed, and threads acquire the lock locally. A refusal skips this stage.
    3. `is_closed`: the lock was refused or recalled, is idle, or is unsafe to keep. This may precede the answer.
    4. `_is_given_back`: `give_back` was sent, which is needed only if the group has agreed.
    """

    def __init__(self, client: Client, session: ClientSession, target: Target) -> None:
        self.is_agreed = False
        """Whether the group has agreed to the keeping."""
        self.fence = 0
        """The fence of the session's hold, once the group has agreed. A semaphore has no fence, and gets `_token`."""
        self.is_closed = False
        """Whether threads may no longer acquire the lock locally."""
        self._client = client
        self._service = client.service
        self.clock = client.clock
        self._session = session
        self.target = target
        self._link = self._service.dialer.link
        """The connection of the request. The lock is kept only as long as this one is in use."""
        self._lapses = session.lapses
        """The lock is also kept only as long as the lease has no gap, in which the embedded group may have freed it."""
        self._pid = getpid()
        self._token = new_token()
        """Identifies this request in the group's recall, and in `give_back`."""
        # `_send_request` may replace the call's target with an older one. `others` has this one attached all the same.
        policy = ACQUIRE._replace(is_ignored=True)  # no caller gets its error, so a deletion is still to be reported
        self._call = PendingCall(target, "keep", (self._token,), policy, others=(target,), wake=self, within=session.id)
        self._is_requested = False
        self._is_given_back = False
        self._trusted_until = self.clock()
        """Until when the lock may be used without `_renew`. So it is also about the time of the last use."""

    # --- implemented by `primitives.kept_locks.Kept`

    def _begin(self, now: float) -> bool:
        """Called before the group is asked. Returns False if the lock is kept already, or may not be kept now."""
        raise NotImplementedError

    def _endangers_other_holds(self, now: float) -> bool:
        """Whether the process now holds something else that makes it unsafe to keep this lock."""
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
        """Checks the lease, and trusts it for another `TRUST_S`.

        Gives the lock back instead if the lease is in doubt, or if the caller does not use this session: in a forked
        child, and in a finalizer that runs in the service thread.
        """
        if self.clock() < self._trusted_until + TRUST_S:  # the lock is in constant use
            # Yield the GIL: busy threads would starve the service thread, and delay a recall, for many switch
            # intervals.
            self._client.yield_to_threads()
        until = self.clock() + TRUST_S
        if self._is_leased(until) and getpid() == self._pid and not self._service.is_served_here():
            self._trusted_until = until
        else:
            self.close()

    def _is_leased(self, now: float) -> bool:
        return self._session.runs(now) and self._session.lapses == self._lapses

    def _give_back(self, held: int) -> None:
        """Sends `give_back`, ahead of the caller's next call.

        `held` is the token of the thread that holds the lock, or the number of held permits. 0 means nothing is held.
        """
        if self._is_given_back or getpid() != self._pid:
            return
        service = self._service
        if self.is_agreed:
            call = PendingCall(self.target, "give_back", (self._token, held), RELEASE, within=self._session.id)
            call.unwaited = True
            try:
                self._session.begin(call)
            except BaseException:
                service.abandon(call)
                raise
            self._is_given_back = True
            link = service.dialer.link
            if link is not None:
                link.flush()
        service.wake()

    # --- the service thread

    def step(self, now: float) -> float | None:
        """Advances the protocol. Returns when to be called again, or None if keeping has ended."""
        is_safe = self._is_safe(now)
        if not self._is_requested:
            if not is_safe or len(self._service.periodic_tasks) > KEPT_LOCKS:
                return None
            has_begun = self._begin(now)
            if not has_begun:
                return None
            self._send_request(now)
        idle_at = self._trusted_until + IDLE_S
        if is_safe and now < idle_at and not self._must_give_back(now):
            return idle_at
        self.close()
        if not self._call.finished:  # the group may still agree, so the request is undone
            self._session.abandon(self._call)
        self._service.closers.discard(self.close)
        self._end(idle=now >= idle_at and self.is_agreed)
        return None

    def _is_safe(self, now: float) -> bool:
        """Whether the session and its connection allow a lock to be kept."""
        dialer = self._service.dialer
        if dialer.link is not self._link:  # a recall may have been lost with the connection
            return False
        if dialer.link_without_keeping is not None and dialer.link_without_keeping is self._link:
            return False  # a replica that cannot see this process die would leave a free lock with it for a lease
        return self._session.ready and self._is_leased(now)

    def _must_give_back(self, now: float) -> bool:
        return self.is_closed or self._token in self._service.dialer.recalled or self._endangers_other_holds(now)

    def _send_request(self, now: float) -> None:
        self._is_requested = True
        self._trusted_until = now
        self._service.closers.add(self.close)
        self._call.target = self._oldest_attachment()
        self._session.submit(self._call)

    def _oldest_attachment(self) -> Target:
        """Returns the session's oldest target for this lock, through which the request is made.

        All proxies of one name share the kept lock, so they must refer to the same object. If the object was deleted
        and created again while a proxy was attached, the oldest target refers to the deleted object, and the group
        refuses the request.
        """
        own = self.target
        description = (own.namespace, own.kind, own.arguments)
        for other in self._session.handles:
            if other.name == own.name and (other.namespace, other.kind, other.arguments) == description:
                return other
        return own

    # --- this object is the request's `wake`, which `Service.wake_callers` treats as a sleeping caller's lock

    def locked(self) -> bool:
        """Whether an answer to the request is waiting to be handled by `release`."""
        return self._call.completed and not (self._call.finished or self._call.abandoned)

    def release(self) -> None:
        """Handles the group's answer to the request: opens the lock to threads, or ends the keeping."""
        call = self._call
        if call.status == Status.OK and not call.lost:
            self.fence = int(call.value)
            self.is_agreed = self.fence != 0  # last, since other threads then read `fence`
        if call.call_slot is not None:
            self._session.finish(call)
        if self.is_agreed:
            self._open()
        # Not an `else`: a lock that was closed before the group agreed can be given back only now.
        if self.is_closed or not self.is_agreed:
            self.close()
