# SPDX-License-Identifier: Apache-2.0
"""The phrases by which a client tells apart refusals that have the same error code.

A replica builds its message from the constant, and a client looks for the constant in the message. No phrase may change
while clients of a supported release look for it, or while a stored log below FREE_TEXTS_SINCE can have it in its
checksums.
"""

from typing import Final

# --- ObjectGone

DELETED: Final = "the object was deleted"
"""Begins the message for a deleted object."""

DELETED_DURING_WAIT: Final = "was deleted while the call waited for it"
"""Ends that message if the call has waited at several objects. The message then names the deleted one."""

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

PERMANENT: Final = "is permanent and has data, so it cannot be opened as temporary"
"""Follows the object's name."""

TEMPORARY: Final = (
    "is temporary, so what this call stores would be lost when its run ends. To store it all the same, open it with"
    " temporary=True or a TemporaryName here too. For permanent data, use another name, or end all processes that use"
    " this one first"
)
"""Follows the object's name. Both replicas and their class workers refuse such calls."""

# --- ClassMismatch

UNKNOWN_CLASS: Final = "does not know the class"
"""The group has no class of that name, as opposed to another version of it."""

MISSING_PACKAGE: Final = "needs the package"
"""The class worker cannot import a package that the class uses."""

# --- LimitExceeded

MORE_ROOM: Final = (
    "give the smallest replica more memory or disk space, or a higher --total-mb-max if it has that option"
)
"""The advice for a group that is full."""

NO_ROOM: Final = ("queued_bytes_per_session_max", "queued_bytes_per_namespace_max", "total_bytes_max", "(ENTRIES_MAX)")
"""The limits on what is stored. A message names the one that was reached."""

FILLED_BY_OTHERS: Final = "Other objects take all of that"
"""Removing the entries of the called Dict would make no room."""

# --- ProtocolError

NOT_ATTACHED: Final = "is not attached in this session"
"""Ends the message for a handle that the group has not bound. The handle is the word before it."""
