# SPDX-License-Identifier: Apache-2.0
"""Keeps the methods of `RateLimiter` that count amounts from its subclasses.

Users' subclasses do not inherit the methods, since they run the source in `ready_bases`.
"""

from types import FunctionType
from typing import Final, NoReturn

from dthreading.wire.classes.program import READY

__all__ = ["Withheld", "is_withheld"]

_METHODS: Final = frozenset(f"RateLimiter.{name}" for name in ("retry_after", "settle", "spend", "try_spend"))


class Withheld:
    """Hides a method that the proxy of a subclass would otherwise inherit."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, cls: type) -> NoReturn:
        raise AttributeError(
            f"{cls.__name__} has no attribute {self._name!r}: a subclass of RateLimiter inherits only take and resize"
        )


def is_withheld(member: object, cls: type) -> bool:
    """Whether `cls` does not inherit this member of one of its bases, and so may use the name for something else."""
    counts_amounts = isinstance(member, FunctionType) and member.__module__ == READY and member.__qualname__ in _METHODS
    return cls.__module__ != READY and (counts_amounts or isinstance(member, Withheld))
