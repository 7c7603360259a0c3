# SPDX-License-Identifier: Apache-2.0
"""Default values of constructors, which can be distinguished from an equal argument.

`Semaphore(name="s")` accepts whatever value the named object has already, while `Semaphore(1, name="s")` goes by 1.
"""

from typing import Any, Final

from dthreading.wire.handles import EDITS, left_out

__all__ = ["NONE", "ONE", "ZERO", "flags_for", "plain"]


class _DefaultInt(int):
    """An int whose type shows that the caller has left the argument out."""

    __slots__ = ()


class _DefaultNone:
    """The same for None, which cannot be subclassed. It looks like None in signatures."""

    def __repr__(self) -> str:
        return "None"

    def __bool__(self) -> bool:
        return False


ZERO: Final[int] = _DefaultInt(0)
ONE: Final[int] = _DefaultInt(1)
NONE: Final[Any] = _DefaultNone()
"""Typed as Any, so that it can be the default of any optional parameter."""


def flags_for(*arguments: object) -> int:
    """Returns the flags of a handle (see `wire.handles`) that tell the group which arguments were left out.

    The arguments must be in the order in which `Attach` sends them.
    """
    flags = EDITS  # all other arguments were given on purpose
    for position, argument in enumerate(arguments):
        if type(argument) in {_DefaultInt, _DefaultNone}:
            flags |= left_out(position)
    return flags


def plain(argument: Any) -> Any:
    """Replaces ZERO, ONE or NONE by the ordinary value, and returns any other argument unchanged."""
    if type(argument) is _DefaultInt:
        return int(argument)
    if type(argument) is _DefaultNone:
        return None
    return argument
