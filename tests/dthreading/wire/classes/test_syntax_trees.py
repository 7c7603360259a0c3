# SPDX-License-Identifier: Apache-2.0
"""Syntax trees as plain values."""

import ast
import functools

import pytest

from dthreading.errors import ClassRefused, ProtocolError
from dthreading.wire.classes.syntax_trees import (
    DEPTH_MAX,
    decode_tree,
    encode_tree,
    inner_codes,
    without_line_numbers,
)
from dthreading.wire.codec import pack, unpack

TEXT = """
class Cart(Base, flag=True):
    @staticmethod
    async def total(a, /, b=..., *rest, c, d=2j, **named):
        try:
            async with a as f, b:
                yield {**named, 'k': [x async for x in rest if not x][1:2]}
        except* KeyError as error:
            raise ValueError(f'{c!r:>{d}}', b'x') from error
        match a:
            case [1, *more] | {'k': Point(x=None), **more} if (n := 1) < 2 <= 3:
                del a.b
"""


def test_tree_round_trips_over_wire_and_compiles():
    found = decode_tree(unpack(pack(encode_tree(ast.parse(TEXT)))))
    assert ast.dump(found) == ast.dump(ast.parse(TEXT))
    codes = inner_codes(compile(found, "shop.py", "exec"))
    assert [code.co_name for code in codes][:2] == ["Cart", "total"]


def test_expression_gets_line_of_its_statement():
    (statement,) = decode_tree(encode_tree(ast.parse("\n\nx = (\n    y)"))).body
    assert statement.lineno == statement.value.lineno == 3


def test_without_line_numbers_ignores_layout_and_annotations_but_not_values():
    def bare(text):
        return without_line_numbers(encode_tree(ast.parse(text)))

    assert bare("def f(a): return 1") == bare("# note\ndef f(a: int) -> int:\n    return (1)")
    assert bare("def f(a): return 1") != bare("def f(a): return 2")


def test_plain_refuses_deep_tree_and_names_line():
    with pytest.raises(ClassRefused, match=r"^line 2: this nests deeper than DEPTH_MAX"):
        encode_tree(ast.parse("\n" + "x + " * DEPTH_MAX + "x"))


@pytest.mark.parametrize(
    "value",
    [
        None,
        ("Pass",),
        ("Pass", "1"),
        ("Pass", 1, "extra"),
        ("parse", 1),
        ("Constant", 0, ()),
        ("Constant", 0, ("text",)),
        ("Module", 0, "body"),
        functools.reduce(lambda inner, _: ("Await", 0, inner), range(DEPTH_MAX), ("Constant", 0, 1)),
    ],
)
def test_tree_of_malformed_value_raises_protocol_error(value):
    with pytest.raises(ProtocolError, match="syntax tree"):
        decode_tree(value)
