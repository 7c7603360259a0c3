# SPDX-License-Identifier: Apache-2.0
"""Finds the mutable state that a loaded program has outside its instances: in globals, classes and functions.

Only the instance is replicated, so a change to such state would be lost with the worker. The worker therefore compares
these values after each call, and refuses a call that has changed one. Each value is identified by its *path*, a
description such as "shop.Cart.cache" or "a default of shop.add()".
"""

import contextlib
import random
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from enum import Enum
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, Final

from dthreading.wire.classes.instance_parts import is_immutable
from replicas.classes.library import Count, Cycle, constant_copy

__all__ = ["COPIED_TYPES", "CopiedConstant", "OutsideWatch", "ValuesByPath", "in_function", "in_namespace"]

COPIED_TYPES: Final = frozenset({list, dict, set})
"""A value of one of these types is copied at each access if its name is in upper case."""

_CONTAINERS: Final = (list, dict, set, tuple, bytearray, deque, SimpleNamespace, Count, Cycle)
"""The classes whose instances hold the program's data, although the program has not defined them."""

type ValuesByPath = Iterator[tuple[str, object]]
"""(path, value) pairs. Errors show the paths and stored pickles refer to them, so their wording must not change."""


class CopiedConstant:
    """Replaces an upper-case list, dict or set in a class, and returns a copy at each access."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __get__(self, instance: object, cls: type | None = None) -> object:
        return constant_copy(self.value)


class OutsideWatch:
    """Detects changes of such state, by comparing its pickles.

    Args:
        values: the state, by path.
        dumps: pickles a value.

    """

    def __init__(self, values: Mapping[str, object], dumps: Callable[[object], bytes]) -> None:
        self._values = values
        self._dumps = dumps
        self._pickles: dict[str, bytes] = {}
        for path, value in values.items():
            with contextlib.suppress(Exception):  # what cannot be pickled, such as a connection, is not watched
                self._pickles[path] = dumps(value)

    def find_change(self) -> str | None:
        """The path of a value that has changed since the watch began, if there is one."""
        for path, before in self._pickles.items():
            try:
                if self._dumps(self._values[path]) != before:
                    return path
            except Exception:  # noqa: BLE001 - it could be pickled before
                return path
        return None


def in_namespace(owner: str, namespace: Mapping[str, Any], own_ids: Container[int]) -> ValuesByPath:
    """Yields the state in a module or a class.

    Args:
        owner: the dotted name of the module or class.
        namespace: its `vars()`.
        own_ids: the `id()` of each class of the program.

    """
    for name, attribute in namespace.items():
        if name.startswith("__"):
            continue
        value = attribute
        if type(attribute) is CopiedConstant:
            value = attribute.value
        yield from _in_value(f"{owner}.{name}", value, own_ids, is_copied=name.isupper())
    for name, field in namespace.get("__dataclass_fields__", {}).items():
        yield from _in_value(f"the default of {owner}.{name}", field.default_factory, own_ids, is_copied=False)


def in_function(name: str, function: FunctionType) -> ValuesByPath:
    """Yields the state in a function's defaults, attributes and closure."""
    defaults = function.__defaults__ or ()
    keyword_defaults = function.__kwdefaults__ or {}
    # The defaults share one path, so only the last mutable one is watched. Watching the others would refuse calls of
    # classes that groups have stored.
    for value in (*defaults, *keyword_defaults.values()):
        if type(value) in {*COPIED_TYPES, Count, Cycle}:
            yield f"a default of {name}()", value
    if any(_is_data_attribute(attribute, value) for attribute, value in vars(function).items()):
        yield f"an attribute of {name}()", vars(function)
    cells = function.__closure__ or ()
    for variable, cell in zip(function.__code__.co_freevars, cells, strict=True):
        try:
            contents = cell.cell_contents
        except ValueError:  # it is empty
            continue
        if not callable(contents):
            yield f"the variable {variable} around {name}()", cell  # the cell also shows a `nonlocal` assignment


def _is_data_attribute(name: str, value: object) -> bool:
    """Whether a function's attribute is the program's data, as opposed to a decorator's mark such as `@reads`."""
    # The marks of `@when` and `@at` are functions, which `callable` excludes.
    is_from_decorator = name.startswith("_") or name == "reads"
    return not is_from_decorator and not callable(value)


def _in_value(path: str, value: object, own_ids: Container[int], *, is_copied: bool) -> ValuesByPath:
    """Yields the value if it is mutable state of the program.

    `is_copied` says that the program sees only copies of it (see `COPIED_TYPES`). Such a container cannot change, and
    neither can a tuple, so only their elements are searched.
    """
    is_tuple = type(value) is tuple
    if is_tuple or (is_copied and type(value) in COPIED_TYPES):
        for subscript, element in _elements(value):
            # Only a list, dict or set is known to be copied, so the containers inside a tuple are watched.
            yield from _in_value(f"{path}[{subscript!r}]", element, own_ids, is_copied=is_copied and not is_tuple)
        return
    if type(value) is MethodType:
        value = value.__self__  # as in `next_id = count().__next__`
    if _belongs_to_program(value, own_ids) and not is_immutable(value):
        yield path, value


def _elements(container: object) -> Iterable[tuple[object, object]]:
    """Yields (subscript, element) for a list, tuple or dict; nothing for a set, whose order varies.

    A path must be the same in every process, so a key whose `repr` might differ is replaced by its position.
    """
    if isinstance(container, list | tuple):
        yield from enumerate(container)
    elif isinstance(container, dict):
        for position, (key, element) in enumerate(container.items()):
            if isinstance(key, str | int | Enum):
                yield key, element
            else:
                yield position, element


def _belongs_to_program(value: object, own_ids: Container[int]) -> bool:
    """Whether it holds the program's data, as opposed to being a library's object, such as a logger."""
    cls = type(value)
    if isinstance(value, _CONTAINERS) or id(cls) in own_ids or cls.__module__ == "queue":
        return True
    # The program's own generator is state. The one behind `random.random()` belongs to the standard library.
    global_generator = random.random.__self__  # type: ignore[attr-defined]
    return cls is random.Random and value is not global_generator
