# SPDX-License-Identifier: Apache-2.0
"""The present text of source files.

A *file* may also be a *cell* of a notebook, whose text IPython keeps in `linecache` under a made-up name.
"""

import ast
import linecache
import re
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

__all__ = ["FILES_CACHED", "cells_of", "is_cell", "lines_of", "parse"]

FILES_CACHED: Final = 8
"""The size of each cache of what was found in a file. The key is the text, so an edited file is analysed again."""

_CELLS_CACHED: Final = 1024
"""Much larger than `FILES_CACHED`, since each call of `cells_of` checks every cell."""

_KERNEL_CELL: Final = re.compile(r"ipykernel_\d+[/\\]\d+\.py$")
"""Matches the name that Jupyter gives a cell, such as "/tmp/ipykernel_4711/1234567890.py"."""


def lines_of(file: str) -> tuple[str, ...]:
    """The lines that the file has now; none if it cannot be read."""
    linecache.checkcache(file)
    return tuple(linecache.getlines(file))


def parse(file: str) -> ast.Module:
    """The file's tree, which the caller may modify."""
    return ast.parse("".join(lines_of(file)))


def is_cell(file: str) -> bool:
    """Whether it is a name under which IPython keeps the text of a cell. That text never changes."""
    return file.startswith("<ipython-input-") or _KERNEL_CELL.search(file) is not None


def cells_of(names: Mapping[str, Any]) -> list[str]:
    """The cells of the notebook with these globals, the one that ran last first."""
    # Jupyter names a cell after its text, so only the input history `_ih` shows that an earlier text has run again.
    history = {text.strip(): number for number, text in enumerate(names.get("_ih", ()))}

    def last_run(cell: str) -> int:
        text = "".join(lines_of(cell)).strip()
        return history.get(text, sys.maxsize)  # a cell that is not in the history counts as the latest

    cells = [file for file in reversed([*linecache.cache]) if is_cell(file) and _is_python(lines_of(file))]
    return sorted(cells, key=last_run, reverse=True)


@lru_cache(_CELLS_CACHED)
def _is_python(lines: tuple[str, ...]) -> bool:
    try:
        ast.parse("".join(lines))
    except SyntaxError:
        return False
    return True
