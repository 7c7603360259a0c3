# SPDX-License-Identifier: Apache-2.0
"""Runs the statements of a program in modules of its own, so that several versions of a class can coexist.

A *program* is a user's class with the statements that it needs (`wire/classes/program.py`). Its code runs with its own
builtins, whose `__import__` returns *stand-ins* for a few standard modules (`library.py`).
"""

import ast
import builtins
import functools
import os
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import SourceFileLoader
from types import CodeType, ModuleType, SimpleNamespace
from typing import Final, NamedTuple

from dthreading.wire.classes import syntax_trees
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.program import READY, Program
from replicas.classes.library import constant_copy, stable_hash

__all__ = ["PURE", "ProgramModules"]

PURE: Final = frozenset({
    "abc", "bisect", "collections", "contextlib", "copy", "dataclasses", "decimal", "dthreading", "enum", "fractions",
    "functools", "hashlib", "heapq", "itertools", "json", "math", "operator", "re", "statistics", "string", "typing",
})  # fmt: skip
"""Modules that depend on neither time nor randomness."""


class _Statement(NamedTuple):
    module: str
    code: CodeType


class ProgramModules:
    """The modules of one program. The constructor raises whatever the program's code raises.

    Args:
        program: the statements to run.
        stand_ins: the modules that replace those of their names.
        is_alone: whether the worker has this process to itself, so that the modules may go into `sys.modules`.

    """

    def __init__(self, program: Program, stand_ins: dict[str, ModuleType], *, is_alone: bool) -> None:
        self.by_name: dict[str, ModuleType] = {}
        self.codes: dict[tuple[str, str], list[CodeType]] = {}
        """The code of all functions, by module and qualified name. Several may share a name, as lambdas do."""
        self.is_pure = True
        """Whether the program is deterministic, as far as its imports have shown."""
        self.builtins = {**vars(builtins), "__import__": self._import, "hash": stable_hash}
        """Identifies the program's functions and frames, since they alone have these builtins."""
        # With `lazy_imports=all`, Python 3.15 calls this instead, with the five arguments of `__import__` first.
        self.builtins["__lazy_import__"] = lambda *arguments: self._import(*arguments[:5])
        # The bundler inserts calls of these. No name in a user's source can begin with "$".
        self.builtins |= {"$copy": constant_copy, "$constant": DataCodec({}).loads}
        self._stand_ins = stand_ins
        self._is_alone = is_alone
        if program.parts:
            self._load([_Statement(part.module, _compiled(part.module, part.tree)) for part in program.parts])
        else:  # a built-in class, whose code is not sent
            self._load([_Statement(READY, ready_made())])
            self.is_pure = True  # whatever `_import` has concluded from that module's imports

    def _load(self, statements: list[_Statement]) -> None:
        """Makes the modules, indexes the code of their functions, and executes the statements."""
        for name, code in statements:
            if name not in self.by_name:
                self.by_name[name] = ModuleType(name)
                vars(self.by_name[name])["__builtins__"] = self.builtins
            for inner in syntax_trees.inner_codes(code):
                self.codes.setdefault((name, inner.co_qualname), []).append(inner)
        self.install()
        self._execute(statements)

    def _execute(self, statements: list[_Statement]) -> None:
        """Executes the statements, and retries those that lack a name for as long as others succeed.

        If modules use each other, a statement may come before a definition that it needs.
        """
        while statements:
            later = []
            errors = []
            for statement in statements:
                try:
                    exec(statement.code, vars(self.by_name[statement.module]))  # noqa: S102 - classes are trusted
                except (NameError, ImportError) as error:
                    later.append(statement)
                    errors.append(error)
            if len(later) == len(statements):
                raise errors[0]
            statements = later

    def _import(
        self,
        name: str,
        global_names: Mapping[str, object] | None = None,
        local_names: Mapping[str, object] | None = None,
        from_names: Sequence[str] = (),
        level: int = 0,
    ) -> object:
        """The program's `__import__`. It prefers the program's modules and the stand-ins, and may clear `is_pure`."""
        if from_names and name in self.by_name:
            return self.by_name[name]
        package, _, _ = name.partition(".")
        if package not in PURE:
            self.is_pure = False
        if name == "time" and global_names and global_names.get("__name__") == READY:
            steady = self._stand_ins[name].monotonic  # a program spells it `time.time` in its ready-made classes
            return SimpleNamespace(time=steady, monotonic=steady)
        if level or name not in self._stand_ins:
            return builtins.__import__(name, global_names, local_names, from_names, level)
        if from_names:
            return self._stand_ins[name]
        return self._stand_ins[package]  # `import a.b` binds `a`

    def install(self) -> None:
        """Puts the program's modules into `sys.modules`, where libraries look up a class's module.

        Call it before running the program's code, since another program may have modules of the same names. Modules
        that were really imported are never replaced.
        """
        if not self._is_alone:
            return
        for name, module in self.by_name.items():
            is_imported = getattr(sys.modules.get(name), "__spec__", None) is not None  # ours have no spec
            if not is_imported and name not in {"__main__", READY}:
                sys.modules[name] = module


def _compiled(module: str, tree: object) -> CodeType:
    file = f"{module.replace('.', '/')}.py"
    return compile(ast.Module([syntax_trees.decode_tree(tree)], []), file, "exec", dont_inherit=True, optimize=0)


@functools.cache
def ready_made() -> CodeType:
    """The code of the built-in classes, `dthreading.objects.ready`. Importing it would load the whole client."""
    file = os.path.join(sys.modules["dthreading"].__path__[0], "objects", "ready.py")  # noqa: PTH118
    code = SourceFileLoader(READY, file).get_code(READY)
    assert code is not None
    return code
