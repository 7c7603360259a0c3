# SPDX-License-Identifier: Apache-2.0
"""The formats of calls to replicated classes.

A call names its method in a string. That string may begin with the caller's version (see `program`), and may end in
suffixes that ask the worker for checks. The worker reports what a check has found by a mark in front of the answer. For
example, "2:add!?" calls `add` for a program of version 2, with `CHECK_OBJECT` and `CHECK_ARGUMENTS`.
"""

from hashlib import blake2b
from typing import Final

# --- The marks around a method's name, and in front of its answer

INHERITING_PREFIX: Final = "+"
"""Release 0.14.0 put this before some names, so stored logs and waiters have it. It means nothing."""

CHECK_ARGUMENTS: Final = "?"
"""A suffix that asks whether the method changes one of its arguments."""

ARGUMENT_CHANGED: Final = b"\xc1"
"""Precedes the encoded result of a method that has changed an argument. It stands alone if the result is `self`.

No msgpack value begins with this byte.
"""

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
    """Returns the name in a call without its suffixes."""
    return method.removesuffix(REFUSE_CHANGE).removesuffix(CHECK_ARGUMENTS).removesuffix(CHECK_OBJECT)


def without_marks(method: str) -> str:
    """Returns the name of a method for a message, given the name in a call without its version."""
    return without_checks(method.removeprefix(INHERITING_PREFIX))


# --- The call that waits until a `@reads` method has another result

FOLLOW: Final = "follow"
"""The operation. Its arguments are the method, its encoded arguments, and the digest of the caller's last result."""

FOLLOW_PREFIX: Final = "follow "
"""A worker gets such a call with this before the method's name, and with the digest before the arguments."""

CONFIG_VALUES: Final = "<values>"
"""Takes the place of a method's name to read the values of a `Config`, whose source cannot gain a method."""

DIGEST_BYTES: Final = 16
NOTHING_SEEN: Final = bytes(DIGEST_BYTES)


def digest_of(result: bytes) -> bytes:
    """Identifies an encoded result. A version number would not do, since it starts again after a reset."""
    return blake2b(result, digest_size=DIGEST_BYTES).digest()
