# SPDX-License-Identifier: Apache-2.0
"""Refuses valid Python that a replicated class cannot use: state that the group would not keep, methods that callers
could not call, and waits that would never end. What the source does not show, the worker detects at run time.
"""

from __future__ import annotations

import ast
import dis
import inspect
import sys
from collections import deque
from contextlib import contextmanager
from types import FunctionType, ModuleType
from typing import Any, Final

from dthreading.objects.bundling.filled_tables import WHILE_DEFINED, is_registry
from dthreading.objects.bundling.source import assigned_attributes, closed_over, is_changed
from dthreading.objects.bundling.stripped_source import is_own
from dthreading.wire.classes.data import made_of
from dthreading.wire.classes.marks import is_public, parameters_of, signature_of
from dthreading.wire.classes.syntax_trees import Refusal

__all__ = ["MUTABLE", "check_attributes", "check_methods", "check_stores"]

MUTABLE: Final = (list, dict, set, bytearray, deque)

_MANAGING: Final = contextmanager(lambda: iter(())).__code__
"""The code of the wrapper that `@contextmanager` makes."""


def check_methods(cls: type) -> None:
    """Raises Refusal for the first thing that callers could not use."""
    if (data := made_of(cls)) or issubclass(cls, tuple):
        name = (data or tuple).__name__
        raise Refusal(f"{cls.__name__} is a kind of {name}, whose own methods cannot be called there: keep one on self")
    for name in dir(cls):
        method = inspect.getattr_static(cls, name, None)
        if isinstance(method, FunctionType) and (why := _problem(method, cls)):
            code = inspect.unwrap(method).__code__
            raise Refusal(why, code.co_firstlineno, code.co_filename)


def _problem(method: FunctionType, cls: type) -> str:
    name, marks = method.__name__, vars(method)
    if method.__code__ is _MANAGING and not name.startswith("_"):
        return (
            f"{name}() would return a context manager, which cannot be sent: write it outside of the class, as a"
            " function that calls one method before and another one after"
        )
    if (inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)) and is_public(name):
        return f"calls of an object happen one after the other, so write {name}() without async"
    if variable := _closure_state(method, cls):
        return f"{name}() changes the variable {variable} around it, which the group does not keep: keep it on self"
    if (guard := marks.get("when")) is not None:
        has = [one.name for one in parameters_of(method)]
        if missing := [one.name for one in parameters_of(guard) if one.name not in has]:
            return f"the guard of {name}() asks for {missing[0]!r}, and the method's arguments are: " + (
                ", ".join(has) or "none"
            )
    for mark, given in (("at", ()), ("left", ("",))):
        if mark in marks:
            try:
                signature_of(method).bind(None, *given)
            except TypeError:
                wanted = "who has left, and nothing else" if given else "nothing"
                return f"{name}() is called by itself, as @{mark} says, and given {wanted}"
    if "at" in marks and not callable(marks["at"]):
        return f"@at above {name}() takes a function that says when: @at(lambda self: self.ends)"
    for base in cls.__mro__:
        former: Any = vars(base).get(name)
        for mark in ("when", "at", "left"):
            if isinstance(former, FunctionType) and mark in vars(former) and mark not in marks:
                return f"{name}() takes the place of one with @{mark} in {base.__name__}: write that above it, too"
    return ""


def _closure_state(function: Any, cls: type) -> str:
    """The name of a closure variable in which a user's decorator keeps state between calls; else ""."""
    while isinstance(function, FunctionType):
        code, defined_in = function.__code__, sys.modules.get(function.__globals__.get("__name__", ""))
        if is_own(defined_in, {"__name__": cls.__module__}):
            stored = {one.argval for one in dis.get_instructions(code) if one.opname == "STORE_DEREF"}
            for name, value in closed_over(function).items():
                if name in stored or (isinstance(value, MUTABLE) and is_changed(name, code.co_filename)):
                    return name
        function = getattr(function, "__wrapped__", None)
    return ""


def check_stores(statement: ast.stmt, names: dict[str, Any], own: str) -> None:
    """Raises Refusal if the code assigns to a global, or to an attribute of a class or module.

    Args:
        statement: a class or function.
        names: what its names mean.
        own: the class that it defines.

    """
    early = [one for one in ast.walk(statement) if getattr(one, "name", "") in WHILE_DEFINED]
    excused = {node for one in early for node in ast.walk(one)}
    for node in ast.walk(statement):
        if node in excused:
            continue
        if isinstance(node, ast.Global):
            raise Refusal(f"{node.names[0]} is a global, which the group does not keep: keep it on self", node.lineno)
        if not isinstance(node, ast.Attribute) or isinstance(node.ctx, ast.Load):
            continue
        match node.value:
            case ast.Name(id=name) if name in {own, "cls"} or isinstance(names.get(name), type | ModuleType):
                where = name
            case ast.Call(func=ast.Name(id="type")) | ast.Attribute(attr="__class__"):
                where = "the class"
            case _:
                continue
        why = f"{node.attr} is set on {where}, which the group does not keep: keep it on self"
        raise Refusal(why, getattr(node, "lineno", 0))


def check_attributes(cls: type, statement: ast.ClassDef, file: str) -> None:
    """Raises Refusal for class attributes that all instances would share and the group could not keep."""
    for inner in statement.body:
        targets = inner.targets if isinstance(inner, ast.Assign) else [getattr(inner, "target", None)]
        for name in [target.id for target in targets if isinstance(target, ast.Name)]:
            value = vars(cls).get(name)
            if type(value) is object:
                why = f"{cls.__name__}.{name} is an object(), which cannot be sent from there: make it above the class"
                raise Refusal(why, inner.lineno)
            if "__init_subclass__" in vars(cls) and is_registry(name, file):
                continue
            if isinstance(value, MUTABLE) and is_changed(name, file) and name not in assigned_attributes(statement):
                why = f"{cls.__name__}.{name} is a {type(value).__name__} that all its objects would share, and the"
                raise Refusal(f"{why} group does not keep: make it in __init__", inner.lineno)
