# SPDX-License-Identifier: Apache-2.0
"""Every advised command that has a value in it comes from `dthreading._system.advice`, and parses."""

import ast
import re
import shlex
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.advice import command_line
from dthreading.commands import cli

ROOT = Path(__file__).resolve().parents[2]
VALUE = "\0"
"""Stands for a part of a text that is computed."""
BY_HAND = re.compile(
    rf"\bdthreading(?: (?:{'|'.join(cli._SUBCOMMANDS)})|-server(?= --))(?![\w-])[^`),;\n]*(?:{VALUE}|%[sdr]|{{\w*}})"
    rf"|`dthreading {VALUE}"
    rf"|\bDTHREADING_\w+={VALUE}"
)
REPLIES = {"replicas/replica/members/member_requests.py": 6}
"""Replicas of all releases send these texts, so whoever prints them completes their commands with `with_options`."""

PLAIN, AWKWARD, DASHED = "a", "it's $a `b`", "-a"
TARGET = ["--namespace", "--servers", "--secret-file", "--tls-cert", "--tls-key", "--tls-ca"]


def product_nodes(wanted: str) -> Iterator[tuple[str, ast.expr]]:
    """The expressions of each file whose source matches `wanted`. Parsing the others would take seconds."""
    for path in sorted([*ROOT.glob("dthreading/**/*.py"), *ROOT.glob("replicas/**/*.py")]):
        source = path.read_text(encoding="utf-8")
        if re.search(wanted, source):
            yield from ((path.relative_to(ROOT).as_posix(), node) for node in expressions(ast.parse(source)))


def expressions(node: ast.AST) -> Iterator[ast.expr]:
    """All expressions, except for docstrings and the fixed parts of f-strings."""
    if isinstance(node, ast.expr):
        yield node
    if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            if not (isinstance(node, ast.JoinedStr) and isinstance(child, ast.Constant)):
                yield from expressions(child)


def text_of(node: ast.AST) -> str:
    """The text of a string, a sum of strings or a list of words."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(map(text_of, parts))
        case ast.FormattedValue(value=ast.Call(func=ast.Name(id="quoted"))):
            return "QUOTED"
        case ast.FormattedValue(value=ast.Name(id=name) | ast.Attribute(attr=name)) if name.endswith("_VARIABLE"):
            return f"DTHREADING_{name}"
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return text_of(left) + text_of(right)
        case ast.List(elts=words) | ast.Tuple(elts=words) if words and text_of(words[0]) == "dthreading":
            return " ".join(map(text_of, words))
    return VALUE


def is_by_hand(node: ast.expr) -> bool:
    """Quoting is enough for the value of a variable, but not for an argument, whose command also needs its group."""
    return bool(BY_HAND.search(text_of(node).replace(" QUOTED", f" {VALUE}")))


def built_lines(call: ast.Call) -> Iterator[str]:
    """What a call of a builder may return, with awkward values for all that is computed."""
    match call.func:
        case ast.Name(id="command_line" | "advised" | "command_for" as builder):
            arguments = list(map(text_of, call.args))
        case ast.Attribute(attr="command" as builder, value=ast.Name(id="plan") | ast.Attribute(attr="_plan")):
            arguments = ["up", VALUE, *map(text_of, call.args)]
        case _:
            return
    if arguments[0] == VALUE or any(isinstance(argument, ast.Starred) for argument in call.args):
        return  # one builder calls another
    options = re.findall(r"'(--[\w-]+)'", " ".join(map(ast.unparse, call.keywords)))
    values = [PLAIN, AWKWARD]
    if builder in {"advised", "command_for"} or arguments[0] == "worker":  # programs choose these names
        options, values = TARGET, [*values, DASHED]
    for value in values:
        words = [argument.replace(VALUE, value) for argument in arguments]
        yield command_line(*words, options=[(name, "7" if name == "--session" else value) for name in options])


def parses(line: str) -> bool:
    _, *words = shlex.split(line)
    try:
        cli.make_parser(words[0]).parse_args(words)
    except SystemExit:
        return False
    return True


def test_no_message_spells_a_command_with_a_value_by_hand() -> None:
    nodes = product_nodes(r"(?<!from )(?<!import )dthreading[ \"'-]|DTHREADING_|_VARIABLE")
    assert Counter(file for file, node in nodes if is_by_hand(node)) == REPLIES


@pytest.mark.parametrize(
    "source",
    [
        'f"run `dthreading delete {name}`"',
        'f"run `dthreading delete {quoted(name)}`"',
        'f"run `dthreading {verb} jobs`"',
        '"run `dthreading members remove %d`"',
        '"run `dthreading purge {name}`"',
        '"dthreading retry " + name',
        '["dthreading", "worker", name]',
        'f"dthreading-server --listen {address}"',
        'f"set DTHREADING_NAMESPACE={folder}"',
        'f"set {FILE_VARIABLE}={path}"',
    ],
)
def test_command_spelled_by_hand_is_found(source: str) -> None:
    assert any(map(is_by_hand, expressions(ast.parse(f"text = {source}"))))


def test_each_built_command_parses() -> None:
    nodes = product_nodes(r"(command_line|advised|command_for|\.command)\(")
    calls = [(file, node) for file, node in nodes if isinstance(node, ast.Call)]
    lines = {line: file for file, call in calls for line in built_lines(call)}
    assert {"delete", "members", "objects", "show", "up", "use", "why", "worker"} <= {line.split()[1] for line in lines}
    assert {line: file for line, file in lines.items() if not parses(line)} == {}
