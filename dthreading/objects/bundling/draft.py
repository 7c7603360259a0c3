# SPDX-License-Identifier: Apache-2.0
"""Holds a program while it is being bundled: its statements so far, and the meaning of each name.

The program is for the *worker*, the process beside the leader that runs a replicated class. `Draft` collects it. Two
analyses help to decide what goes in:

- A class attribute such as `SEED = random.random()` would get another value when the class body runs again in a worker.
  `computed_attributes` finds these attributes, so that their values can be sent too.
- A module may fill a container while it is imported, as when a decorator adds each function to a dict. Once the import
  is over, that container is a constant, although the source changes it. `filling_statements` recognizes it.
"""

import ast
import contextlib
import sys
from abc import ABCMeta
from collections.abc import Iterator
from types import FrameType
from typing import Any, Final, NamedTuple

from dthreading.errors import ClassRefused, NotPlain
from dthreading.objects.bundling.module_globals import (
    assigned_attributes,
    assigned_names,
    changed_by,
    is_changed,
    is_in_every_worker,
    package_of,
    set_up_of,
)
from dthreading.objects.bundling.rewriting import locals_of
from dthreading.objects.bundling.source import parse
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.program import Part
from dthreading.wire.classes.syntax_trees import encode_tree

# --- Class attributes whose values may differ in another process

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
    """Whether the statement is an assignment that mentions `environ` or `getenv`, of whatever module."""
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


# --- The draft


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
    """The mistakes of an earlier draft of the same class, which the next draft avoids.

    They are corrected only where they occur, since doing so for all classes would change their digests.
    """

    clashing: frozenset[str] = frozenset()
    """The names that several functions or classes have: see `binder`."""
    missing: frozenset[GlobalName] = frozenset()
    """The globals that are used only by a class body which also assigns that name, as in `LIMIT = LIMIT`."""


class Draft:
    """The statements of one program. Their order and form decide its digest, so they must not change."""

    def __init__(self, corrections: Corrections, *, is_exact: bool = True, writes_frozendicts: bool = True) -> None:
        self.is_exact = is_exact
        """The argument of `bundler.pack`, which explains it."""
        self.writes_frozendicts = writes_frozendicts
        """This is also an argument of `bundler.pack`."""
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
        restored = "parts", "classes", "definitions", "bound", "closure_names", "class_sources", "last_written"
        copies = {name: getattr(self, name).copy() for name in restored}
        try:
            yield
        except ClassRefused:
            vars(self).update(copies)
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
        """Returns the encoded values of the computed class attributes that are plain data, by their dotted names."""
        codec = DataCodec(self.classes)
        class_names = {cls: name for name, cls in self.classes.items()}
        constants = {}
        for source in self.class_sources:
            for name, value in computed_attributes(source):
                with contextlib.suppress(NotPlain):
                    constants[f"{class_names[source.cls]}.{name}"] = codec.dumps(value, exactly=True)
        return constants


# --- Containers that a module fills while it is imported

WHILE_DEFINED: Final = frozenset({"__init_subclass__", "__set_name__"})
"""Hooks that run while classes are defined, and so do the same in every worker."""

_Function = ast.FunctionDef | ast.AsyncFunctionDef


def filling_statements(name: str, file: str) -> list[ast.stmt] | None:
    """Returns the top-level statements that fill the container `name`. The caller may modify the trees.

    A statement may do that directly or through a *filler*. A filler is a top-level function that changes the container,
    directly or through other fillers, or a class that changes it in one of the hooks in `WHILE_DEFINED`.

    Returns None if anything else may change the container. The list is empty if the file's own import adds nothing.
    """
    body = parse(file).body
    fillers = _fillers(name, body)
    if fillers is None:
        return None
    statements = [statement for statement in body if _fills_at_import(statement, name, set(fillers))]
    if any(map(_is_for_main, statements)):
        return None  # the contents depend on whether the file is run or imported
    used_names: set[str] = set()
    for statement in (*statements, *fillers.values()):
        used_names |= _names_in(statement)
    for filler_name, filler in fillers.items():
        if filler_name not in used_names and not _is_for_importers(filler):
            return None  # the import does not call it, so it is meant to be called later
    return statements


def is_registry(name: str, file: str) -> bool:
    """Whether the class attribute of that name is changed, but only by the definitions of subclasses."""
    if not is_changed(name, file):
        return False
    statements = filling_statements(name, file)
    return statements is not None and all(isinstance(statement, ast.ClassDef) for statement in statements)


def is_running_before(file: str, line: int) -> bool:
    """Whether this thread is running the top-level code of that file, and has not passed that line yet."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - the only way to see how far an import is
    while frame is not None:
        if frame.f_code.co_name == "<module>" and frame.f_code.co_filename == file:
            return frame.f_lineno <= line
        frame = frame.f_back
    return False


def _fillers(name: str, body: list[ast.stmt]) -> dict[str, ast.stmt] | None:
    """Returns the fillers among the top-level statements, by name (see `filling_statements`).

    Returns None if other code changes the container, such as an ordinary method, which may run after the import.
    """
    fillers: dict[str, ast.stmt] = {}
    while True:  # until there are no more, since whatever uses a filler is a filler too
        before = len(fillers)
        for statement in body:
            filling = [function for function in _outer_functions(statement) if _body_fills(function, name, fillers)]
            if filling and not _can_be_filler(statement, filling):
                return None
            if isinstance(statement, _Function | ast.ClassDef) and (filling or _inherits_hook(statement, fillers)):
                fillers[statement.name] = statement
        if len(fillers) == before:
            return fillers


def _can_be_filler(statement: ast.stmt, filling: list[_Function | ast.Lambda]) -> bool:
    """Whether the statement is a function, or a class in which all the `filling` functions are hooks."""
    if isinstance(statement, ast.ClassDef):
        return all(isinstance(function, _Function) and function.name in WHILE_DEFINED for function in filling)
    return isinstance(statement, _Function)


def _inherits_hook(statement: ast.stmt, fillers: dict[str, ast.stmt]) -> bool:
    """Whether the statement defines a subclass of one of the fillers."""
    if not isinstance(statement, ast.ClassDef):
        return False
    return any(_class_names(fillers) & _names_in(base) for base in statement.bases)


def _class_names(fillers: dict[str, ast.stmt]) -> set[str]:
    return {filler.name for filler in fillers.values() if isinstance(filler, ast.ClassDef)}


def _fills_at_import(statement: ast.stmt, name: str, filler_names: set[str]) -> bool:
    return any(_fills(part, name, filler_names) for part in _parts_run_at_import(statement))


def _body_fills(function: _Function | ast.Lambda, name: str, fillers: dict[str, ast.stmt]) -> bool:
    """Whether calling the function changes the container. Its local names hide fillers of the same name."""
    body = [function.body] if isinstance(function, ast.Lambda) else function.body
    visible_functions = fillers.keys() - _class_names(fillers) - locals_of(function)
    return any(_fills(part, name, visible_functions) for part in body)


def _fills(tree: ast.AST, name: str, filler_names: set[str]) -> bool:
    """Whether the code changes the container, or mentions one of the fillers."""
    return name in changed_by(tree) or not filler_names.isdisjoint(_names_in(tree))


def _outer_functions(tree: ast.AST) -> list[_Function | ast.Lambda]:
    """Returns the functions and lambdas in the tree that are not inside another function."""
    if isinstance(tree, _Function | ast.Lambda):
        return [tree]
    return [function for inner in ast.iter_child_nodes(tree) for function in _outer_functions(inner)]


def _parts_run_at_import(statement: ast.stmt) -> list[ast.AST]:
    """Returns the parts of a statement that run when the statement does: all but the bodies of functions."""
    if isinstance(statement, _Function):
        return [*statement.decorator_list]
    if isinstance(statement, ast.ClassDef):
        inner = [part for member in statement.body for part in _parts_run_at_import(member)]
        return [*statement.decorator_list, *statement.bases, *inner]
    return [statement]


def _names_in(tree: ast.AST) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}


def _is_for_main(statement: ast.stmt) -> bool:
    """Whether the statement is `if __name__ == "__main__":` or similar."""
    return isinstance(statement, ast.If) and "__name__" in _names_in(statement.test)


def _is_for_importers(filler: ast.stmt) -> bool:
    """Whether other modules are likely to use the filler while they are imported.

    That is so for a class, and for what looks like a decorator: it returns its argument or an inner function.
    """
    if not isinstance(filler, _Function):
        return True
    parameters = {parameter.arg for parameter in filler.args.args}
    inner_functions = {statement.name for statement in filler.body if isinstance(statement, _Function)}
    match filler.body[-1]:
        case ast.Return(value=ast.Name(id=returned)):
            return returned in parameters or returned in inner_functions
    return False
