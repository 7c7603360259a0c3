# SPDX-License-Identifier: Apache-2.0
"""Keeps the methods that containers have gained since their first release from breaking users' subclasses.

A subclass may already use the name of such a method for something else: it may inherit it from a second base class, or
present an entry under it through `__getattr__`.
"""

from contextlib import suppress
from typing import Any

__all__ = ["is_library_class", "prefer_users_attribute"]


def is_library_class(cls: type) -> bool:
    """Whether dthreading defines the class, and not a user."""
    package, _, _ = cls.__module__.partition(".")
    return package == "dthreading"


def prefer_users_attribute(cls: type, name: str) -> None:
    """Keeps the library's method `name` from hiding what a new subclass gets from another base or `__getattr__`.

    `cls` must define or inherit that method.
    """
    provider, *others = (base for base in cls.__mro__ if name in vars(base))
    if not is_library_class(provider) or provider is cls:
        return  # the user's definition already comes first, or `cls` defines the name itself
    users_bases = [base for base in others if not is_library_class(base)]
    if users_bases:
        setattr(cls, name, vars(users_bases[0])[name])
    elif hasattr(cls, "__getattr__"):
        setattr(cls, name, _LeftToSubclass(name, vars(provider)[name]))


class _LeftToSubclass:
    """A descriptor that asks the instance's `__getattr__` first, and returns our method only if that finds nothing.

    A subclass may present its entries as attributes. Then `d.touch` must still return an entry called "touch".
    """

    def __init__(self, name: str, method: Any) -> None:
        self._name = name
        self._method = method

    def __get__(self, instance: Any, owner: type) -> object:
        if instance is not None:
            with suppress(AttributeError, KeyError):
                entry = instance.__getattr__(self._name)
                if entry is not None:  # a `__getattr__` that calls `get` returns None for a missing entry
                    return entry
        return self._method.__get__(instance, owner)
