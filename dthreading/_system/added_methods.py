# SPDX-License-Identifier: Apache-2.0
"""Protects users' subclasses from the methods that later releases have added to our classes.

A subclass may already use the name of such a method for something else: it may inherit it from a second base class, or
provide it through `__getattr__`. Python would find our method first in both cases.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

__all__ = ["is_library_class", "prefer_users_attributes"]


def is_library_class(cls: type) -> bool:
    """Whether dthreading defines the class, and not a user."""
    return _package_of(cls) == "dthreading"


def _package_of(cls: type) -> str:
    package, _, _ = cls.__module__.partition(".")
    return package


def prefer_users_attributes(cls: type, names: Iterable[str], *, asks_getattr: bool = True) -> None:
    """Keeps our methods with these names from hiding what the new subclass `cls` gets from elsewhere.

    After `class Jobs(Queue, Clearing)`, `Jobs.clear` is `Clearing.clear`, as with the standard library's Queue. If no
    other base has the name, the subclass's `__getattr__` is tried before our method. Pass `asks_getattr=False` for
    methods that have already been released without that lookup, since programs may now rely on getting our method.
    """
    for name in names:
        definers = [base for base in cls.__mro__ if name in vars(base)]
        if not definers:
            continue  # for asyncio, only the shared class has the method, and that is derived from `cls` later
        if definers[0] is cls or not is_library_class(definers[0]):
            continue  # the definition that Python finds is already the right one
        # Our classes for coroutines derive from asyncio's, whose methods know nothing of a shared object.
        users_bases = [base for base in definers if _package_of(base) not in {"dthreading", "asyncio"}]
        if users_bases:
            setattr(cls, name, vars(users_bases[0])[name])
        elif asks_getattr and hasattr(cls, "__getattr__"):
            setattr(cls, name, _LeftToSubclass(name, vars(definers[0])[name]))


class _LeftToSubclass:
    """A descriptor that asks the instance's `__getattr__` first, and returns our method only if that finds nothing.

    A subclass may present its entries as attributes. Then `d.touch` must still return an entry called "touch".
    """

    # A subclass that is pickled by value contains this descriptor, which earlier releases import from this module:
    __module__ = "dthreading._client.containers.added_methods"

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
