# SPDX-License-Identifier: Apache-2.0
"""Decides whether a worker imports a function or class, and from where, or gets its source.

The *worker* is the process beside the leader that runs the methods of replicated classes.
"""

import sys
from types import FunctionType
from typing import Final

from dthreading._client.proxies.proxy_handle import ProxyHandle
from dthreading.errors import ClassRefused
from dthreading.objects.bundling.draft import GlobalName
from dthreading.objects.bundling.own_modules import package_of
from dthreading.objects.bundling.scopes import NotByValue, Scope, Use
from dthreading.wire.classes import marks
from dthreading.wire.classes.program import READY

__all__ = ["OBJECTS", "PUBLIC_MODULES", "has_source", "is_stdlib", "origin_of"]

OBJECTS: Final = "dthreading.objects"

PUBLIC_MODULES: Final = (
    "abc", "bisect", "collections", "collections.abc", "contextlib", "copy", "dataclasses", "datetime", "decimal",
    "enum", "fractions", "functools", "heapq", "itertools", "json", "math", "operator", "random", "string", "time",
    "typing",
)  # fmt: skip
"""The modules in which a function or class is looked for first: its `__module__` differs between versions of Python."""

_QUEUES: Final = frozenset({"LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"})


def origin_of(value: object, use: Use, scope: Scope) -> GlobalName | None:
    """Returns the module from which a worker imports a function or class, and its name there.

    Returns None if the value is not imported: it is the user's own code, a ready-made class, or no function or class.

    Raises:
        ClassRefused: the value is a part of dthreading that a method cannot use.
        NotByValue: the value comes from a library that does not export it under its name.

    """
    name = getattr(value, "__name__", None)
    if not callable(value) or not isinstance(name, str):
        return None
    defined_in = getattr(value, "__module__", None) or ""
    if defined_in == marks.__name__:
        return GlobalName(OBJECTS, name)
    if scope.is_user_module(defined_in) or defined_in == READY:
        return None
    # Our exceptions are imported like those of any library.
    if package_of(defined_in) == "dthreading" and not defined_in.endswith(".errors"):
        return GlobalName(_module_of_equivalent(value, name, use, scope), name)
    module = _exporting_module(value, name, defined_in)
    if module is not None:
        return GlobalName(module, name)
    if has_source(value) and defined_in in sys.modules:
        raise NotByValue(f"{use.name}, which {scope.subject} uses, cannot be imported from {defined_in}", use.line)
    return None


def _module_of_equivalent(value: object, name: str, use: Use, scope: Scope) -> str:
    """Returns the standard module whose class replaces a shared one. Raises ClassRefused for the rest of dthreading.

    Only the worker can reach a lock or queue inside a replicated object, so that need not be shared. A class that
    `threading` lacks, such as `Dict`, is reported by the worker at the first call. Refusing it here would break
    programs that define such a class and never call it.
    """
    if not (isinstance(value, type) and issubclass(value, ProxyHandle)):
        raise ClassRefused(
            f"{scope.subject} uses {name}(), and a method cannot call other objects of the group", use.line
        )
    if name in _QUEUES:
        return "queue"
    return "threading"


def _exporting_module(value: object, name: str, defined_in: str) -> str | None:
    """Returns the most public of the loaded modules that have the value under this name; None if none has it."""
    # The module that defines it, its public form (`operator` for `_operator`), and its package.
    related = [defined_in, defined_in.lstrip("_"), package_of(defined_in)]
    preferred = [module for module in related if module in PUBLIC_MODULES]
    # Reversed, so that a library's package precedes its submodule, which a worker's version of it may lack.
    # The choice is part of the class's digest, so this order must not change.
    for module in (*preferred, *PUBLIC_MODULES, *reversed(related)):
        if getattr(sys.modules.get(module), name, None) is value:
            return module
    return None


def has_source(value: object) -> bool:
    """Whether it is a class or a Python function, decorated or not, other than a built-in one."""
    if isinstance(value, type):
        return value.__module__ != "builtins"
    return isinstance(getattr(value, "__wrapped__", value), FunctionType)


def is_stdlib(target: object) -> bool:
    """Whether it is a function or class of the standard library, whose source differs between versions."""
    defined_in = getattr(target, "__module__", None) or ""
    return isinstance(target, type | FunctionType) and package_of(defined_in) in sys.stdlib_module_names
