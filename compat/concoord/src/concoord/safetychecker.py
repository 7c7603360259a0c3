# SPDX-License-Identifier: Apache-2.0
"""`concoord object -s`: checks that a module only computes. It finds mistakes, but is not a sandbox."""

import ast
from collections.abc import Iterator
from typing import Final

_IMPORTS: Final = tuple(
    f"{name}."
    for name in (
        "__future__", "abc", "bisect", "collections", "concoord.exception", "concoord.object", "concoord.rendezvous",
        "concoord.threadingobject", "copy", "dataclasses", "datetime", "decimal", "enum", "fractions", "functools",
        "heapq", "itertools", "json", "math", "queue", "re", "typing",
    )
)  # fmt: skip

_BUILTINS: Final = frozenset({
    "__builtins__", "__import__", "breakpoint", "compile", "delattr", "eval", "exec", "getattr", "globals", "input",
    "locals", "open", "setattr", "vars",
})  # fmt: skip

_ATTRIBUTES: Final = frozenset({"__init__", "__class__", "__name__", "__repr__", "__str__"})
"""The harmless special attributes. Others, such as `__globals__` and `__subclasses__`, give access to everything."""


def flaws(source: bytes) -> Iterator[tuple[int, str]]:
    """Yields each line that accesses something outside the module, with the reason."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names) | ast.ImportFrom(names=names):
                before = f"{node.module or ''}." if isinstance(node, ast.ImportFrom) else ""
                modules = [before + alias.name for alias in names]
                yield from ((node.lineno, f"imports {one}") for one in modules if not f"{one}.".startswith(_IMPORTS))
            case ast.Name(id=name) if name in _BUILTINS:
                yield node.lineno, f"uses {name}"
            case ast.Attribute(attr=name) if name.startswith("__") and name.endswith("__") and name not in _ATTRIBUTES:
                yield node.lineno, f"uses {name}"
