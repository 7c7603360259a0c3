# SPDX-License-Identifier: Apache-2.0
"""Finds the attributes that instances of a class may have, from its fields and its bytecode.

A calling process has no instance to inspect, since that lives in the group. Throughout, `classes` are a class and its
bases.
"""

import dis
from collections.abc import Iterator
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Final

from dthreading.wire.classes.syntax_trees import inner_codes

__all__ = ["attribute_names", "has_computed_names"]

_DYNAMIC_SETTERS: Final = frozenset({"setattr", "__setattr__", "__dict__", "vars"})
"""Code that uses one of these may set attributes whose names are not in the source."""


def attribute_names(classes: list[type]) -> set[str]:
    """The names that instances of these classes may have. A class attribute of such a name is only a default."""
    names: set[str] = set()
    for cls in classes:
        names.update(getattr(cls, "__dataclass_fields__", ()), getattr(cls, "__pydantic_fields__", ()))
        names.update(field.name for field in getattr(cls, "__attrs_attrs__", ()))
        # Each name in `__slots__` has a member descriptor.
        names.update(name for name, value in vars(cls).items() if isinstance(value, MemberDescriptorType))
    for code in _codes(classes):
        for instruction in dis.get_instructions(code):
            if instruction.opname == "STORE_ATTR":  # on any object, not only `self`
                names.add(instruction.argval)
    return names


def has_computed_names(classes: list[type]) -> bool:
    """Whether instances may have attributes beyond `attribute_names`."""
    for code in _codes(classes):
        is_generated = code.co_filename.startswith("<string")  # by `dataclass`, for example
        if not is_generated and not _DYNAMIC_SETTERS.isdisjoint(code.co_names):
            return True
    return any("__getattr__" in vars(cls) for cls in classes)


def _codes(classes: list[type]) -> Iterator[CodeType]:
    """The code of the methods and setters of these classes, with that of their decorators and inner functions."""
    members = [member for cls in classes for member in vars(cls).values()]
    for member in members:
        function = member.fset if isinstance(member, property) else member
        while isinstance(function, FunctionType):
            yield function.__code__
            yield from inner_codes(function.__code__)
            function = getattr(function, "__wrapped__", None)
