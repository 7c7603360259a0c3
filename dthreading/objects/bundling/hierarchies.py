# SPDX-License-Identifier: Apache-2.0
"""Finds the subclasses that code depends on without naming them, through `isinstance` or `__subclasses__`."""

import ast
import builtins
import sys
from abc import ABCMeta
from collections.abc import Iterator
from typing import NamedTuple

from dthreading.objects.bundling.globals_rewriter import resolve
from dthreading.objects.bundling.scopes import Scope
from dthreading.objects.bundling.source_files import parse

__all__ = ["Registration", "all_subclasses", "listed_subclasses", "registrations", "tested_classes"]


class Registration(NamedTuple):
    """The top-level statement `base.register(subclass)`."""

    statement: ast.stmt
    base: type
    subclass: type


def tested_classes(statement: ast.stmt, scope: Scope) -> Iterator[type]:
    """Yields the abstract base classes that the statement passes to `isinstance` or `issubclass`, or matches."""
    for node in ast.walk(statement):
        match node:
            case ast.Call(func=ast.Name(id="isinstance" | "issubclass"), args=[_, tested]) | ast.MatchClass(cls=tested):
                values = [resolve(part, scope.names) for part in ast.walk(tested)]
                yield from (value for value in values if isinstance(value, ABCMeta))


def registrations(scope: Scope) -> Iterator[Registration]:
    """Yields the virtual subclasses that the scope's file registers."""
    for statement in parse(scope.file).body:
        match statement:
            case ast.Expr(value=ast.Call(func=ast.Attribute(value=owner, attr="register"), args=[argument])):
                base = resolve(owner, scope.names)
                if not isinstance(base, ABCMeta) or getattr(base.register, "__func__", None) is not ABCMeta.register:
                    continue
                subclass = resolve(argument, vars(builtins) | scope.names)
                if isinstance(subclass, type):
                    yield Registration(statement, base, subclass)


def listed_subclasses(statements: list[tuple[ast.stmt, Scope]]) -> Iterator[type]:
    """Yields the user's top-level classes below each of the user's classes whose `__subclasses__` is read."""
    for node, scope in _reachable_nodes(statements):
        match node:
            case ast.Attribute(value=ast.Name(id="cls"), attr="__subclasses__"):
                base = scope.names.get(scope.subject)
            case ast.Attribute(value=owner, attr="__subclasses__"):
                base = resolve(owner, scope.names)
            case _:
                continue
        if isinstance(base, type) and scope.is_user_module(base.__module__):
            for cls in all_subclasses(base):
                # This also leaves out a class that was replaced, as by `dataclass(slots=True)`, and may be collected.
                is_global = getattr(sys.modules.get(cls.__module__), cls.__name__, None) is cls
                if is_global and scope.is_user_module(cls.__module__):
                    yield cls


def _reachable_nodes(statements: list[tuple[ast.stmt, Scope]]) -> Iterator[tuple[ast.AST, Scope]]:
    """Yields all nodes but those of class methods and static methods that only the caller's process can run."""
    mentioned: set[str] = set()
    pending: list[tuple[ast.AST, Scope]] = [*statements]
    while True:
        skipped = []
        for node, scope in pending:  # the list grows meanwhile
            match node:
                case ast.FunctionDef(name=name, decorator_list=[ast.Name(id="classmethod" | "staticmethod")]):
                    is_hook = name.endswith("_")
                    if not is_hook and mentioned.isdisjoint({name, "getattr"}):
                        skipped.append((node, scope))
                        continue
                case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                    mentioned.add(name)
            yield node, scope
            pending += [(child, scope) for child in ast.iter_child_nodes(node)]
        if len(skipped) == len(pending):
            return
        pending = [*skipped]


def all_subclasses(cls: type) -> list[type]:
    """The direct and indirect subclasses, breadth first."""
    subclasses: list[type] = type.__subclasses__(cls)
    for subclass in subclasses:  # the list grows meanwhile
        subclasses += type.__subclasses__(subclass)
    return subclasses
