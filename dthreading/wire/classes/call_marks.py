# SPDX-License-Identifier: Apache-2.0
"""The marks that a call may put around a method's name, after its version.

A worker of 0.10.0 takes a mark for a part of the name. So it refuses the call, and runs nothing, and marks need no
machine version. If a worker refuses a mark that only asks for a check, the client repeats the call without it.
"""

from typing import Final

from dthreading.wire.refusal_texts import MISSING_METHOD

__all__ = [
    "ARGUMENT_CHANGED",
    "CHECK_ARGUMENTS",
    "CHECK_OBJECT",
    "INHERITING_PREFIX",
    "INHERITING_SINCE",
    "OBJECT_CHANGED",
    "is_refusal_of_inheriting",
    "without_checks",
    "without_marks",
]

INHERITING_PREFIX: Final = "+"
"""Marks a call that needs a worker which supports bases written in C.

Each call of a container's subclass has it, since an older worker may also lose the attributes of such an object.
"""

INHERITING_SINCE: Final = 9
"""The machine version of the first release that knows this prefix. Only the leader's release matters."""

CHECK_ARGUMENTS: Final = "?"
"""A suffix that asks whether the method changes one of its arguments."""

ARGUMENT_CHANGED: Final = b"\xc1"
"""If it does, this precedes the encoded result, or stands alone for `self`. No msgpack begins with this byte."""

CHECK_OBJECT: Final = "!"
"""A suffix that asks whether the method changes its object in a generator, or before it raises.

Calls of generator methods always have it. It stands before any `CHECK_ARGUMENTS`. A worker of 0.11.0 refuses it.
"""

OBJECT_CHANGED: Final = 2 * ARGUMENT_CHANGED
"""If it does, this precedes the details of the error, or the generator's items and any `ARGUMENT_CHANGED`."""


def is_refusal_of_inheriting(error: Exception) -> bool:
    """Whether a worker has refused a call because it does not know `INHERITING_PREFIX`."""
    return type(error) is TypeError and f" {MISSING_METHOD} '{INHERITING_PREFIX}" in str(error)


def without_checks(method: str) -> str:
    """The name in a call without its suffixes."""
    return method.removesuffix(CHECK_ARGUMENTS).removesuffix(CHECK_OBJECT)


def without_marks(method: str) -> str:
    """The name of a method for a message, given that in a call without its version."""
    return without_checks(method.removeprefix(INHERITING_PREFIX))
