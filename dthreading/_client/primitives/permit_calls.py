# SPDX-License-Identifier: Apache-2.0
"""Chooses the calls by which threads and tasks acquire permits, so that a waiter loses none by a pause.

A grant may be waiting in the socket when its session ends. The group then takes back the permits of an ordinary
semaphore, but not those of a *counter*, which are signals. There are two remedies, of which a call has exactly one:

- The client acknowledges the grant, as for a queue's `get`, and the group passes on what is unacknowledged. This also
  covers a waiter that dies. It needs machine version 8, and a client that knows the semaphore to be a counter.
- The client uses the answer when it wakes. If it cannot keep the permits, it releases them in the name of the ended
  session, which the group refuses unless the semaphore is a counter.
"""

from __future__ import annotations

import weakref
from typing import Final

from dthreading._client.calls import runtime
from dthreading._client.session.calls import ACQUIRE, GIVE_BACK, TRY_ACQUIRE, Answer, Request, Target, always
from dthreading.errors import is_too_old
from dthreading.wire.kinds.permits import ACQUIRE_PERMITS, HOLD, SIGNAL, UNOWNED
from dthreading.wire.versions import PERMITS_SINCE, too_old

__all__ = ["ACQUIRE_HELD", "ACQUIRE_SIGNAL", "TRY_ACQUIRE_HELD", "TRY_ACQUIRE_SIGNAL", "PermitCall"]

ACQUIRE_HELD: Final = ACQUIRE._replace(outlasts=always)
TRY_ACQUIRE_HELD: Final = TRY_ACQUIRE._replace(outlasts=always)
# With `gives_back` these are made even after a lost lock, like any acquire and unlike a `get`.
ACQUIRE_SIGNAL: Final = ACQUIRE._replace(carries_item=True, uses_up=True, is_signal=True, gives_back=True)
TRY_ACQUIRE_SIGNAL: Final = TRY_ACQUIRE._replace(carries_item=True, uses_up=True, is_signal=True, gives_back=True)

_RETURN: Final = GIVE_BACK._replace(is_ignored=True)

OLD_GROUP_S: Final = 60.0
"""How long a client does without acknowledged signals after its group has refused them. It may be upgraded any time."""

_old_until: Final[weakref.WeakKeyDictionary[object, float]] = weakref.WeakKeyDictionary()
"""For each client whose group has refused them, when that time ends."""


def _can_acknowledge(group: str) -> bool:
    """Whether to acknowledge a signal that `acquire` could take too.

    The embedded group would be upgraded for that, so that the previous release could no longer start it.
    """
    client = runtime.client(group)
    if client.settings.embedded:
        return False
    return not _old_until or client not in _old_until or client.clock() >= _old_until[client]


class PermitCall:
    """One call for `n` permits. The caller makes it with `operation`, `arguments` and `policy`."""

    __slots__ = ("_is_counter", "_n", "_received", "_target", "_use", "arguments", "operation", "policy")

    def __init__(self, target: Target, n: int, thread: int, *, waits: bool, owned: bool) -> None:
        (initial_value,) = target.arguments
        self._target = target
        self._n = n
        self._is_counter = not (owned and initial_value)
        self._received: list[Answer] = []
        """The answers that an interrupt no longer undoes."""
        if self._is_counter and (n > 1 or not owned or _can_acknowledge(target.group)):
            self._use = SIGNAL if owned else UNOWNED
            policy = ACQUIRE_SIGNAL if waits else TRY_ACQUIRE_SIGNAL
        else:
            self._use = HOLD
            policy = ACQUIRE_HELD if waits else TRY_ACQUIRE_HELD
        self.policy = policy.received_by(self._received.append)
        self.arguments: tuple[object, ...]
        if n == 1 and self._use == HOLD:
            self.operation = "acquire"
            self.arguments = (waits, thread)
        else:
            self.operation = ACQUIRE_PERMITS
            self.arguments = (waits, thread, n, self._use)

    def is_usable(self, grant: Answer) -> bool:
        """Whether the caller may keep the permits: the group may have taken back those of an ended session."""
        return self._is_counter or runtime.client(self._target.group).holds_are_valid(grant.session)

    def to_return(self, answer: Answer | None) -> Request | None:
        """The release of a grant that the caller does not keep, if any. `answer` is None if the call has raised.

        The group refuses that release if it has the permits back already.
        """
        may_be_unacknowledged = False
        if answer is None and self._received:
            answer = self._received[-1]
            may_be_unacknowledged = self._use != HOLD
        if answer is None or not answer.value:
            return None
        request = Request(self._target, "release", (self._n, answer.session), _RETURN)
        if may_be_unacknowledged:  # then the end of its session passes it on
            return request._replace(within=answer.session)
        return request

    def falls_back(self, error: BaseException) -> bool:
        """Whether the group is too old for this call, and a new `PermitCall` will do without what it lacks.

        If there is no such way, the error's message is made to name the argument that needs a newer group.
        """
        if self.operation != ACQUIRE_PERMITS or not is_too_old(error, PERMITS_SINCE):
            return False
        if self._use == SIGNAL and self._n == 1:
            client = runtime.client(self._target.group)
            _old_until[client] = client.clock() + OLD_GROUP_S
            return True
        argument = "owned=False" if self._use == UNOWNED else f"n={self._n}"
        error.args = (too_old(f"acquire of {self._target} with {argument}", PERMITS_SINCE),)
        return False
