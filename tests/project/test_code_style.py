# SPDX-License-Identifier: Apache-2.0
"""Code style checks: function length, class names, SPDX line, module docstring, and whitespace."""

import ast
import subprocess
from collections import Counter
from pathlib import Path

from replicas.objects import KINDS

ROOT = Path(__file__).resolve().parents[2]
CODE = ("dthreading", "replicas", "examples", "benchmarks", "tests", "compat")

FUNCTION_LINES_MAX = 70
"""The limit, not counting the docstring. A longer function probably does two things."""


def tracked() -> list[Path]:
    """Return every file that git tracks or would add."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"]
    listing = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
    if listing.returncode == 0:
        paths = [ROOT / name for name in listing.stdout.split("\0") if name]
    else:  # an unpacked source distribution
        paths = [path for folder in CODE for path in (ROOT / folder).rglob("*")]
    return sorted(path for path in paths if path.is_file())


FILES = tracked()
TEXTS = {path: path.read_text(encoding="utf-8") for path in FILES if path.suffix not in {".png", ".sqlite", ".bin"}}
PYTHON = [path for path in FILES if path.suffix == ".py"]
TREES = {path: ast.parse(TEXTS[path]) for path in PYTHON}


def label(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def functions(path: Path) -> dict[str, int]:
    """Return the length of each function without its docstring, keyed by `file:Class.function`."""
    found: dict[str, int] = {}

    def visit(node: ast.AST, scope: str) -> None:
        for child in ast.iter_child_nodes(node):
            inner = scope
            if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                inner = f"{scope}.{child.name}".lstrip(".")
            if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
                found[f"{label(path)}:{inner}"] = body_lines(child)
            visit(child, inner)

    visit(TREES[path], "")
    return found


def body_lines(function: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    assert function.end_lineno is not None
    body = function.body
    if ast.get_docstring(function, clean=False) is not None and len(body) > 1:
        body = body[1:]
    return function.end_lineno - body[0].lineno + 1


def test_functions_are_within_length_limit() -> None:
    """A function fits on a screen. One with a single large `match` may come close to the limit."""
    lengths = {name: length for path in PYTHON for name, length in functions(path).items()}
    too_long = {name: length for name, length in lengths.items() if length > FUNCTION_LINES_MAX}
    assert not too_long


def test_files_start_with_spdx_line_and_docstring() -> None:
    """A file starts with one SPDX line and then a docstring that names its job, with no banner."""
    wrong = []
    for path in PYTHON:
        text = TEXTS[path]
        docstring = ast.get_docstring(TREES[path]) or ""
        message = docstring.partition("\n")[0].rstrip().endswith((".", ":", ";", ",")) or len(docstring) > 20
        if text.splitlines()[text.startswith("#!") :][:1] != ["# SPDX-License-Identifier: Apache-2.0"] or not message:
            wrong.append(label(path))
    assert not wrong, wrong


def test_no_tabs_trailing_whitespace_or_missing_final_newline() -> None:
    """Only makefiles and shell scripts have tabs, no line ends with a space, and each file ends with one newline."""
    wrong = []
    for path in FILES:
        if path.suffix not in {".py", ".md", ".toml", ".yml"}:
            continue
        text = TEXTS[path]
        if text and (not text.endswith("\n") or text.endswith("\n\n")):
            wrong.append(f"{label(path)}: its last line")
        lines = enumerate(text.splitlines(), 1)
        wrong += [f"{label(path)}:{number}" for number, line in lines if line != line.rstrip() or "\t" in line]
    assert not wrong, wrong


def test_class_name_has_one_meaning() -> None:
    """Only a kind of object, or a base of some kinds, has its name in each layer: threads, asyncio and replicas."""
    in_each_layer = {*KINDS, "Container", "Keepable", "Ownable", "Side"}
    # Earlier sources keep their names, and an adapter has those of the package that it serves.
    exempt = ("dthreading/testing/", "dthreading/objects/ready_", "dthreading/limits.py")
    names = Counter(
        node.name
        for path in PYTHON
        if label(path).startswith(("dthreading/", "replicas/")) and not label(path).startswith(exempt)
        for node in TREES[path].body
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_")
    )
    assert {name for name, count in names.items() if count > 1} <= in_each_layer
