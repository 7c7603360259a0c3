# SPDX-License-Identifier: Apache-2.0
"""Decides which methods of bases written in C can be called: those of the containers, and those of `random.Random`.

Any wider rule would give clients new methods on classes that an operator has already added, such as `tofile` on a
subclass of `ndarray`.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from types import MethodDescriptorType, WrapperDescriptorType
from typing import Any, Final

from dthreading.wire.classes.data import data_type_of

_CONTAINERS: Final = frozenset({dict, list, set, deque, Counter, OrderedDict, defaultdict})

_LOOKUPS: Final = frozenset({"__contains__", "__getitem__", "__len__", "get"})
"""The methods that change nothing, and cost far less than pickling the container to find that out."""

_READS: Final = _LOOKUPS | {"__iter__", "__reversed__", "__str__", "count", "index", "items", "keys", "values"}


def is_container(cls: type) -> bool:
    """Whether `cls` is a dict, list, set or deque."""
    return data_type_of(cls) in _CONTAINERS


def c_method(member: Any, cls: type) -> Callable[..., object] | None:
    """Returns a function in the place of a method that `cls` inherits from C; None if callers may not call `member`.

    The function has the method's own name, which differs from that of an alias such as `get = deque.popleft`. As the
    decorators in `marks` do, this sets attributes of the function: "inherited", and if they apply, "reads" and
    "only_looks".
    """
    if not _is_offered(member, cls):
        return None

    def method(instance: object, /, *arguments: object, **named: object) -> object:
        return member(instance, *arguments, **named)  # `getattr` might find an attribute of that name instead

    name = member.__name__
    method.__name__ = name
    method.__qualname__ = f"{cls.__qualname__}.{name}"
    method.__doc__ = member.__doc__
    vars(method)["inherited"] = True
    may_insert = name == "__getitem__" and getattr(cls, "__missing__", None) not in (None, Counter.__missing__)
    is_standard = getattr(member, "__objclass__", None) in {*_CONTAINERS, object}  # a library's lookup may write
    if is_standard and name in _READS and not may_insert:
        vars(method).update(reads=True, only_looks=name in _LOOKUPS)
    return method


def c_base_of(member: object, cls: type) -> type | None:
    """Returns the base in C from which `cls` inherits this method; None for a member such as `key = str.lower`."""
    if isinstance(member, MethodDescriptorType | WrapperDescriptorType) and issubclass(cls, member.__objclass__):
        return member.__objclass__
    return None


def _is_offered(member: object, cls: type) -> bool:
    """Whether callers may call this member, because it is a method in C of a container or of `random.Random`."""
    if type(member).__name__ == "cython_function_or_method":  # each compiled module may have its own such class
        return is_container(cls)
    base = c_base_of(member, cls)
    if base is None:
        return False
    if is_container(cls):
        return is_container(base) or member is object.__str__
    return base.__module__ == "_random"
