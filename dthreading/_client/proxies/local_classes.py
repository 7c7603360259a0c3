# SPDX-License-Identifier: Apache-2.0
"""Makes the classes of local objects pass for the public classes that they stand in for.

`type(lock)()` makes another lock, `isinstance(lock, type(other))` holds whichever of the two has been shared, and a
table by class has one entry for both.
"""

from __future__ import annotations

import copyreg
import operator
from typing import TYPE_CHECKING, Any

__all__ = ["LocalClass"]


class LocalClass(type):
    """The metaclass of local classes. Their `shared=` names the public class."""

    def __new__(cls, name: str, bases: tuple[type, ...], body: dict[str, Any], **words: Any) -> Any:
        if not words and any(known(base) is not base for base in bases):  # somebody derives from `type(queue)`
            return type(name, tuple(map(known, bases)), body)
        return super().__new__(cls, name, bases, body, **words)

    if not TYPE_CHECKING:
        # No frame of ours may stand between a constructor and its caller, whose frame names the object.
        __call__ = property(operator.attrgetter("_local_shared"))

    def __instancecheck__(cls, instance: Any) -> bool:
        return type.__instancecheck__(known(cls), instance)

    def __subclasscheck__(cls, other: type) -> bool:
        return type.__subclasscheck__(known(cls), other)

    def __eq__(cls, other: object) -> bool:
        return known(cls) is known(other)

    def __hash__(cls) -> int:
        return type.__hash__(known(cls))


def known(cls: Any) -> Any:
    """The public class for a local class; any other class unchanged."""
    return getattr(cls, "_local_shared", cls) if isinstance(cls, LocalClass) else cls


def _reduce(cls: LocalClass) -> tuple[Any, ...]:
    return operator.itemgetter(0), ((known(cls),),)


copyreg.pickle(LocalClass, _reduce)
