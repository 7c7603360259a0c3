# SPDX-License-Identifier: Apache-2.0
"""Loads a program into modules and classes. Each program gets its own modules, so two versions of one can coexist."""

from __future__ import annotations

import ast
import builtins
import contextlib
import os
import random
import sys
from abc import ABCMeta
from collections import deque
from collections.abc import Iterator
from enum import Enum
from functools import cache
from importlib.machinery import SourceFileLoader
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final

from dthreading.wire.classes import syntax_trees
from dthreading.wire.classes.data import Data, is_record
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.classes.program import READY, Program
from replicas.classes.library import Clock, Count, Cycle, constant_copy, stable_hash, stand_ins

__all__ = ["PURE", "Loaded"]

PURE: Final = frozenset({
    "abc", "bisect", "collections", "contextlib", "copy", "dataclasses", "decimal", "dthreading", "enum", "fractions",
    "functools", "hashlib", "heapq", "itertools", "json", "math", "operator", "re", "statistics", "string", "typing",
})  # fmt: skip
"""Modules that depend on neither time nor randomness."""

_CONSTANT: Final = frozenset({list, dict, set})
_CACHED: Final = type(cache(len))
_CONTAINERS: Final = (list, dict, set, tuple, bytearray, deque, SimpleNamespace, Count, Cycle)


class _Constant:
    """Replaces an upper-case list, dict or set in a class, and returns a copy at each access."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __get__(self, owner: object, cls: type | None = None) -> Any:
        return constant_copy(self.value)


class Loaded:
    """One loaded program. The constructor raises whatever the program's code raises.

    Args:
        data: what `Program.encode` gave.
        clock: the time that its code sees.
        dates: see `stand_ins`.
        is_alone: whether the worker has this process to itself, so that its modules may go into `sys.modules`.

    """

    def __init__(self, data: bytes, clock: Clock, *, dates: bool, is_alone: bool = False) -> None:
        program = Program.decode(data)
        self.digest = program.digest
        self.is_pure = True
        """Whether it is deterministic, as far as its imports show."""
        self.modules: dict[str, ModuleType] = {}
        self._is_alone = is_alone
        self._stand_ins = stand_ins(clock, dates=dates)
        self._builtins = {**vars(builtins), "__import__": self._import, "hash": stable_hash}
        self._builtins |= {"$copy": constant_copy, "$constant": Data({}).loads}
        self.codes: dict[tuple[str, str], list[CodeType]] = {}
        """The code of all its functions, by module and qualified name."""
        if program.parts:
            self._run([(part.module, _compiled(part.module, part.tree)) for part in program.parts])
        else:
            self._run([(READY, _ready_made())])
            self.is_pure = True
        self.things: dict[str, Any] = {}
        """Classes and functions, by the names under which they are kept."""
        for name, module in self.modules.items():
            self._index(name, vars(module), name)
        self.classes = {name: one for name, one in self.things.items() if isinstance(one, type)}
        self.cls: type = self.classes[program.name]
        self.data = Data({**dict(self._records()), **self.classes}, answers=True)
        self._set_constants(program.origin.constants)
        for name, module in self._stand_ins.items():
            self.things |= {f"{name}.{own}": one for own, one in vars(module).items() if not own.startswith("_")}
        self.names = {id(one): name for name, one in reversed(self.things.items())}
        self.outside = dict(self._outside())
        """Mutable state outside of any instance, by its path."""
        self.constants = {name: one for name, one in self.outside.items() if self._is_unique(one)}
        """The part of `outside` that compares by identity, such as `IDLE = State()`. Images refer to these by name."""

    # --- running its code

    def _run(self, parts: list[tuple[str, CodeType]]) -> None:
        for name, code in parts:
            if name not in self.modules:
                self.modules[name] = ModuleType(name)
                vars(self.modules[name])["__builtins__"] = self._builtins
            for inner in syntax_trees.inner_codes(code):
                self.codes.setdefault((name, inner.co_qualname), []).append(inner)
        self.enter()
        while parts:  # with circular uses, a statement may come before what it needs
            later, errors = [], []
            for name, code in parts:
                try:
                    exec(code, vars(self.modules[name]))  # noqa: S102 - who may add classes is trusted
                except (NameError, ImportError) as error:
                    later.append((name, code))
                    errors.append(error)
            if len(later) == len(parts):
                raise errors[0]
            parts = later

    def _import(self, name: str, names: Any = None, inner: Any = None, wanted: Any = (), level: int = 0) -> Any:
        if wanted and name in self.modules:
            return self.modules[name]
        if name.partition(".")[0] not in PURE:
            self.is_pure = False
        if name in self._stand_ins and not level:
            return self._stand_ins[name if wanted else name.partition(".")[0]]
        return builtins.__import__(name, names, inner, wanted, level)

    def enter(self) -> None:
        """Called before its code runs: puts its modules into `sys.modules`, if `is_alone`."""
        for name, module in self.modules.items() if self._is_alone else ():
            if getattr(sys.modules.get(name), "__spec__", None) is None and name not in {"__main__", READY}:
                sys.modules[name] = module

    # --- what is in it

    def _index(self, module: str, names: dict[str, Any] | Any, owner: str) -> None:
        for name, value in names.items():
            path = f"{owner}.{name}"
            if isinstance(value, Enum) and type(value).__name__ == name:  # `MISSING = object()`
                value = type(value)  # noqa: PLW2901 - it has taken the name of its class
            if isinstance(value, type) and value.__module__ == module and not name.startswith("$"):
                if owner == module or value.__qualname__.endswith(f".{name}"):
                    self.things[path] = value
                    self._index(module, vars(value), path)
            elif isinstance(function := getattr(value, "__func__", value), FunctionType | _CACHED):
                self.things[path] = function

    def _records(self) -> Iterator[tuple[str, type]]:
        """Dataclasses, enums and named tuples of installed packages."""
        for module in self.modules.values():
            for value in vars(module).values():
                if is_record(value) and value.__module__ not in self.modules:
                    yield f"{value.__module__}.{value.__qualname__}", value

    def _set_constants(self, constants: dict[str, bytes]) -> None:
        for path, value in constants.items():
            owner, _, name = path.rpartition(".")
            setattr(self.classes[owner], name, self.data.loads(value))
        for cls in self.classes.values():
            if type(cls) in {type, ABCMeta} and not hasattr(cls, "__class_getitem__"):  # `Generic[T]` was stripped
                cls.__class_getitem__ = classmethod(lambda cls, _: cls)  # type: ignore[attr-defined]
            for name, value in [*vars(cls).items()]:
                if type(value) in _CONSTANT and name.isupper():
                    setattr(cls, name, _Constant(value))

    def _outside(self) -> Iterator[tuple[str, Any]]:
        owners = [(name, vars(module)) for name, module in self.modules.items()]
        owners += [(name, vars(cls)) for name, cls in self.classes.items() if not issubclass(cls, Enum | tuple)]  # type: ignore[misc]
        for owner, names in owners:
            for name, value in names.items():
                if not name.startswith("__"):
                    held = value.value if type(value) is _Constant else value
                    yield from self._mutable_parts(f"{owner}.{name}", held, is_copied=name.isupper())
            for name, field in names.get("__dataclass_fields__", {}).items():
                yield from self._mutable_parts(f"the default of {owner}.{name}", field.default_factory)
        for name, function in self.things.items():
            if isinstance(function, FunctionType) and function.__globals__.get("__builtins__") is self._builtins:
                for value in (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()):
                    if type(value) in {*_CONSTANT, Count, Cycle}:
                        yield f"a default of {name}()", value
                if any(
                    not (callable(one) or own.startswith("_") or own == "reads") for own, one in vars(function).items()
                ):
                    yield f"an attribute of {name}()", vars(function)
                for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
                    with contextlib.suppress(ValueError):  # it is empty
                        if not callable(cell.cell_contents):
                            yield f"the variable {variable} around {name}()", cell

    def _mutable_parts(self, path: str, value: Any, *, is_copied: bool = False) -> Iterator[tuple[str, Any]]:
        """Yields the value if it is mutable and not a library's. For a copied constant, yields the instances in it."""
        if type(value) is tuple or (is_copied and type(value) in _CONSTANT):
            items = value.items() if type(value) is dict else () if type(value) is set else enumerate(value)
            for at, (key, one) in enumerate(items):
                inner = f"{path}[{key!r}]" if isinstance(key, str | int | Enum) else f"{path}[{at}]"
                yield from self._mutable_parts(inner, one, is_copied=is_copied and type(value) is not tuple)
            return
        value = value.__self__ if type(value) is MethodType else value  # `next_id = count().__next__`
        is_ours = isinstance(value, _CONTAINERS) or id(type(value)) in self.names or type(value).__module__ == "queue"
        is_ours |= type(value) is random.Random and value is not random.random.__self__  # type: ignore[attr-defined]
        if is_ours and not is_immutable(value):
            yield path, value

    def _is_unique(self, value: Any) -> bool:
        kind: Any = type(value)
        return kind.__module__ in self.modules and kind.__eq__ is object.__eq__

    def place_of(self, error: BaseException) -> tuple[str, int]:
        """The module and line of the innermost frame of the traceback that is in this program."""
        place, trace = ("", 0), error.__traceback__
        while trace is not None:
            if trace.tb_frame.f_builtins is self._builtins:
                place = trace.tb_frame.f_globals["__name__"], trace.tb_lineno
            trace = trace.tb_next
        return place


def _compiled(module: str, tree: Any) -> CodeType:
    file = f"{module.replace('.', '/')}.py"
    return compile(ast.Module([syntax_trees.tree(tree)], []), file, "exec", dont_inherit=True, optimize=0)


def _ready_made() -> CodeType:
    """The code of `ready`, as installed here. Importing it would load the whole client."""
    file = os.path.join(sys.modules["dthreading"].__path__[0], "objects", "ready.py")  # noqa: PTH118
    code = SourceFileLoader(READY, file).get_code(READY)
    assert code is not None
    return code
