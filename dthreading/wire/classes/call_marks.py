# SPDX-License-Identifier: Apache-2.0
"""The marks that a call may put around a method's name, after its version."""

from typing import Final

__all__ = [
    "ARGUMENT_CHANGED",
    "CHECK_ARGUMENTS",
    "CHECK_OBJECT",
    "INHERITING_PREFIX",
    "OBJECT_CHANGED",
    "REFUSE_CHANGE",
    "without_checks",
    "without_marks",
]

INHERITING_PREFIX: Final = "+"
"""Release 0.14.0 put it before some calls, so stored logs and waiters have it. It means nothing."""

CHECK_ARGUMENTS: Final = "?"
"""A suffix that asks whether the method changes one of its arguments."""

ARGUMENT_CHANGED: Final = b"\xc1"
"""If it does, this precedes the encoded result, or stands alone for `self`. No msgpack begins with this byte."""

CHECK_OBJECT: Final = "!"
"""A suffix that asks whether the method changes its object before it raises, and refuses a generator that changes it.

The calls of all users' methods have it. It stands before any `CHECK_ARGUMENTS`.
"""

OBJECT_CHANGED: Final = 2 * ARGUMENT_CHANGED
"""Precedes the details of an error that has undone a change.

A worker of release 0.14.0 refused no generator, and put this before the items and any `ARGUMENT_CHANGED`.
"""

REFUSE_CHANGE: Final = "#"
"""The last suffix, which a replica adds if the object is temporary and the caller has opened it by its name alone."""


def without_checks(method: str) -> str:
    """The name in a call without its suffixes."""
    return method.removesuffix(REFUSE_CHANGE).removesuffix(CHECK_ARGUMENTS).removesuffix(CHECK_OBJECT)


def without_marks(method: str) -> str:
    """The name of a method for a message, given that in a call without its version."""
    return without_checks(method.removeprefix(INHERITING_PREFIX))
