# SPDX-License-Identifier: Apache-2.0
"""Names a *sentinel*, a bare `object()` in a queue item, and finds it again by that name in the receiving process.

Programs compare a sentinel by identity, so a copy would be useless. Its name is the module that defines it, and its
dotted name there. In all functions, `sender` is the sender's program, or None if the item does not identify it.
"""

import sys
from importlib import import_module
from operator import attrgetter
from typing import Final, NamedTuple
lazy from importlib.util import find_spec

from dthreading._system.modules.dotted_names import dotted_name
from dthreading._system.modules.main_module import MainModule, find_loaded
from dthreading._system.modules.module_names import find_module, module_name
from dthreading._system.modules.project_root import is_installed
from dthreading.wire import cloudpickled

__all__ = ["BARE_OBJECT_MESSAGE", "find", "name_of"]

BARE_OBJECT_MESSAGE: Final = (
    "object() cannot be put into a distributed queue: what comes out is a copy, and `item is SENTINEL` would never be"
    " true. Make it a global of a module or an attribute of a module's class (it is then sent by name), or use None,"
    " a string or an Enum member"
)
"""The message of the TypeError that `name_of` raises for a sentinel without a name."""


class _NamedSentinel(NamedTuple):
    sentinel: object
    """This reference keeps the sentinel's id from being reused."""
    defined_in: str
    name: str


_sentinel_names: dict[int, _NamedSentinel] = {}
"""Caches the search through all modules, by the sentinel's id."""


def name_of(sentinel: object) -> tuple[str, str]:
    """The module and name under which every process finds `sentinel`: where it is made, not where it is imported.

    Raises:
        TypeError: no loaded module has a name for it.

    """
    cached = _sentinel_names.get(id(sentinel))
    if cached is not None and _lookup(cached.defined_in, cached.name) is sentinel:  # the name may have been rebound
        return cached.defined_in, cached.name
    origin = dotted_name(sentinel)
    if origin is None:
        raise TypeError(BARE_OBJECT_MESSAGE)
    module_globals, name = origin
    defined_in = module_name(module_globals) or ""
    _sentinel_names[id(sentinel)] = _NamedSentinel(sentinel, defined_in, name)
    return defined_in, name


def _lookup(defined_in: str, name: str) -> object:
    """Returns the value of a dotted name in a loaded module; None if the module or the name is missing."""
    module = find_module(defined_in)
    if module is None:
        return None
    try:
        return attrgetter(name)(module)
    except AttributeError:
        return None


def find(sender: MainModule | None, defined_in: str, name: str) -> object:
    """Returns the sentinel `name` of the module `defined_in`, or its copy in a framework's worker.

    Raises:
        TypeError: the module is not loaded and is unsafe to import, or the name's value there is no sentinel.
        ImportError: importing the module has failed.
        AttributeError: the module lacks the name.

    """
    if not cloudpickled.is_loaded():
        return _find_original(sender, defined_in, name)
    try:
        original = _find_original(sender, defined_in, name)
    except TypeError, AttributeError, ImportError:  # a worker may have a copy, but not the module
        copy = cloudpickled.find_sentinel_without_original(defined_in, name)
        if copy is None:
            raise
        return copy
    return cloudpickled.find_sentinel(defined_in, name, original)


def _import_if_safe(sender: MainModule | None, name: str) -> object:
    """Returns the module `name`, importing it if that is safe; None if it is neither loaded nor safe to import.

    Importing is unsafe if the module is the sender's program. If the sender is unknown, only a library is safe.
    """
    module = find_module(name)
    if module is not None:
        return module
    if sender is None:
        return import_module(name) if _is_library(name) else None
    if sender.name != name:
        return import_module(name)
    module_key = find_loaded(sender)
    return sys.modules.get(module_key) if module_key else None


def _find_original(sender: MainModule | None, defined_in: str, name: str) -> object:
    """Returns the sentinel that the module itself has."""
    module = _import_if_safe(sender, defined_in)
    if module is None:
        raise TypeError(
            f"the item is the object() that its sender knows as {defined_in}.{name}, and this process has not"
            f" imported {defined_in}. Define it in a module that both import"
        )
    value: object = attrgetter(name)(module)
    if type(value) is not object:
        raise TypeError(
            f"the item is the object() that its sender knows as {defined_in}.{name}, which here is {value!r}"
        )
    return value


def _is_library(defined_in: str) -> bool:
    """Whether the module is installed or built in, and so cannot be the sender's program."""
    try:
        spec = find_spec(defined_in)
    except ImportError, ValueError:
        return False
    if spec is None:
        return False
    return not spec.has_location or is_installed(spec.origin or "")
