# SPDX-License-Identifier: Apache-2.0
"""Makes the classes of local objects pass for the public classes that they stand in for.

A private object has a *local class*, whose methods work within the process. When the object is shared, its `__class__`
becomes the public class, such as `Lock` (see `local`). A program that keeps `type(lock)` thus gets one class or the
other, depending on when it asks, whereas with `threading` it always gets the same. So the metaclass `LocalClass` makes
each use of a local class act on its public class:

- `type(lock)()` calls the public class, whose constructor decides whether the new object is private.
- `class Own(type(jobs))` derives from the public class. Otherwise `Own` would inherit the local methods, which never
  reach the group.
- `isinstance` and `issubclass` ask the public class. Otherwise a shared lock would be no instance of `type(private)`.
- The two classes are equal and have one hash. Otherwise a dict that is keyed by class would lose sight of an object
  when that is shared.
- A local class is pickled as the public class. It has that class's name, so pickle would otherwise refuse it as "not
  the same object".

Only `is` tells the two classes apart. Code that needs the difference must use that, and not `==`, `in` or `isinstance`.
"""

from __future__ import annotations

import copyreg
import operator
from typing import TYPE_CHECKING, Any, TypeVar

__all__ = ["LocalClass"]

T = TypeVar("T")


class LocalClass(type):
    """The metaclass of local classes. Their `shared=` names the public class."""

    def __new__(cls, name: str, bases: tuple[type, ...], body: dict[str, object], **keywords: object) -> Any:
        # A user's class that derives from `type(queue)` gets the public class as its base. Local classes
        # themselves are recognised by their class keywords.
        if not keywords and any(_public_class(base) is not base for base in bases):
            return type(name, tuple(map(_public_class, bases)), body)
        return super().__new__(cls, name, bases, body, **keywords)

    if not TYPE_CHECKING:
        # To call a class, Python gets `__call__` from its metaclass and calls the result, which here is the public
        # class. A method would add a stack frame. An unnamed object is named after the frame that calls its
        # constructor, so it would then be named after this file. Type checkers would take the property for an error.
        __call__ = property(operator.attrgetter("_local_shared"))

    def __instancecheck__(cls, instance: object) -> bool:
        return type.__instancecheck__(_public_class(cls), instance)

    def __subclasscheck__(cls, other: type) -> bool:
        return type.__subclasscheck__(_public_class(cls), other)

    def __eq__(cls, other: object) -> bool:
        return _public_class(cls) is _public_class(other)

    def __hash__(cls) -> int:
        return type.__hash__(_public_class(cls))


def _public_class(cls: T) -> T:
    """The public class for a local class; any other class unchanged."""
    if isinstance(cls, LocalClass):
        return getattr(cls, "_local_shared", cls)  # the attribute is missing until `shared=` has been stored
    return cls


def _reduce(cls: LocalClass) -> tuple[Any, ...]:
    """Pickles a local class as its public class. A reduction must be a call, so it takes the class out of a tuple."""
    return operator.itemgetter(0), ((_public_class(cls),),)


copyreg.pickle(LocalClass, _reduce)
