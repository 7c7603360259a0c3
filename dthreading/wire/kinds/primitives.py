# SPDX-License-Identifier: Apache-2.0
"""The formats of calls to barriers, semaphores and elections, and of deletions."""

from enum import IntEnum
from typing import Final, NamedTuple
lazy from hashlib import blake2b

from dthreading.wire.limits import NAME_BYTES_MAX
from dthreading.wire.messages import Call

# --- Barriers

NO_ACTION: Final = "this session runs no action of this barrier"
"""The message with which `action_done` is refused if the action has ended already. Clients recognise it."""


# --- Semaphores
#
# The operations `acquire_permits` and `release_held` do what `acquire` and `release` cannot.
#
# The arguments of `acquire_permits` are (blocking, thread, n, use). It answers False, or (n, use): the call slot stores
# only the answer, and an undo needs both.
#
# Those of `release_held` are (n, parent). `parent` is the "host:pid" with which the label of the parent's session ends,
# or "" unless `multiprocessing` has started the caller.

ACQUIRE_PERMITS: Final = "acquire_permits"
RELEASE_HELD: Final = "release_held"

# The values of `use`.
HOLD: Final = 0
"""As `acquire`: the client does not acknowledge the grant."""
SIGNAL: Final = 1
"""The client acknowledges the grant at once. If its session ends before that, the permits go to the next waiter."""
UNOWNED: Final = 2
"""As `SIGNAL`, and the semaphore becomes a counter, whose permits belong to no session."""


def if_still_taken(session: int) -> int:
    """Returns the `taken_in` of a release that counts only if the end of that session has not returned the permits."""
    return -session


def is_signal(answer: object) -> bool:
    """Whether that answer is a grant which its client has to acknowledge."""
    match answer:
        case (_n, use):
            return bool(use != HOLD)
    return False


# --- The lock behind `Election.leading`

LEADING_SUFFIX: Final = " (leading)"
"""Follows the election's name in the name of its lock. The lock's waiters are standbys, so a long wait is normal."""


def lock_name(election: str) -> str:
    """Returns the name of the lock of the election with that name. A name that would be too long is hashed."""
    name = election + LEADING_SUFFIX
    if len(name.encode()) <= NAME_BYTES_MAX:
        return name
    return blake2b(name.encode(), digest_size=16).hexdigest() + LEADING_SUFFIX


def election_name(lock: str) -> str:
    """The inverse of `lock_name`, except for the longest names."""
    return lock.removesuffix(LEADING_SUFFIX)


def is_leadership(kind: str, name: str) -> bool:
    """Whether the object of that kind and name is the lock of an election."""
    return kind == "Lock" and name.endswith(LEADING_SUFFIX)


# --- Deleting an object

DELETE: Final = "delete_object"
"""The operation that deletes an object of any kind, together with its failed items. Only an operator may call it."""

NO_HANDLE: Final = 0
"""The handle of a deletion. The call names its object in its arguments, since an attachment would count as a use."""


class Deletion(NamedTuple):
    """The arguments of a deletion."""

    namespace: str
    name: str
    forced_by: str = ""
    """The operator who has given `--force`, for the replicas' logs."""
    only_unused: bool = False
    """Whether an object that a session holds or has attached is left alone."""


class DeletionOutcome(IntEnum):
    """The answer to a deletion."""

    ABSENT = 0
    DELETED = 1
    IN_USE = 2


def deletion_in(call: Call) -> Deletion | None:
    """Returns the arguments of a well-formed deletion, and None for any other call."""
    if call.operation == DELETE and call.handle == NO_HANDLE:
        match call.arguments:
            case (str(namespace), str(name), str(forced_by), bool(only_unused)):
                return Deletion(namespace, name, forced_by, only_unused)
    return None
