# SPDX-License-Identifier: Apache-2.0
"""Finds the class attributes whose values may differ when the class body runs again, in another process."""

import ast
from abc import ABCMeta
from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading.objects.bundling.statements import assigned_attributes, assigned_names, set_up_of

__all__ = ["ClassSource", "computed_attributes", "environment_attributes"]

_GENERATED_PREFIXES: Final = ("__", "_abc_", "_field")
"""The prefixes of the attributes that Python, `abc` and `NamedTuple` add to a class."""


class ClassSource(NamedTuple):
    """A class, and the statement that defines it in `file`."""

    cls: type
    statement: ast.ClassDef
    file: str


def computed_attributes(source: ClassSource) -> Iterator[tuple[str, object]]:
    """Yields the name and value of each attribute that is computed, or assigned again after the class is made."""
    if type(source.cls) not in {type, ABCMeta}:  # another metaclass, such as that of enums, manages the attributes
        return
    literal = [inner for inner in source.statement.body if not _has_call(inner) and not _reads_environment(inner)]
    fixed = {node.id for node in assigned_names(*literal)}
    fixed -= assigned_attributes(*set_up_of(source.cls.__name__, source.file))
    for name, value in vars(source.cls).items():
        if name not in fixed and not name.startswith(_GENERATED_PREFIXES):
            yield name, value


def environment_attributes(source: ClassSource) -> Iterator[tuple[str, object]]:
    """Yields the name and value of each attribute that is read from an environment variable."""
    for node in assigned_names(*filter(_reads_environment, source.statement.body)):
        if node.id in vars(source.cls):
            yield node.id, vars(source.cls)[node.id]


def _reads_environment(statement: ast.stmt) -> bool:
    """Whether it is an assignment that mentions `environ` or `getenv`, of whatever module."""
    if not isinstance(statement, ast.Assign | ast.AnnAssign):
        return False
    for node in ast.walk(statement):
        match node:
            case ast.Name(id="environ" | "getenv") | ast.Attribute(attr="environ" | "getenv"):
                return True
    return False


def _has_call(statement: ast.stmt) -> bool:
    """Whether running the statement calls anything. Defining a method does not count."""
    if isinstance(statement, ast.FunctionDef):
        return False
    return any(isinstance(node, ast.Call) for node in ast.walk(statement))
