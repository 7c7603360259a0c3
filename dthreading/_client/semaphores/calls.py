# SPDX-License-Identifier: Apache-2.0
"""Chooses the calls by which threads and tasks acquire and release the permits of a shared semaphore.

A waiter must not lose or duplicate a permit because its process was paused. Suppose that the group grants a permit, and
the answer waits in the socket while the session ends. The group then takes back the permit of an ordinary semaphore. It
does not take back that of a *counter*, a semaphore whose permits are signals from one process to another. So a client
that wakes up looks at the answer:

- If it knows the semaphore to be a counter, it keeps the permits that it had confirmed. The group passes only the
  others on to another waiter: see `session.replies`.
- Otherwise it asks again. First it sends a release that counts only if the permits have stayed taken: see
  `if_still_taken`.
"""

import operator
import socket
from collections.abc import Callable
from typing import Final

from dthreading._client.holds.forks import parent_process
from dthreading._client.session.calls import ACQUIRE, GIVE_BACK, TRY_ACQUIRE, Answer, Request, Target, always
from dthreading._client.transport import runtime
from dthreading._system.modules.module_names import readable
from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS, HOLD, RELEASE_HELD, SIGNAL, UNOWNED, if_still_taken

ACQUIRE_HELD: Final = ACQUIRE._replace(outlasts=always)
TRY_ACQUIRE_HELD: Final = TRY_ACQUIRE._replace(outlasts=always)
# A grant does not outlast its session. The answer to its confirmation does, since it has the form of an error.
ACQUIRE_SIGNAL: Final = ACQUIRE._replace(outlasts=operator.not_, is_signal=True)
TRY_ACQUIRE_SIGNAL: Final = TRY_ACQUIRE._replace(outlasts=operator.not_, is_signal=True)

_RETURN: Final = GIVE_BACK._replace(is_ignored=True)


class PermitCall:
    """One call that acquires `n` permits. The caller makes it with `operation`, `arguments` and `policy`."""

    __slots__ = ("_is_counter", "_n", "_received", "_target", "_use", "arguments", "operation", "policy")

    def __init__(self, target: Target, n: int, thread: int, *, waits: bool, owned: bool) -> None:
        (initial_value,) = target.arguments
        self._target = target
        self._n = n
        self._is_counter = not (owned and initial_value)
        self._received: list[Answer] = []
        """The answers that have reached the caller, so that the client no longer undoes them after an interrupt."""
        if self._is_counter:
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
        """Returns the release for a grant that the caller does not use, if any. `answer` is None if the call raised.

        The group refuses that release if it has the permits back already.
        """
        if answer is None and self._received:
            answer = self._received[-1]
        if answer is None or not answer.value:
            return None
        if self._is_counter:  # no refusal is expected, so a failure is logged
            return Request(self._target, "release", (self._n, answer.session), GIVE_BACK)
        taken_in = answer.session
        if not runtime.client(self._target.group).holds_are_valid(taken_in):
            taken_in = if_still_taken(taken_in)
        return Request(self._target, "release", (self._n, taken_in), _RETURN)


def release_if_held[T](n: int, call: Callable[[str, tuple[object, ...]], T]) -> T:
    """Releases `n` permits of a named semaphore that are not on the caller's record, if the group allows that.

    A stray release would admit one holder too many, and for good, since a named semaphore outlasts its programs. Only
    the group knows the exceptions: the semaphore is a counter, the permits are on this process's other record (threads
    and tasks have one each), or they are those of the parent of a child of `multiprocessing`.

    `call(operation, arguments)` makes the call, and must wait for the answer.

    Raises:
        ValueError: neither this process nor its parent holds the permits.

    """
    parent = parent_process()
    host_and_pid = "" if parent is None else readable(f"{socket.gethostname()}:{parent.pid}")  # as in its label
    return call(RELEASE_HELD, (n, host_and_pid))
