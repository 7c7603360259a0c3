# SPDX-License-Identifier: Apache-2.0
"""A user's class as ConCoord sees it: found by its dotted name, with the methods that clients may call."""

import importlib
import inspect
from collections.abc import Callable
from functools import cache
from typing import Any, Final

COMMAND: Final = "_concoord_command"
"""The parameter that the replica supplies, and that the proxy omits."""

_SPECIAL: Final = frozenset(
    {
        "__call__",
        "__contains__",
        "__delitem__",
        "__getitem__",
        "__iter__",
        "__len__",
        "__repr__",
        "__setitem__",
        "__str__",
    }
)


def load(dotted: str) -> type:
    """Imports the class `module.Class`. Raises ValueError with the reason if that fails."""
    module, _, name = dotted.rpartition(".")
    if not module:
        raise ValueError(f"{dotted!r} names no class: write module.Class, as in concoord.object.counter.Counter")
    try:
        found = getattr(importlib.import_module(module), name)
    except ModuleNotFoundError as error:
        raise ValueError(f"{dotted} cannot be imported: {error}; is its folder in PYTHONPATH?") from None
    except Exception as error:  # noqa: BLE001 - whatever the user's module raises
        raise ValueError(f"{dotted} cannot be imported: {type(error).__name__}: {error}") from None
    if not isinstance(found, type):
        raise ValueError(f"{dotted} is no class")  # noqa: TRY004 - the name is at fault
    try:
        inspect.signature(found).bind()
    except TypeError as error:
        raise ValueError(f"replicas call {name}() without arguments, so give them defaults: {error}") from None
    return found


@cache
def methods_of(cls: type) -> dict[str, Callable[..., Any]]:
    """Returns the methods that a client may call, in source order."""
    members = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    return {
        name: value
        for name, value in members.items()
        if inspect.isfunction(value) and (not name.startswith("_") or name in _SPECIAL)
    }
