# SPDX-License-Identifier: Apache-2.0
"""Detects that a source file was edited after the program loaded it.

The file is compiled again, and each live code object is looked for among the results by its *fingerprint*.
"""

import sys
from collections.abc import Hashable
from functools import lru_cache
from types import CodeType

from dthreading.objects.bundling.source_files import FILES_CACHED, is_cell
from dthreading.wire.classes.syntax_trees import inner_codes

__all__ = ["is_edited"]


def is_edited(module: str, codes: list[CodeType], file: str, lines: tuple[str, ...]) -> bool:
    """Whether `lines`, the present text of the module's file, no longer compile to these code objects."""
    if is_cell(file):  # the text of a cell never changes
        return False
    fingerprint = _fingerprint if _is_compiled_by_python(module) else _weak_fingerprint
    return any(fingerprint(code) not in _fingerprints_in(file, lines) for code in codes if code.co_filename == file)


def _is_compiled_by_python(module: str) -> bool:
    """Whether the standard loaders compiled the module. pytest, for one, rewrites the asserts of test modules."""
    loader = getattr(sys.modules.get(module), "__loader__", None)
    return loader is None or type(loader).__module__.startswith(("importlib", "_frozen_importlib", "zipimport"))


@lru_cache(FILES_CACHED)
def _fingerprints_in(file: str, lines: tuple[str, ...]) -> frozenset[Hashable]:
    """The fingerprints, of both kinds, of all code objects that these lines compile to."""
    codes = list(inner_codes(compile("".join(lines), file, "exec", dont_inherit=True)))
    return frozenset([*map(_fingerprint, codes), *map(_weak_fingerprint, codes)])


def _weak_fingerprint(code: CodeType) -> Hashable:
    """Only the name and line, for code whose loader may have rewritten its contents."""
    return code.co_name, code.co_firstlineno


def _fingerprint(code: CodeType) -> Hashable:
    """A code object's contents and line, without the file name and flags, which differ between compilations."""
    constants = []
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            constants.append(_fingerprint(constant))
        elif isinstance(constant, frozenset):  # as in `x in {9, 1}`; loading it from a .pyc file may change its order
            constants.append(frozenset(map(repr, constant)))
        else:
            constants.append(repr(constant))  # as values, 1, 1.0 and True would be equal
    return code.co_name, code.co_firstlineno, code.co_code, code.co_names, code.co_varnames, tuple(constants)
