# SPDX-License-Identifier: Apache-2.0
"""A program while it is bundled: the statements so far, and what each of their names means.

The *worker* is the process beside the leader that will run these statements.
"""

import ast
import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from dthreading.errors import ClassRefused
from dthreading.objects.bundling.class_attributes import ClassSource, computed_attributes
from dthreading.objects.bundling.own_modules import is_in_every_worker, package_of
from dthreading.wire.classes.data import DataCodec, NotPlain
from dthreading.wire.classes.program import Part
from dthreading.wire.classes.syntax_trees import encode_tree

__all__ = ["Corrections", "Draft", "GlobalName", "NameBinding"]


class GlobalName(NamedTuple):
    """A name at the top of a module, as a worker has it."""

    module: str
    name: str

    def __str__(self) -> str:
        return f"{self.module}.{self.name}"


class NameBinding(NamedTuple):
    """A generated statement, and the value that it is meant to give to a name."""

    name: GlobalName
    value: Any
    statement: ast.stmt
    part: Part


class Corrections(NamedTuple):
    """What an earlier draft of the same class has got wrong. Applied to all classes, these would change digests."""

    clashing: frozenset[str] = frozenset()
    """The names that several functions or classes have: see `name_clashes`."""
    missing: frozenset[GlobalName] = frozenset()
    """The globals that are used only by a class body which also assigns that name, as in `LIMIT = LIMIT`."""


class Draft:
    """The statements of one program. Their order and form decide its digest, so they must not change."""

    def __init__(self, corrections: Corrections, *, is_exact: bool = True) -> None:
        self.is_exact = is_exact
        """See `bundler.pack`."""
        self.corrections = corrections
        self.parts: list[Part] = []
        self.classes: dict[str, type] = {}
        """The classes whose instances may be passed and returned, and the sentinels, by their dotted names."""
        self.packages: set[str] = set()
        """The packages that a worker needs beyond the standard library."""
        self.definitions: dict[int, GlobalName] = {}
        """The name of each bundled class, function and sentinel, by its id."""
        self.bound: dict[GlobalName, object] = {}
        """The value of each name."""
        self.closure_names: set[GlobalName] = set()
        """The names that were closure variables."""
        self.class_sources: list[ClassSource] = []
        """The classes whose attributes may be computed."""
        self._set_up: list[Part] = []
        """The statements that were passed to `append_set_up`."""
        self._keep_alive: list[object] = []
        """References that keep the ids in `definitions` from being reused."""
        self.bindings: dict[int, NameBinding] = {}
        """The generated statements, by the id of their part."""
        self.references: dict[ast.AST, NameBinding] = {}
        """For each result of `reference_to`, the binding that it is meant to read."""
        self.used: dict[GlobalName, object] = {}
        """The value that the code expects under each name that it uses."""
        self.last_written: dict[GlobalName, object] = {}
        """The value that the latest definition or generated statement gives to each name."""
        self.shadowed: set[GlobalName] = set()
        """The globals that a class body reads before it assigns the same name."""

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Undoes the block's statements and bindings if it raises ClassRefused.

        The attributes that are not restored only grow. An extra entry in one of them adds no statement.
        """
        parts = self.parts.copy()
        classes = self.classes.copy()
        definitions = self.definitions.copy()
        bound = self.bound.copy()
        closure_names = self.closure_names.copy()
        class_sources = self.class_sources.copy()
        last_written = self.last_written.copy()
        try:
            yield
        except ClassRefused:
            self.parts = parts
            self.classes = classes
            self.definitions = definitions
            self.bound = bound
            self.closure_names = closure_names
            self.class_sources = class_sources
            self.last_written = last_written
            raise

    def define(self, name: GlobalName, target: object) -> None:
        """Records that the program defines this class, function or sentinel under that name."""
        self._keep_alive.append(target)
        self.definitions[id(target)] = name
        self.bound[name] = target

    def append(self, part: Part) -> None:
        """Appends a statement of the user's, unless it is there already as set-up."""
        is_present = part in self._set_up and part in self.parts  # a failed transaction may have removed it
        if not is_present:
            self.parts.append(part)

    def append_set_up(self, part: Part) -> None:
        """Appends a statement that modifies a value after it is made.

        It may also be needed as a definition: a decorated function that the class calls. It must run only once, and in
        the order of the set-up, so it replaces an earlier copy and excludes a later one.
        """
        self._set_up.append(part)
        self.parts = [other for other in self.parts if other != part]
        self.parts.append(part)

    def bind(self, name: GlobalName, value: object, statement: ast.stmt) -> None:
        """Appends a generated statement that binds the name to `value`."""
        self._keep_alive.append(value)
        self.bound[name] = value
        self.last_written[name] = value
        statement.lineno = 1  # `encode_tree` needs a line, and a generated statement has none
        part = Part(name.module, encode_tree(statement))
        self.parts.append(part)
        self.bindings[id(part)] = NameBinding(name, value, statement, part)

    def reference_to(self, name: GlobalName) -> ast.expr:
        """Returns an expression that reads a generated name, and records what that name means now."""
        node = ast.Name(name.name, ast.Load())
        for part in reversed(self.parts):
            binding = self.bindings.get(id(part))
            if binding is not None and binding.name == name:
                self.references[node] = binding
                break
        return node

    def assign(self, name: GlobalName, value: object, expression: ast.expr) -> None:
        """Binds the name to `value` by an assignment of `expression`."""
        self.bind(name, value, ast.Assign([ast.Name(name.name, ast.Store())], expression))

    def import_from(self, name: GlobalName, value: object, original: GlobalName) -> None:
        """Binds the name to `value` by importing `original`."""
        self.bind(name, value, ast.ImportFrom(original.module, [ast.alias(original.name, name.name)], level=0))

    def add_class(self, name: str, cls: type) -> None:
        """Adds the class and its nested classes to `classes`."""
        self.classes[name] = cls
        for inner_name, inner in vars(cls).items():
            if isinstance(inner, type) and inner.__qualname__ == f"{cls.__qualname__}.{inner_name}":
                self.add_class(f"{name}.{inner_name}", inner)

    def require(self, module: str) -> None:
        """Records that a worker has to import this module."""
        if not is_in_every_worker(module):
            self.packages.add(package_of(module))

    def encode_constants(self) -> dict[str, bytes]:
        """The computed class attributes that are plain data, by their dotted names."""
        codec = DataCodec(self.classes)
        class_names = {cls: name for name, cls in self.classes.items()}
        constants = {}
        for source in self.class_sources:
            for name, value in computed_attributes(source):
                with contextlib.suppress(NotPlain):
                    constants[f"{class_names[source.cls]}.{name}"] = codec.dumps(value, exactly=True)
        return constants
