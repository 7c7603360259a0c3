# SPDX-License-Identifier: Apache-2.0
"""Rebuilds an instance from the *rows* in which the snapshots of machine version 2 have its state.

A row describes one mutable object. Attributes and dict entries are written as alternating keys and values::

    ("o", class name, *attributes)      an instance
    ("q", maxlen, *items)               a deque
    ("F", name, line, *attributes)      a function
    (letter, *contents)                 one of `_CONTAINERS`; a defaultdict's contents begin with its factory
    ("+", *contents)                    more contents of the previous row

A value in a row is a scalar, or one of these::

    (index,)                            the mutable object with that index
    ("t", *items), ("f", *items)        a tuple, a frozenset
    ("n", class name, *items)           a named tuple
    ("M", owner, name)                  a bound method
    ("c", name)                         a class
    (any other letter, bytes)           a value that `DataCodec` has encoded
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from functools import partial
from types import FunctionType
from typing import Any, Final

from dthreading.wire.classes.data import WRITERS
from replicas.classes.class_loader import LoadedProgram

_CONTAINERS: Final[dict[str, Callable[[], object]]] = {
    "l": list, "s": set, "m": dict, "C": Counter, "O": OrderedDict, "d": defaultdict,
}  # fmt: skip

_TYPES: Final = {cls.__name__: cls for cls in (int, float, str, bytes, bool, list, tuple, object, *WRITERS)}
"""The classes outside the program that a value ("c", name) may refer to."""


def instance_from_rows(rows: Iterable[tuple[Any, ...]], loaded: LoadedProgram) -> object:
    """Rebuilds an instance from its rows: one row for each mutable object, the instance's first.

    The objects may refer to each other, so all are made empty before any is filled.
    """
    objects, contents = _empty_objects(rows, loaded)
    for index in _filling_order(objects, contents):
        _fill(objects[index], [_decode(value, objects, loaded) for value in contents[index]])
    return objects[0]


def _empty_objects(rows: Iterable[tuple[Any, ...]], loaded: LoadedProgram) -> tuple[list[object], list[list[object]]]:
    """Returns the mutable objects, still empty, and the encoded contents of each."""
    objects: list[object] = []
    contents: list[list[object]] = []
    for row in rows:
        match row:
            case "+", *values:  # it continues the previous row
                contents[-1] += values
                continue
            case "o", class_name, *values:
                objects.append(object.__new__(loaded.definitions[class_name]))
            case "q", maxlen, *values:
                objects.append(deque(maxlen=maxlen))
            case "F", name, line, *values:
                objects.append(_function(loaded, name, line))
            case kind, *values:
                objects.append(_CONTAINERS[kind]())
        contents.append(values)
    return objects, contents


def _decode(value: object, objects: list[object], loaded: LoadedProgram) -> object:
    """Returns the object that a value in a row stands for. `objects` has the mutable objects, by index."""
    if type(value) is not tuple:
        return value
    decode = partial(_decode, objects=objects, loaded=loaded)
    match value:
        case (int(index),):
            return objects[index]
        case "t", *parts:
            return tuple(map(decode, parts))
        case "f", *parts:
            return frozenset(map(decode, parts))
        case "n", class_name, *parts:
            return tuple.__new__(loaded.definitions[class_name], map(decode, parts))
        case "M", owner, method_name:
            return getattr(decode(owner), method_name)
        case "c", class_name:
            return _TYPES.get(class_name) or loaded.definitions[class_name]
    _, data = value
    return loaded.codec.loads(data)


def _filling_order(objects: list[object], contents: list[list[object]]) -> list[int]:
    """Returns the objects' indexes in filling order. Sets and dicts come last, as their keys must be complete."""
    plain = []
    with_frozensets = []
    dicts_and_sets = []
    for index in reversed(range(len(objects))):  # an object's row comes after the row that refers to it
        if isinstance(objects[index], dict | set):
            dicts_and_sets.append(index)
        elif _has_frozenset(contents[index]):  # decoding a frozenset hashes its elements
            with_frozensets.append(index)
        else:
            plain.append(index)
    return plain + with_frozensets + dicts_and_sets


def _has_frozenset(values: Iterable[object]) -> bool:
    for value in values:
        if type(value) is tuple:
            kind, *parts = value
            if kind == "f" or _has_frozenset(parts):
                return True
    return False


def _fill(target: object, values: list[Any]) -> None:
    """Puts the decoded contents of a row into its empty object."""
    if isinstance(target, list | deque):
        target.extend(values)
        return
    if isinstance(target, set):
        target.update(values)
        return
    if isinstance(target, defaultdict):
        target.default_factory = values.pop(0)  # its entries follow, as for any dict
    for key, value in zip(values[::2], values[1::2], strict=True):
        if isinstance(target, dict):
            target[key] = value
        else:
            object.__setattr__(target, key, value)


def _function(loaded: LoadedProgram, name: str, line: int) -> object:
    """Finds a function by its qualified name. The line tells apart lambdas, which share a name."""
    for module_name, module in loaded.modules.by_name.items():
        codes = loaded.modules.codes.get((module_name, name), ())
        if f"{module_name}.{name}" in loaded.definitions and codes:
            return loaded.definitions[f"{module_name}.{name}"]
        for code in codes:
            if code.co_firstlineno == line or len(codes) == 1:
                return FunctionType(code, vars(module))
    raise LookupError(f"there is no {name}")
