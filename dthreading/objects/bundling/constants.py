# SPDX-License-Identifier: Apache-2.0
"""Turns the values of a module's constants into expressions, so that a worker has the same values.

The *worker* is the process that runs the methods of replicated classes. Throughout, `use` is the name that refers to
the value, and `scope` is the definition in which that name occurs.

The expressions are part of a class's digest. Sets are therefore sorted, since their order differs between processes.
"""

import ast
import math
import sys
from collections.abc import Callable, Iterable
from dataclasses import fields
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from types import BuiltinFunctionType, FunctionType, NoneType, UnionType
from typing import Any, Final, Union, get_args, get_origin

from dthreading._client.proxies.proxy_handle import ProxyHandle
from dthreading.errors import ClassRefused
from dthreading.objects.bundling.globals_rewriter import CONSTANT_CONTAINERS
from dthreading.objects.bundling.scopes import NotByValue, Scope, Use
from dthreading.objects.bundling.statements import is_changed, rebound_in
from dthreading.objects.bundling.validation import MUTABLE
from dthreading.wire.classes.data import DataCodec

__all__ = ["ConstantWriter", "call_of"]

_ENCODED_TYPES: Final = (float, Decimal, Fraction, datetime, date, time, timedelta, timezone)
"""Immutable types whose values may have no literal. Among floats, those are the infinities and NaN."""

type _ReferenceTo = Callable[[Callable[..., object], Use, Scope], ast.expr]


class ConstantWriter:
    """Turns values into expressions that make them again.

    Args:
        reference_to: bundles a class or function, and returns an expression for it.
        keeps_zone_rules: whether a time keeps its `ZoneInfo`, or only its offset as in version 0.2.0.

    """

    def __init__(self, reference_to: _ReferenceTo, *, keeps_zone_rules: bool) -> None:
        self._reference_to = reference_to
        self._keeps_zone_rules = keeps_zone_rules

    def write(self, value: object, use: Use, scope: Scope) -> ast.expr:
        """Returns an expression for the value.

        Raises:
            NotByValue: there is no such expression.
            ClassRefused: the value is not constant.

        """
        what = _describe(use, scope)
        if use.name in rebound_in(scope.file):
            raise ClassRefused(f"{what} is set by a `global`, which the group does not keep: keep it on self", use.line)
        expression = self._write_immutable(value, use, scope)
        if expression is not None:
            return expression
        is_state = isinstance(value, MUTABLE) and is_changed(use.name, scope.file)
        if is_state or hasattr(value, "__next__"):
            why = f"{what} is a {type(value).__name__} that changes, which the group does not keep: keep it on self"
            raise ClassRefused(why, use.line)
        if type(value) in CONSTANT_CONTAINERS:
            return self.write_container(value, use, scope)
        if type(value) in _ENCODED_TYPES:
            return self._write_encoded(value)
        # A lock is bundled by its statement instead, and becomes a lock of `threading` in the worker.
        if isinstance(value, ProxyHandle) and value._dthreading_kind not in {"Lock", "RLock"}:
            raise ClassRefused(f"{what} is another object of the group, and a method cannot call those", use.line)
        raise NotByValue(f"{what} is a {type(value).__name__} that no statement at the top of its file makes", use.line)

    def write_container(self, value: Any, use: Use, scope: Scope, *, is_filled: bool = False) -> ast.expr:
        """As `write`, for a list, dict or set that no longer changes and may contain functions and classes.

        `is_filled` says that the container was filled while its module was imported. Its tuples may then contain
        functions and classes too, and each function or class must be a global of its own module.
        """

        def write_all(elements: Iterable[object]) -> list[ast.expr]:
            return [self._write_element(element, use, scope, is_filled=is_filled) for element in elements]

        if type(value) is dict:
            return ast.Dict([*write_all(value)], write_all(value.values()))
        if type(value) is list:
            return ast.List(write_all(value), ast.Load())
        if not value:  # an empty set has no literal
            return call_of("set")
        return ast.Set(write_all(sorted(value, key=_order_in_set)))

    def _write_element(self, value: object, use: Use, scope: Scope, *, is_filled: bool) -> ast.expr:
        if type(value) in CONSTANT_CONTAINERS:
            return self.write_container(value, use, scope, is_filled=is_filled)
        if is_filled and type(value) is tuple:
            return ast.Tuple([self._write_element(part, use, scope, is_filled=True) for part in value], ast.Load())
        if isinstance(value, type | FunctionType | BuiltinFunctionType):
            if is_filled and not _has_global_name(value):
                raise NotByValue(f"{_describe(use, scope)} has a function without a global name", use.line)
            if value.__name__ == "<lambda>":
                raise NotByValue(f"{_describe(use, scope)} has a lambda in it", use.line)
            return self._reference_to(value, use, scope)
        if is_filled:  # under the container's name, `write` would refuse a mutable element as changing
            use = use._replace(name=f"an entry of {use.name}")
        return self.write(value, use, scope)

    def _write_immutable(self, value: Any, use: Use, scope: Scope) -> ast.expr | None:
        """Writes a literal, enum member, immutable collection, frozen dataclass or type alias; else returns None."""
        if isinstance(value, Flag):  # by value, since a combination of flags is no attribute of the class
            return ast.Call(self._reference_to(type(value), use, scope), [ast.Constant(value.value)], [])
        if isinstance(value, Enum):
            return ast.Attribute(self._reference_to(type(value), use, scope), value.name, ast.Load())
        if _is_literal(value):
            return ast.Constant(value)
        if type(value) is tuple:
            return ast.Tuple([self.write(part, use, scope) for part in value], ast.Load())
        if type(value) is frozenset:
            parts = [self.write(part, use, scope) for part in sorted(value, key=repr)]
            return call_of("frozenset", ast.Tuple(parts, ast.Load()))
        if type(value) is frozendict:
            return self._write_frozendict(value, use, scope)
        if isinstance(value, tuple) and hasattr(value, "_fields"):  # a named tuple
            cls = self._reference_to(type(value), use, scope)
            return ast.Call(cls, [self.write(part, use, scope) for part in value], [])
        options = getattr(type(value), "__dataclass_params__", None)
        if options is not None and options.frozen:
            return self._write_dataclass(value, use, scope)
        return self._write_type_alias(value, use, scope)

    def _write_frozendict(self, value: frozendict[object, object], use: Use, scope: Scope) -> ast.expr:
        def write_part(part: object) -> ast.expr:
            if isinstance(part, type | FunctionType | BuiltinFunctionType):
                return self._write_element(part, use, scope, is_filled=False)
            return self.write(part, use, scope)  # which refuses a list or dict that the program changes

        return call_of("frozendict", ast.Dict([*map(write_part, value)], [*map(write_part, value.values())]))

    def _write_dataclass(self, value: Any, use: Use, scope: Scope) -> ast.expr:
        arguments = {field.name: getattr(value, field.name) for field in fields(value) if field.init}
        keywords = [ast.keyword(name, self.write(part, use, scope)) for name, part in arguments.items()]
        return ast.Call(self._reference_to(type(value), use, scope), [], keywords)

    def _write_type_alias(self, value: Any, use: Use, scope: Scope) -> ast.expr | None:
        """Writes a union or a parameterized class. Returns None for other values."""
        if isinstance(value, UnionType) or get_origin(value) is Union:  # `isinstance` takes a tuple in its place
            return ast.Tuple([self._write_class(member, use, scope) for member in get_args(value)], ast.Load())
        if isinstance(get_origin(value), type):  # `list[int]` becomes `list`
            return self._write_class(get_origin(value), use, scope)
        return None

    def _write_encoded(self, value: object) -> ast.expr:
        """Writes the value as bytes, which the worker decodes with its built-in function `$constant`."""
        if not self._keeps_zone_rules:
            value = _without_zone_rules(value)
        return call_of("$constant", ast.Constant(DataCodec({}).dumps(value)))

    def _write_class(self, cls: type, use: Use, scope: Scope) -> ast.expr:
        if cls is NoneType:
            return call_of("type", ast.Constant(None))
        return self._reference_to(get_origin(cls) or cls, use, scope)


def call_of(function: str, *arguments: ast.expr) -> ast.expr:
    """An expression that calls the function of that name."""
    return ast.Call(ast.Name(function, ast.Load()), [*arguments], [])


def _order_in_set(value: object) -> tuple[str, str]:
    """Sorts by `repr`, and functions of the same name by their modules, since their addresses vary."""
    if isinstance(value, FunctionType | BuiltinFunctionType):
        text, _, _ = repr(value).partition(" at 0x")
        return text, str(value.__module__)
    return repr(value), ""


def _describe(use: Use, scope: Scope) -> str:
    """The beginning of a message about the name."""
    return f"{use.name}, which {scope.subject} uses,"


def _without_zone_rules(value: object) -> object:
    """Replaces the `ZoneInfo` of a time with its fixed offset. Returns any other value unchanged."""
    # The class is recognized by its name, which saves importing `zoneinfo`.
    if not isinstance(value, datetime | time) or type(value.tzinfo).__name__ != "ZoneInfo":
        return value
    offset = value.utcoffset()
    return value.replace(tzinfo=None if offset is None else timezone(offset))


def _has_global_name(definition: Callable[..., object]) -> bool:
    """Whether the module of this class or function has it under its own name."""
    return getattr(sys.modules.get(definition.__module__), definition.__name__, None) is definition


def _is_literal(value: object) -> bool:
    if type(value) is float:
        return math.isfinite(value)
    return type(value) in {NoneType, bool, int, str, bytes}
