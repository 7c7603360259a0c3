# SPDX-License-Identifier: Apache-2.0
"""Defaults that can be told from the same values given: a named object takes an argument that is left out as it is."""

from typing import Any, Final

from dthreading.wire.handles import EDITS, left_out

__all__ = ["NONE", "ONE", "ZERO", "flags_for", "plain"]


class _Number(int):
    __slots__ = ()


class _None:
    def __repr__(self) -> str:
        return "None"

    def __bool__(self) -> bool:
        return False


ZERO: Final[int] = _Number(0)
ONE: Final[int] = _Number(1)
NONE: Final[Any] = _None()


def flags_for(*arguments: object) -> int:
    """The flags of a handle for an object with these arguments, in the order of its `Attach`."""
    return EDITS + sum(left_out(at) for at, one in enumerate(arguments) if type(one) in {_Number, _None})


def plain(argument: Any) -> Any:
    """The argument, or the value that a default stands for."""
    return int(argument) if type(argument) is _Number else None if type(argument) is _None else argument
