# SPDX-License-Identifier: Apache-2.0
"""Looks up the methods of a class, with their guards, and its `@at` and `@left` methods."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cached_property
from inspect import Parameter
from typing import Any

from dthreading.wire.classes.marks import ATTRIBUTE, is_public, is_wrapped_method, parameters_of
from replicas.classes.images import CallRefused

__all__ = ["GuardedMethod", "Methods"]


class _Function:
    """A function that is called with a list of one value for each parameter."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        self.parameters = parameters_of(function)
        self._is_simple = all(one.kind <= Parameter.POSITIONAL_OR_KEYWORD for one in self.parameters)

    def call(self, me: Any, values: list[Any]) -> Any:
        """Calls it."""
        if self._is_simple:
            return self.function(me, *values)
        arguments: list[Any] = []
        named: dict[str, Any] = {}
        for parameter, value in zip(self.parameters, values, strict=True):
            match parameter.kind:
                case Parameter.VAR_POSITIONAL:
                    arguments += value
                case Parameter.VAR_KEYWORD:
                    named |= value
                case Parameter.KEYWORD_ONLY:
                    named[parameter.name] = value
                case _:
                    arguments.append(value)
        return self.function(me, *arguments, **named)


class GuardedMethod(_Function):
    """A method and its guard."""

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        super().__init__(function)
        self.name = name
        guard = getattr(function, "__dict__", {}).get("when")
        self.guard = None if guard is None else _Function(guard)
        names = [parameter.name for parameter in self.parameters]
        self.looks_at = [names.index(one.name) for one in self.guard.parameters] if self.guard else []
        """Which of its arguments the guard takes."""

    def values(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> list[Any]:
        """Binds ordinary arguments to one value for each parameter."""
        bound = inspect.Signature(self.parameters).bind(*arguments, **named)
        bound.apply_defaults()
        return list(bound.arguments.values())


class Methods:
    """The methods of one class."""

    def __init__(self, cls: type) -> None:
        self._cls = cls
        self._found: dict[str, GuardedMethod] = {}
        marked = [one for name in dir(cls) if inspect.isfunction(one := inspect.getattr_static(cls, name, None))]
        self.left = [one for one in marked if "left" in vars(one)]
        self.at = [one for one in marked if "at" in vars(one)]

    def find(self, name: str, *, private: bool = False) -> GuardedMethod:
        """The method of that name; for "name=", the property's setter. With the prefix `ATTRIBUTE`, a method that reads
        or sets that attribute. Raises Refusal if callers have no such method.
        """
        method = self._found.get(name)
        if method is None and name.startswith(ATTRIBUTE) and not name.startswith(f"{ATTRIBUTE}_"):
            return GuardedMethod(name, _accessor(name.removeprefix(ATTRIBUTE)))  # not cached: callers choose the names
        if method is None and (function := self._function(name)) is not None:
            method = self._found[name] = GuardedMethod(name, function)
        if method is None or not (private or is_public(name)):
            raise CallRefused("type", f"{self._cls.__name__} has no method {name[:64]!r} in the group")
        return method

    def _function(self, name: str) -> Any:
        found = inspect.getattr_static(self._cls, name.removesuffix("="), None)
        if isinstance(found, property):
            return found.fset if name.endswith("=") else found.fget
        if isinstance(found, cached_property):
            return lambda me: getattr(me, name)
        if is_wrapped_method(found):
            return lambda me, /, *arguments, **named: getattr(me, name)(*arguments, **named)
        is_function = not isinstance(found, staticmethod | classmethod) and inspect.isfunction(inspect.unwrap(found))
        return found if is_function else None


def _accessor(name: str) -> Callable[..., Any]:
    """A function that reads the attribute; or sets it, for "name="."""
    if name.endswith("="):
        return lambda me, value: setattr(me, name.removesuffix("="), value)
    return lambda me: getattr(me, name)
