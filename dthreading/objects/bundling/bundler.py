# SPDX-License-Identifier: Apache-2.0
"""Bundles a live class into the program that a worker loads: its source, that of the user's functions and classes which
it uses, their constants, and imports of everything else. The rest of the user's code is not sent.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import dis
import math
import re
import sys
from abc import ABCMeta
from collections.abc import Iterator, Mapping
from dataclasses import fields
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from importlib import import_module
from importlib.util import resolve_name
from inspect import unwrap
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType, NoneType, UnionType
from typing import Any, Final, NamedTuple, NewType, TypeVar, Union, get_args, get_origin, is_typeddict

from dthreading._client.proxies.proxy import Proxy
from dthreading._system.modules.module_names import file_of, module_name
from dthreading.objects.bundling.filled_tables import filling_statements, is_registry, is_running_before
from dthreading.objects.bundling.source import (
    assigned_attributes,
    assigned_names,
    binding_of,
    cell_binding,
    changed_by,
    closed_over,
    definition_of,
    functions_of,
    is_changed,
    rebound_in,
    registered_with,
    set_up_of,
)
from dthreading.objects.bundling.stripped_source import SHARED, annotated, is_in_every_worker, is_own, strip
from dthreading.objects.bundling.validation import MUTABLE, check_attributes, check_methods, check_stores
from dthreading.wire.classes import marks
from dthreading.wire.classes.data import MARK_MEMBER, Data, NotPlain, is_record
from dthreading.wire.classes.program import READY, Origin, Part, Program
from dthreading.wire.classes.syntax_trees import Refusal, plain

__all__ = ["RELEASED", "ForwardReference", "Packed", "pack", "plain_class"]

PLAIN: Final = "__plain__"
"""The attribute in which a replicated class keeps the undecorated class."""

RELEASED: Final = f"{READY}_released"
"""The module with the earlier source of ready-made classes, which is bundled as if it were `READY`."""

_IMMUTABLE: Final = (Decimal, Fraction, datetime, date, time, timedelta, timezone)

_OBJECTS: Final = "dthreading.objects"

_PUBLIC_MODULES: Final = (
    "abc", "bisect", "collections", "collections.abc", "contextlib", "copy", "dataclasses", "datetime", "decimal",
    "enum", "fractions", "functools", "heapq", "itertools", "json", "math", "operator", "random", "string", "time",
    "typing",
)  # fmt: skip
"""The modules in which a function or class is looked for first: its `__module__` differs between versions of Python."""


class ForwardReference(Refusal):
    """The class uses something that its module defines further down."""


class Packed(NamedTuple):
    """A program, and what this process knows of it."""

    program: Program
    classes: dict[str, type]
    """The classes whose instances may travel, by the names that a worker has for them."""
    origin: Origin
    packages: frozenset[str]
    """What it imports outside the standard library; and NumPy, if its annotations name that."""

    @property
    def needs_packages(self) -> bool:
        """Whether a worker needs more than the standard library."""
        return bool(self.packages)


class _NoValue(Refusal):
    """A name cannot be bundled by its value; the statement that assigns it may do instead."""


def plain_class(cls: Any) -> Any:
    """The class as it was written."""
    return vars(cls).get(PLAIN, cls) if isinstance(cls, type) else cls


def pack(cls: type, released: Mapping[str, type] | None = None) -> Packed:
    """Raises Refusal for the first thing that the group could not keep. With `released`, the result is that of version
    0.2.0: those classes take the place of the ready-made ones of their names, and constants lose time zone rules.
    """
    check_methods(cls)
    bundler = _Bundler(released or {})
    name = bundler.take(cls)
    bundler.check_tables()
    program = Program(name, tuple(bundler.parts))
    return Packed(program, bundler.classes, Origin(dict(bundler.constants())), frozenset(bundler.packages))


class _Use(NamedTuple):
    """A name that a definition uses and does not define."""

    name: str
    line: int


class _Bundler:
    def __init__(self, released: Mapping[str, type]) -> None:
        self._released = released
        self.parts: list[Part] = []
        self.classes: dict[str, type] = {}
        self._taken: dict[int, tuple[str, str]] = {}
        """By id, the module and name of each bundled class and function."""
        self._bound: dict[tuple[str, str], object] = {}
        """What each name of each module means."""
        self._closed: set[tuple[str, str]] = set()
        """The names that are closure variables."""
        self._kept: list[object] = []
        """References that keep the ids in `_taken` from being reused."""
        self._computed: list[tuple[type, ast.ClassDef, str]] = []
        self._set_up: list[Part] = []
        self._tables: list[tuple[str, str, int]] = []
        """Module, name and size of the containers that a worker fills again."""
        self._places: list[tuple[str, int]] = []
        """File and line of each bundled definition; the first is the replicated class's."""
        self.packages: set[str] = set()

    def take(self, thing: Any) -> str:
        """Bundles a class or function with all that it uses. Returns the name that it has in a worker."""
        known = self._taken.get(id(thing))
        if known is not None:
            return ".".join(known)
        written = thing if isinstance(thing, type) else unwrap(thing)  # a decorator may have wrapped it
        if written.__module__ == READY:
            written = self._released.get(written.__name__, written)
        statement, file = definition_of(written)
        self._places.append((file, statement.lineno))
        sample = written if isinstance(written, FunctionType) else next(functions_of(written), None)
        names = sample.__globals__ if sample is not None else vars(import_module(thing.__module__))
        closed = closed_over(written)
        module = READY if written.__module__ == RELEASED else module_name(names) or "__main__"
        name = thing.__name__ if thing.__name__ != "<lambda>" else statement.targets[0].id  # type: ignore[union-attr]
        self._kept.append(thing)
        self._taken[id(thing)] = module, name
        self._bound[module, name] = thing
        where = _Where(module, {**names, **closed}, file, name, frozenset(closed))
        with _in_file(file):
            self._take_statement(thing, statement, where)
            for registered in registered_with(name, file) if hasattr(thing, "registry") else ():
                self._take_statement(None, registered, where)
        return f"{module}.{name}"

    def _take_statement(self, thing: Any, statement: Any, where: _Where, *, sets_up: bool = False) -> None:
        for found in annotated(statement, where.names):
            self._take_data(found, where)
        is_typed = isinstance(thing, type) and _is_typed(thing, where.names)
        if isinstance(thing, type):
            if isinstance(statement, ast.ClassDef) and not is_typed:
                check_attributes(thing, statement, where.file)
                self._computed.append((thing, statement, where.file))
                self._take_settings(thing, statement, where)
            self._note_classes(thing, where.module, thing.__name__)
        check_stores(statement, where.names, where.own if isinstance(thing, type) else "")
        typed = [_Use(one, statement.lineno) for one in _in_annotations(statement) if is_typed and one in where.names]
        changed = [name for name in changed_by(statement) if type(where.names.get(name)) in SHARED]
        filled = frozenset(name for name in changed if filling_statements(name, where.file) is not None)
        stripped = strip(statement, where.names, typed=is_typed, filled=filled)
        where = where._replace(attributes=_attributes(stripped))
        for use in (*_uses(stripped), *typed):
            if use.name != where.own:
                self._need(use, where)
        for node in ast.walk(stripped):
            if isinstance(node, ast.Import | ast.ImportFrom):
                self._imports(getattr(node, "module", None) or node.names[0].name)
        part = Part(where.module, plain(stripped))
        if sets_up:  # once, and in the order of its file, though the class may call it too
            self._set_up.append(part)
            self.parts = [one for one in self.parts if one != part]
        if part not in self._set_up or part not in self.parts:
            self.parts.append(part)
        if isinstance(thing, type):
            self._take_registered(thing, where)

    def _take_settings(self, cls: type, statement: ast.ClassDef, where: _Where) -> None:
        """Adds the class attributes that come from the environment as constants that nothing reads. So two programs
        that differ in one have different digests, and the error names it.
        """
        settings = [] if self._released else assigned_names(*filter(_reads_environment, statement.body))
        for name in [node.id for node in settings if node.id in vars(cls)]:
            use, value = _Use(f"{cls.__name__}.{name}", statement.lineno), vars(cls)[name]
            with contextlib.suppress(Refusal), self._transaction():
                self._assign(where, use.name, value, self._constant(value, use, where))

    def _take_registered(self, cls: type, where: _Where) -> None:
        """Bundles all subclasses of a class that keeps a table of them."""
        tables = [name for name, value in vars(cls).items() if isinstance(value, MUTABLE)]
        for name in [name for name in tables if "__init_subclass__" in vars(cls) and is_registry(name, where.file)]:
            self._check_filled(_Use(name, 0), where)
            pending: list[type] = type.__subclasses__(cls)
            for subclass in pending:
                pending += type.__subclasses__(subclass)
                self.take(subclass)

    @staticmethod
    def _check_filled(use: _Use, where: _Where) -> list[ast.stmt]:
        """The statements that fill a container at import. Raises ForwardReference unless they have all run."""
        statements = filling_statements(use.name, where.file) or []
        if statements and is_running_before(where.file, last := statements[-1].end_lineno or 0):
            why = f"{where.own} uses {use.name}, which is still being filled in line {last}: use the object after that"
            raise ForwardReference(why, use.line)
        return statements

    def constants(self) -> Iterator[tuple[str, bytes]]:
        """The class attributes that are computed, so that running the class body again might give other values."""
        data, names = Data(self.classes), {cls: name for name, cls in self.classes.items()}
        for cls, statement, file in self._computed:
            literal = [inner for inner in statement.body if not _has_call(inner) and not _reads_environment(inner)]
            fixed = {node.id for node in assigned_names(*literal)}
            fixed -= assigned_attributes(*set_up_of(cls.__name__, file))
            for name, value in vars(cls).items() if type(cls) in {type, ABCMeta} else ():
                if name not in fixed and not name.startswith(("__", "_abc_", "_field")):
                    with contextlib.suppress(NotPlain):
                        yield f"{names[cls]}.{name}", data.dumps(value, exactly=True)

    def _note_classes(self, cls: type, module: str, name: str) -> None:
        self.classes[f"{module}.{name}"] = cls
        for inner_name, inner in vars(cls).items():
            if isinstance(inner, type) and inner.__qualname__ == f"{cls.__qualname__}.{inner_name}":
                self._note_classes(inner, module, f"{name}.{inner_name}")

    def _take_data(self, found: Any, where: _Where) -> None:
        """Bundles the user's classes that an annotation names, since their instances may be passed."""
        for part in get_args(found):  # Thing = Order | Job
            self._take_data(part, where)
        found = plain_class(found)
        if str(getattr(found, "__module__", "")).partition(".")[0] == "numpy":
            self.packages.add("numpy")
        if not isinstance(found, type) or _is_stdlib(found) or id(found) in self._taken:
            return
        if found.__qualname__.rpartition(".")[0].rpartition(".")[2] not in {"", "<locals>"}:
            return  # it comes with the class around it
        if where.is_users(found.__module__):
            with contextlib.suppress(*() if is_record(found) else (Refusal,)), self._transaction():
                self.take(found)
        elif is_record(found):
            self._named(found, _Use("", 0), where)

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        """Rolls the bundle back if the body raises Refusal."""
        before = [*self.parts], {**self.classes}, {**self._taken}, {**self._bound}, {*self._closed}, [*self._computed]
        try:
            yield
        except Refusal:
            self.parts, self.classes, self._taken, self._bound, self._closed, self._computed = before
            raise

    # --- names

    def _need(self, use: _Use, where: _Where) -> None:
        """Bundles or imports whatever a used name refers to."""
        name = use.name
        if name not in where.names:
            if not hasattr(builtins, name):
                raise ForwardReference(f"{where.own} uses {name}, which is not there yet: define it above", use.line)
            return
        value = plain_class(where.names[name])
        known = self._bound.get((where.module, name), value)
        if isinstance(value, ModuleType):
            self._import_inner(value, use, where)
        if known is value and (where.module, name) in self._bound:
            return
        if name in where.closed:
            self._closed.add((where.module, name))
        if (where.module, name) in self._closed and known != value:  # a worker has one namespace per module
            why = f"{where.own} uses {name}, which means something else in another text: pass it as an argument"
            raise _NoValue(why, use.line)
        if self._is_filled(value, name, where):
            self._take_filled(value, use, where)
            return
        try:
            with self._transaction():
                self._by_value(value, use, where)
        except _NoValue:
            if name in where.closed or not self._by_statement(value, use, where):
                raise

    @staticmethod
    def _is_filled(value: Any, name: str, where: _Where) -> bool:
        """Whether the name is that of a container which its file changes, but only while it is imported."""
        if not isinstance(value, MUTABLE) or name in where.closed or not is_changed(name, where.file):
            return False
        return name not in rebound_in(where.file) and filling_statements(name, where.file) is not None

    def _take_filled(self, table: Any, use: _Use, where: _Where) -> None:
        """Bundles such a container by its contents; if those have no names, by the statements that fill it."""
        name, statements = use.name, self._check_filled(use, where)
        with contextlib.suppress(_NoValue), self._transaction():
            if type(table) in SHARED:
                self._assign(where, name, table, _call(type(table).__name__))  # for the decorators that fill it
                self._assign(where, name, table, self._shared(table, use, where, is_filled=True))
                return
        binding = binding_of(name, where.file)
        if not isinstance(binding, ast.Assign):
            raise Refusal(f"{name}, which {where.own} uses, is filled in two files: fill it where it is made", use.line)
        self._bound[where.module, name] = table
        where = where._replace(own=name, closed=frozenset())
        self._take_statement(None, binding, where)
        for statement in statements:
            if isinstance(statement, ast.ClassDef) and statement.name in where.names:
                self._need(_Use(statement.name, statement.lineno), where)
            else:
                self._take_statement(None, statement, where, sets_up=True)
        self._tables.append((where.module, name, len(table)))

    def check_tables(self) -> None:
        """Adds statements that raise unless the containers which a worker fills again have their size here."""
        for module, name, size in self._tables:
            why = f"{name} is also filled outside of its file: put only named functions and plain data into it"
            check = ast.parse(f"if len({name}) != {size}: raise NameError({why!r})")  # which the worker tries again
            self.parts.append(Part(module, plain(check.body[0])))

    def _by_value(self, value: Any, use: _Use, where: _Where) -> None:
        name = use.name
        if isinstance(value, ModuleType):
            known = _OBJECTS if value is marks else value.__name__
            self._imports(known)
            self._add(where, name, value, ast.Import([ast.alias(known, name)]))
        elif is_typeddict(value):
            self._assign(where, name, value, ast.Name("dict", ast.Load()))
        elif isinstance(value, TypeVar):
            self._assign(where, name, value, ast.Constant(None))
        elif isinstance(value, NewType):  # which gives back what it is given
            self._assign(where, name, value, ast.parse("lambda value: value", mode="eval").body)
        elif (origin := _origin_of(value, use, where)) is not None:
            module, imported = origin
            self._imports(module)
            if is_record(value):
                self.classes[f"{value.__module__}.{value.__qualname__}"] = value
            self._add(where, name, value, ast.ImportFrom(module, [ast.alias(imported, name)], 0))
        elif type(value) is object or _has_source(value):
            if type(value) is object:
                self._take_sentinel(value, use, where)
            elif "<locals>" in value.__qualname__ and _is_hidden(value, name, where):
                raise _NoValue(f"{name}() is made by another function", use.line)
            else:
                self.take(value)
            module, original = self._taken[id(value)]
            if (module, original) != (where.module, name):
                self._add(where, name, value, ast.ImportFrom(module, [ast.alias(original, name)], 0))
        else:
            self._assign(where, name, value, self._constant(value, use, where))

    def _by_statement(self, value: Any, use: _Use, where: _Where) -> bool:
        """Bundles the statement that makes the value (a pattern, a logger, an instance). False: there is none."""
        where = where._replace(file=cell_binding(use.name, where.file, where.names))
        name, statement = use.name, binding_of(use.name, where.file)
        module, original = where.names.get(f"${name}", (None, name))
        if module is None and isinstance(statement, ast.ImportFrom):
            dotted = resolve_name("." * statement.level + (statement.module or ""), where.names.get("__package__"))
            module, original = sys.modules.get(dotted), statement.names[0].name
        if module is None:
            if statement is None:
                return False
            self._bound[where.module, name] = value
            if isinstance(statement, ast.Assign) and is_own(sys.modules.get(type(value).__module__), where.names):
                self._take_data(type(value), where)
            where = where._replace(own=name, closed=frozenset())
            self._take_statement(None, statement, where)
            self._take_set_up(value, statement, where)
            return True
        defined_in = module.__name__
        if is_own(module, where.names):
            defined_in = module_name(vars(module)) or defined_in
            file = file_of(vars(module)) or ""
            with _in_file(file):
                self._need(_Use(original, 0), _Where(defined_in, {**vars(module)}, file, where.own))
        else:
            self._imports(defined_in)
        self._add(where, name, value, ast.ImportFrom(defined_in, [ast.alias(original, name)], 0))
        return True

    def _take_set_up(self, value: Any, made: ast.stmt, where: _Where) -> None:
        """Bundles the statements that modify the value before the class is defined. Logging set-up is
        left to the worker.
        """
        file, line = self._places[0]
        defined_in = type(value).__module__
        for statement in set_up_of(where.own, where.file) if defined_in != "logging" else ():
            if statement.lineno < made.lineno or (where.file == file and statement.lineno > line):
                continue
            # A web application's routes are not sent.
            if where.is_users(defined_in) or not isinstance(statement, ast.FunctionDef):
                self._take_statement(None, statement, where, sets_up=True)

    def _take_sentinel(self, sentinel: object, use: _Use, where: _Where) -> None:
        """Bundles a sentinel, `MISSING = object()`, as an enum with one member."""
        if id(sentinel) in self._taken:
            return
        name = use.name
        kind: Any = ast.parse(f"class {name}:\n {MARK_MEMBER} = 0").body[0]
        kind.bases = [self._named(Enum, use, where)]
        self._add(where, name, sentinel, kind)
        member = ast.Attribute(ast.Name(name, ast.Load()), MARK_MEMBER, ast.Load())
        self._assign(where, name, sentinel, member)
        self._taken[id(sentinel)] = where.module, name
        self.classes[f"{where.module}.{name}"] = sentinel  # type: ignore[assignment]

    def _import_inner(self, module: ModuleType, use: _Use, where: _Where) -> None:
        """`xml.dom.Node` takes an import of `xml.dom`."""
        for path in where.attributes.get(use.name, ()):
            inner = f"{module.__name__}.{path}"
            if inner in {f"{_OBJECTS}.{one}" for one in ("named", "reset", "within")}:
                raise Refusal(
                    f"{where.own} uses {path}(), and a method cannot call other objects of the group", use.line
                )
            is_new = (where.module, f"${inner}") not in self._bound and inner not in {*_PUBLIC_MODULES, _OBJECTS}
            if is_new and inner in sys.modules and not is_own(module, where.names):
                self._add(where, f"${inner}", module, ast.Import([ast.alias(inner, f"${inner}")]))

    def _imports(self, module: str) -> None:
        if not is_in_every_worker(module):
            self.packages.add(module.partition(".")[0])

    def _assign(self, where: _Where, name: str, value: object, expression: ast.expr) -> None:
        self._add(where, name, value, ast.Assign([ast.Name(name, ast.Store())], expression))

    def _add(self, where: _Where, name: str, value: object, statement: ast.stmt) -> None:
        self._kept.append(value)
        self._bound[where.module, name] = value
        statement.lineno = 1
        self.parts.append(Part(where.module, plain(statement)))

    def _constant(self, value: Any, use: _Use, where: _Where) -> ast.expr:
        what = f"{use.name}, which {where.own} uses,"
        if use.name in rebound_in(where.file):
            raise Refusal(f"{what} is set by a `global`, which the group does not keep: keep it on self", use.line)
        if isinstance(value, Flag):
            return ast.Call(self._named(type(value), use, where), [ast.Constant(value.value)], [])
        if isinstance(value, Enum):
            return ast.Attribute(self._named(type(value), use, where), value.name, ast.Load())
        if value is None or type(value) in {bool, int, str, bytes} or (type(value) is float and math.isfinite(value)):
            return ast.Constant(value)
        if type(value) is tuple:
            return ast.Tuple([self._constant(part, use, where) for part in value], ast.Load())
        if type(value) is frozenset:
            parts = [self._constant(part, use, where) for part in sorted(value, key=repr)]
            return _call("frozenset", ast.Tuple(parts, ast.Load()))
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            cls = self._named(type(value), use, where)
            parts = [self._constant(part, use, where) for part in value]
            return ast.Call(cls, parts, [])
        if (how := getattr(value, "__dataclass_params__", None)) is not None and how.frozen:
            given = {field.name: getattr(value, field.name) for field in fields(value) if field.init}
            keywords = [ast.keyword(name, self._constant(one, use, where)) for name, one in given.items()]
            return ast.Call(self._named(type(value), use, where), [], keywords)
        if isinstance(value, UnionType) or get_origin(value) is Union:  # for isinstance()
            return ast.Tuple([self._class(one, use, where) for one in get_args(value)], ast.Load())
        if isinstance(get_origin(value), type):
            return self._class(get_origin(value), use, where)
        is_state = isinstance(value, MUTABLE) and is_changed(use.name, where.file)
        if is_state or hasattr(value, "__next__"):
            why = f"{what} is a {type(value).__name__} that changes, which the group does not keep: keep it on self"
            raise Refusal(why, use.line)
        if type(value) in SHARED:
            return self._shared(value, use, where)
        if type(value) in {float, *_IMMUTABLE}:
            if self._released and type(getattr(value, "tzinfo", None)).__name__ == "ZoneInfo":
                value = value.replace(tzinfo=None if (offset := value.utcoffset()) is None else timezone(offset))
            return _call("$constant", ast.Constant(Data({}).dumps(value)))
        if isinstance(value, Proxy) and value._proxy_kind not in {"Lock", "RLock"}:  # noqa: SLF001
            raise Refusal(f"{what} is another object of the group, and a method cannot call those", use.line)
        raise _NoValue(f"{what} is a {type(value).__name__} that no statement at the top of its file makes", use.line)

    def _class(self, cls: Any, use: _Use, where: _Where) -> ast.expr:
        if cls is NoneType:
            return _call("type", ast.Constant(None))
        return self._named(get_origin(cls) or cls, use, where)

    def _shared(self, value: Any, use: _Use, where: _Where, *, is_filled: bool = False) -> ast.expr:
        """As `_constant`, for a list, dict or set that no longer changes and may contain functions and classes."""

        def part(one: Any) -> ast.expr:
            if type(one) in SHARED:
                return self._shared(one, use, where, is_filled=is_filled)
            if is_filled and type(one) is tuple:
                return ast.Tuple([part(inner) for inner in one], ast.Load())
            if not isinstance(one, type | FunctionType | BuiltinFunctionType):
                return self._constant(one, use._replace(name=f"an entry of {use.name}") if is_filled else use, where)
            if is_filled and getattr(sys.modules.get(one.__module__), one.__name__, None) is not one:
                raise _NoValue(f"{use.name}, which {where.own} uses, has a function without a global name", use.line)
            if one.__name__ == "<lambda>":
                raise _NoValue(f"{use.name}, which {where.own} uses, has a lambda in it", use.line)
            return self._named(one, use, where)

        if type(value) is dict:
            return ast.Dict([part(key) for key in value], [part(one) for one in value.values()])
        if type(value) is list:
            return ast.List([part(one) for one in value], ast.Load())
        return ast.Set([part(one) for one in sorted(value, key=repr)]) if value else _call("set")

    def _named(self, thing: Any, use: _Use, where: _Where) -> ast.expr:
        """An expression for this class or function, under a name that nothing can shadow."""
        own = thing.__name__
        if thing.__module__ == "builtins" and vars(builtins).get(own) is thing:
            return ast.Name(own, ast.Load())
        name = f"${own}"
        self._need(_Use(name, use.line), where._replace(names={name: thing, "__name__": where.names.get("__name__")}))
        return ast.Name(name, ast.Load())


class _Where(NamedTuple):
    """The definition in which a name is used."""

    module: str
    names: dict[str, Any]
    file: str
    own: str
    """The name of the class or function that is defined."""
    closed: frozenset[str] = frozenset()
    """Which of the names are closure variables."""
    attributes: dict[str, list[str]] = {}  # noqa: RUF012 - never changed
    """By name, the attribute paths that the definition reads from it: "dom" and "dom.Node"."""

    def is_users(self, module: str) -> bool:
        """Whether that module is this definition's, or another one of the user's."""
        return module == self.names.get("__name__") or is_own(sys.modules.get(module), self.names)


@contextlib.contextmanager
def _in_file(file: str) -> Iterator[None]:
    """Adds the file to a Refusal from the body, if that names a line but no file."""
    try:
        yield
    except Refusal as refusal:
        if refusal.file or not refusal.line:
            raise
        raise type(refusal)(refusal.why, refusal.line, file) from None


def _call(function: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(ast.Name(function, ast.Load()), [*arguments], [])


def _attributes(statement: ast.stmt) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for node in ast.walk(statement):
        if isinstance(node, ast.Attribute):
            name, _, path = ast.unparse(node).partition(".")
            found.setdefault(name, []).append(path)
    return found


def _in_annotations(statement: ast.stmt) -> list[str]:
    annotations = [ast.unparse(one.annotation) for one in ast.walk(statement) if isinstance(one, ast.AnnAssign)]
    return re.findall(r"(?<![\w.])\w+", " ".join(annotations))


def _reads_environment(statement: ast.stmt) -> bool:
    names = {getattr(node, "attr", None) or getattr(node, "id", None) for node in ast.walk(statement)}
    return isinstance(statement, ast.Assign | ast.AnnAssign) and not names.isdisjoint({"environ", "getenv"})


def _has_call(statement: ast.stmt) -> bool:
    return not isinstance(statement, ast.FunctionDef) and any(isinstance(one, ast.Call) for one in ast.walk(statement))


def _is_hidden(made: Any, name: str, where: _Where) -> bool:
    """Whether a locally defined function is a decorator's wrapper for that name, or a lambda assigned to it."""
    statement = None if name in where.closed else binding_of(name, where.file)
    return isinstance(statement, ast.FunctionDef) or (statement is not None and made.__name__ == "<lambda>")


def _is_typed(cls: type, names: dict[str, Any]) -> bool:
    """Whether a third-party package took part in making the class, and may have read its annotations."""
    modules = {one.__module__ for one in (*cls.__mro__, *type(cls).__mro__)} - {cls.__module__, names.get("__name__")}
    foreign = [one for one in modules if not is_in_every_worker(one)]
    return hasattr(cls, "__attrs_attrs__") or not all(is_own(sys.modules.get(one), names) for one in foreign)


def _origin_of(value: Any, use: _Use, where: _Where) -> tuple[str, str] | None:
    """The module from which a worker imports a function or class, and its name there. None: its source is bundled."""
    name = getattr(value, "__name__", None)
    if not callable(value) or not isinstance(name, str):
        return None
    defined_in = getattr(value, "__module__", None) or ""
    if defined_in == marks.__name__:
        return _OBJECTS, name
    if where.is_users(defined_in) or defined_in == READY:
        return None
    if defined_in.partition(".")[0] == "dthreading" and not defined_in.endswith(".errors"):
        if not (isinstance(value, type) and issubclass(value, Proxy)):
            raise Refusal(f"{where.own} uses {name}(), and a method cannot call other objects of the group", use.line)
        return "queue" if name.endswith("Queue") else "threading", name  # nobody shares what is inside an object
    near = [defined_in, defined_in.lstrip("_"), defined_in.partition(".")[0]]
    for module in (*[one for one in near if one in _PUBLIC_MODULES], *_PUBLIC_MODULES, *reversed(near)):
        if getattr(sys.modules.get(module), name, None) is value:
            return module, name
    if _has_source(value) and defined_in in sys.modules:
        raise _NoValue(f"{use.name}, which {where.own} uses, is nothing that {defined_in} has by name", use.line)
    return None


def _has_source(value: Any) -> bool:
    """Whether it is a class or a Python function, decorated or not, other than a built-in one."""
    if isinstance(value, type):
        return value.__module__ != "builtins"
    return isinstance(getattr(value, "__wrapped__", value), FunctionType)


def _is_stdlib(thing: Any) -> bool:
    """Whether it is a function or class of the standard library, whose source differs between versions."""
    defined_in = getattr(thing, "__module__", None) or ""
    return isinstance(thing, type | FunctionType) and defined_in.partition(".")[0] in sys.stdlib_module_names


def _uses(statement: ast.stmt) -> list[_Use]:
    """The global names that a statement uses and does not define, read from its bytecode."""
    code = compile(ast.fix_missing_locations(ast.Module([statement], [])), "<names>", "exec", dont_inherit=True)
    seen: dict[str, int] = {}
    pending = [code]
    while pending:
        code = pending.pop()
        made = frozenset(one.argval for one in dis.get_instructions(code) if one.opname == "STORE_NAME")
        for one in dis.get_instructions(code):
            if one.opname in {"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"} and one.argval not in made:
                line = (one.positions.lineno if one.positions else None) or statement.lineno
                seen.setdefault(one.argval, line)
        pending += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
    return [_Use(name, line) for name, line in seen.items() if not name.startswith(("__", "$"))]
