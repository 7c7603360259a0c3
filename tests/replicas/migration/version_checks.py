# SPDX-License-Identifier: Apache-2.0
"""Finds each comparison of the machine version with a `*_SINCE` constant, and switches one off at a time."""

import ast
import contextlib
import operator
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple
from unittest.mock import patch

import replicas
from dthreading.wire.versions import MACHINE_VERSION
from replicas.migration import versions

SOURCE: Final = Path(replicas.__file__).parent
PACKAGES: Final = ("machine", "migration", "objects")
"""Those that apply entries."""

CONSTANTS: Final = {name: value for name, value in vars(versions).items() if name.endswith("_SINCE")}


class Check(NamedTuple):
    """A comparison in the source."""

    file: str
    function: str
    constant: str
    line: int

    def __str__(self) -> str:
        return f"{Path(self.file).stem}.{self.function}: {self.constant}"


def all_checks() -> set[Check]:
    # `ast.walk` reaches a nested function after the one around it, so the innermost function names the check.
    by_node = {
        name: Check(str(file), function.name, name.id, comparison.lineno)
        for package in PACKAGES
        for file in (SOURCE / package).rglob("*.py")
        if "_SINCE" in (text := file.read_text(encoding="utf-8"))
        for function in ast.walk(ast.parse(text))
        if isinstance(function, ast.FunctionDef)
        for comparison in ast.walk(function)
        if isinstance(comparison, ast.Compare)
        for name in (comparison.left, *comparison.comparators)
        if isinstance(name, ast.Name) and name.id in CONSTANTS
    }
    return set(by_node.values())


@contextlib.contextmanager
def switching_off(is_off: Callable[[Check], bool]) -> Iterator[None]:
    """Asks `is_off` whenever a check gives another result than at the newest version. If so, it gives the newest's."""

    def comparing(compare: Callable[[int, int], bool]) -> Callable[..., bool]:
        def method(constant: Constant, version: int) -> bool:
            result, newest = compare(int(constant), int(version)), compare(int(constant), MACHINE_VERSION)
            if result == newest:
                return result
            caller = sys._getframe(1)
            check = Check(caller.f_code.co_filename, caller.f_code.co_name, constant.name, caller.f_lineno)
            return newest if is_off(check) else result

        return method

    class Constant(int):
        """Python prefers the method of a subclass, on whichever side of the comparison that stands."""

        name: str
        __lt__, __le__, __eq__ = comparing(operator.lt), comparing(operator.le), comparing(operator.eq)
        __gt__, __ge__ = comparing(operator.gt), comparing(operator.ge)
        __hash__ = int.__hash__

    with contextlib.ExitStack() as patches:
        for module in [module for name, module in sys.modules.items() if name.startswith("replicas.")]:
            for name in CONSTANTS.keys() & vars(module).keys():
                constant = Constant(CONSTANTS[name])
                constant.name = name
                patches.enter_context(patch.object(module, name, constant))
        yield
