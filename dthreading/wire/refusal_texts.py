# SPDX-License-Identifier: Apache-2.0
"""The phrases by which a client tells apart refusals that have the same error code.

A replica builds its message from the constant, and a client looks for it there. None may ever change: clients meet
replicas of other releases, and replies are part of the replicated state.
"""

from typing import Final

__all__ = [
    "DELETED",
    "DELETED_DURING_WAIT",
    "FAILED_ITEMS_NAME",
    "MISSING_METHOD",
    "MISSING_PACKAGE",
    "OTHER_LOCK",
    "TAKEN_BY_SESSION",
    "UNKNOWN_CLASS",
    "VALUE_IN_USE",
]

# --- ObjectGone

DELETED: Final = "the object was deleted"
"""Begins the message for a deleted object."""

DELETED_DURING_WAIT: Final = "was deleted while the call waited for it"
"""Ends it if the call has waited at several objects. The message then names the deleted one."""

# --- LockLost

TAKEN_BY_SESSION: Final = "what session"
"""Begins the message for permits or tasks that a lost session had taken. The session's id is the next word."""

# --- ObjectMismatch

VALUE_IN_USE: Final = "takes effect when no process uses the old one"
"""A running program relies on another value of an argument."""

OTHER_LOCK: Final = "is over"
"""A call has passed another lock than that of its condition."""

FAILED_ITEMS_NAME: Final = "cannot name both"
"""The name of a queue's failed items belongs to an object of another kind."""

# --- ClassMismatch

UNKNOWN_CLASS: Final = "does not know the class"
"""The group has no class of that name, as opposed to another version of it."""

MISSING_PACKAGE: Final = "needs the package"
"""The class worker cannot import a package that the class uses."""

# --- TypeError

MISSING_METHOD: Final = "has no method"
"""The class lacks the method, whose quoted name follows. An older worker takes a call's marks for part of that name."""
