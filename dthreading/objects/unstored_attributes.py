# SPDX-License-Identifier: Apache-2.0
"""Finds the attributes that a class may lose because a library's `__reduce__` decides what is stored of it.

The `__reduce__` of `random.Random`, for example, keeps only the generator's state. A subclass that counts its draws in
`self.count` would lose that count at a restart. The worker cannot add the attributes to the pickle: loading such a
pickle runs `__init__` again, and programs rely on what that makes anew. So `refusal_of_reduce` refuses such a class.

Some attributes are sure to have their values again after a load that runs `__init__` and `__setstate__`, and give no
reason for a refusal. `unharmed_attributes` finds them in the source of the class. Whatever it does not recognize counts
as state, so a doubt leads to a refusal.
"""

import ast
import builtins
import sys
from collections.abc import Iterator
from enum import IntEnum
from types import FunctionType, ModuleType
from typing import Final

from dthreading.errors import ClassRefused
from dthreading.objects.bundling.module_globals import is_own
from dthreading.objects.bundling.source import closed_over, definition_of
from dthreading.objects.class_info import Refusal
from dthreading.wire.classes.c_bases import is_container
from dthreading.wire.classes.instance_parts import attribute_names, has_computed_names

_CALLING_INIT: Final = frozenset({"random", "sortedcontainers"})
"""The packages whose `__reduce__` is known to make a load call `__init__`."""
_CALLING_SETSTATE: Final = frozenset({"random"})
"""The packages whose `__reduce__` is known to make a load call `__setstate__`."""

_SCALARS: Final = frozenset({bool, bytes, complex, float, int, str, type(None)})
_COPYING: Final = frozenset({dict, frozenset, list, range, set, sorted, tuple})
_REDUCING: Final = frozenset({bool, bytes, float, int, len, max, min, str, sum})
_READING_METHODS: Final = frozenset({"choice", "choices", "sample"})
"""The methods of `Random` that do not change their arguments."""
_READING_OWN_METHODS: Final = frozenset({"count", "get", "index", "items", "keys", "values"})
"""The methods of lists and dicts that do not change them."""


class _Value(IntEnum):
    """The kind of value that an expression gives. Unless it is UNKNOWN, each evaluation gives the same value."""

    IMMUTABLE = 0
    FLAT = 1  # a container of immutable values
    OPAQUE = 2
    UNKNOWN = 3


class _Method:
    """The syntax tree of one method, with queries about how it uses the attributes of `self`."""

    def __init__(self, node: ast.FunctionDef, cls: type, outer: dict[str, object]) -> None:
        self.node = node
        self._private_prefix = f"_{cls.__name__.lstrip('_')}"
        self._self = next((argument.arg for argument in node.args.posonlyargs + node.args.args), None)
        self._parents = {child: parent for parent in ast.walk(node) for child in ast.iter_child_nodes(parent)}
        local = {name.arg for name in self._parents if isinstance(name, ast.arg)}
        local |= {name.id for name in self._parents if isinstance(name, ast.Name) and type(name.ctx) is ast.Store}
        self._outer = {name: value for name, value in outer.items() if name not in local}

    def _is_self(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Name) and node.id == self._self

    def uses(self) -> Iterator[ast.Attribute]:
        """Yields the node of each `self.name` in the method."""
        return (node for node in self._parents if isinstance(node, ast.Attribute) and self._is_self(node.value))

    def name_of(self, use: ast.Attribute) -> str:
        """Returns the attribute's name, with the prefix that Python gives to a private one."""
        is_private = use.attr.startswith("__") and not use.attr.endswith("__")
        return self._private_prefix + use.attr if is_private else use.attr

    def leaks_self(self) -> bool:
        """Whether other code, or another variable, may get the instance."""
        return any(
            self._is_self(node) and not isinstance(parent, ast.Attribute | ast.Subscript) and not self._reads(node)
            for node, parent in self._parents.items()
        )

    def assigned(self, use: ast.Attribute) -> ast.expr | None:
        """Returns the assigned expression, if this use is the only target of an assignment outside any block."""
        match statement := self._parents[use]:
            case ast.Assign(targets=[target], value=value) | ast.AnnAssign(target=target, value=value):
                return value if target is use and statement in self.node.body else None
        return None

    def keeps(self, use: ast.Attribute, value: _Value) -> bool:
        """Whether this use leaves the attribute unchanged, given the kind of value that the attribute has."""
        if type(use.ctx) is not ast.Load:
            return False
        if value is _Value.OPAQUE:
            return isinstance(self._parents[use], ast.Compare)
        match self._parents[use]:
            case ast.Attribute(attr=method) if method in _READING_OWN_METHODS:
                return True
        return value is _Value.IMMUTABLE or self._reads(use)

    def _reads(self, node: ast.AST) -> bool:
        """Whether the code around `node` only reads the elements of that container."""
        match self._parents[node]:
            case ast.Subscript(ctx=ast.Load()) | ast.Compare() | ast.For() | ast.comprehension() | ast.FormattedValue():
                return True
            case ast.Call(func=ast.Attribute(value=owner, attr=method)):
                return self._is_self(owner) and method in _READING_METHODS
            case ast.Call(func=function):
                return self._is_among(function, _COPYING | _REDUCING)
        return False

    def _is_among(self, function: ast.expr, functions: frozenset[object]) -> bool:
        return isinstance(function, ast.Name) and any(self._outer.get(function.id) is one for one in functions)

    def value_of(self, node: ast.AST, counters: frozenset[str] = frozenset()) -> _Value:
        """Classifies the value of an expression. `counters` are the variables of the comprehensions around it."""
        if isinstance(node, ast.Name | ast.Attribute):
            return _Value.IMMUTABLE if isinstance(node, ast.Name) and node.id in counters else self._global(node)
        parts: list[ast.AST] = [part for part in ast.iter_child_nodes(node) if isinstance(part, ast.expr)]
        sources: list[ast.AST] = []
        least = _Value.IMMUTABLE
        match node:
            case ast.Constant() | ast.BinOp() | ast.UnaryOp() | ast.Tuple() | ast.JoinedStr() | ast.FormattedValue():
                pass
            case ast.List() | ast.Set() | ast.Dict():
                least = _Value.FLAT
            case ast.ListComp(generators=[loop]) | ast.SetComp(generators=[loop]) | ast.DictComp(generators=[loop]):
                counters |= {name.id for name in ast.walk(loop.target) if isinstance(name, ast.Name)}
                parts, sources, least = [*parts, *loop.ifs], [loop.iter], _Value.FLAT
            case ast.Call(func=function, keywords=[]) if self._is_among(function, _COPYING | _REDUCING):
                parts, sources = [], [*node.args]
                least = _Value.FLAT if self._is_among(function, _COPYING) else _Value.IMMUTABLE
            case _:
                return _Value.UNKNOWN
        is_known = all(self.value_of(part, counters) is _Value.IMMUTABLE for part in parts)
        is_known &= all(self.value_of(source, counters) <= _Value.FLAT for source in sources)
        return least if is_known else _Value.UNKNOWN

    def _global(self, node: ast.expr) -> _Value:
        """Classifies the value of a global, or of a module's attribute. A class may change neither."""
        names = self._outer
        if isinstance(node, ast.Attribute):
            module = names.get(node.value.id) if isinstance(node.value, ast.Name) else None
            names, name = vars(module) if type(module) is ModuleType else {}, node.attr
        else:
            name = ast.unparse(node)
        if name not in names:
            return _Value.UNKNOWN
        return _Value.IMMUTABLE if type(names[name]) in _SCALARS else _Value.OPAQUE


def _is_wrapped(member: object, name: str) -> bool:
    return isinstance(member, FunctionType) and member.__code__.co_name != name


def _methods_of(cls: type) -> list[_Method] | None:
    """Returns the methods of the class; None if it has fields, or code that is not written in it as plain methods."""
    try:
        definition, _ = definition_of(cls)
    except ClassRefused:
        return None
    if not isinstance(definition, ast.ClassDef) or "__slots__" in vars(cls):
        return None
    outer = vars(builtins) | getattr(sys.modules.get(cls.__module__), "__dict__", {}) | closed_over(cls)
    methods = []
    for statement in definition.body:
        match statement:
            case ast.FunctionDef() if not _is_wrapped(vars(cls).get(statement.name), statement.name):
                methods.append(_Method(statement, cls, outer))
            case ast.Expr(value=ast.Constant()) | ast.Assign(value=ast.Constant()) | ast.Pass():
                pass
            case _:
                return None
    return methods


def unharmed_attributes(classes: list[type], names: set[str], library: str) -> set[str]:
    """Returns those of `names` that a load does not harm. `classes` are the user's class and its own bases.

    Such an attribute is set only on other objects; or `__setstate__` sets it, which is the author's choice; or
    `__init__` gives it a constant that no method changes. `library` is the package whose `__reduce__` applies.
    """
    methods: list[_Method] = []
    for cls in classes:
        if (more := _methods_of(cls)) is None:
            return set()
        methods += more
    uses: dict[str, list[tuple[_Method, ast.Attribute]]] = {name: [] for name in names}
    for method in methods:
        for use in method.uses():
            uses.get(method.name_of(use), []).append((method, use))
    restored = {name for name in names if any(_sets(*use, "__setstate__") for use in uses[name])}
    if library not in _CALLING_SETSTATE:
        restored = set()
    if has_computed_names(classes) or any(method.leaks_self() for method in methods):
        return restored
    if library not in _CALLING_INIT:
        return {name for name in names if not uses[name]}
    return restored | {name for name in names if _is_constant(uses[name]) and not _is_descriptor(classes, name)}


def _sets(method: _Method, use: ast.Attribute, within: str) -> ast.expr | None:
    """Returns the expression that this use assigns, if it is a plain assignment in the method named `within`."""
    return method.assigned(use) if method.node.name == within else None


def _is_constant(uses: list[tuple[_Method, ast.Attribute]]) -> bool:
    """Whether these uses of an attribute at most give it a constant in `__init__`, and never change it."""
    initial = {use: method.value_of(value) for method, use in uses if (value := _sets(method, use, "__init__"))}
    kind = max(initial.values(), default=_Value.IMMUTABLE)
    return kind is not _Value.UNKNOWN and all(use in initial or method.keeps(use, kind) for method, use in uses)


def _is_descriptor(classes: list[type], name: str) -> bool:
    """Whether an assignment runs a property's setter, which may do anything."""
    return any(isinstance(vars(cls).get(name), property) for cls in classes)


_KEEP_ATTRIBUTES: Final = frozenset({"array", "builtins", "functools"})
"""The modules whose classes put an instance's `__dict__` into its pickle."""


def refusal_of_reduce(cls: type, written: list[type]) -> Refusal | None:
    """Returns the reason why `cls` is refused, or None. `written` are that class and its bases, without proxies."""
    if any(map(is_container, written)):  # a worker takes these apart itself
        return None
    names: dict[str, object] = {"__name__": cls.__module__}
    own = [base for base in written if is_own(sys.modules.get(base.__module__), names)]
    reducing = [base for base in written if base is not object and {"__reduce__", "__reduce_ex__"} & vars(base).keys()]
    if not reducing or reducing[0] in own:
        return None
    module = reducing[0].__module__
    own_members = {name for base in own for name in vars(base)}
    if module in _KEEP_ATTRIBUTES and "__slots__" not in own_members:
        return None
    if module == "random" and {"getstate", "setstate"} <= own_members:  # `Random.__reduce__` leaves it to these
        return None
    attributes = attribute_names(own) - attribute_names([base for base in written if base not in own])
    if not attributes:
        return None
    lost = attributes - unharmed_attributes(own, attributes, module.partition(".")[0])
    names_lost = ", ".join(sorted(lost)) or "an assigned attribute"
    library = reducing[0].__name__
    why = (
        f"{cls.__name__} is stored by {library}.__reduce__, so it would lose {names_lost} after a"
        f" call that raises, or a restart. Keep a {library} on self instead of deriving from it. If __init__() is meant"
        " to make them anew, write `def __reduce__(self): return super().__reduce__()`. To keep them in objects that"
        " are stored already, raise the version, store them by a __reduce__ and a __setstate__ that also takes the"
        " former state, and give them their first values in upgrade()"
    )
    return Refusal(why, allows_reads=True, allows_methods=not lost)
