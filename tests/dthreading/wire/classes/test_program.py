# SPDX-License-Identifier: Apache-2.0
"""The encoding, digest and comparison of bundled classes."""

import ast

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.classes.program import Origin, Part, Program
from dthreading.wire.classes.syntax_trees import encode_tree
from dthreading.wire.codec import pack

TEXT = "LIMIT = 5\nTAX = 7\nclass Cart:\n    size = LIMIT"


def program(text=TEXT):
    return Program("shop.Cart", tuple(Part("shop", encode_tree(statement)) for statement in ast.parse(text).body))


@pytest.mark.parametrize("origin", [Origin(), Origin({"Cart.id": b"\x01"}, ("/bin/python", "/srv"))])
def test_program_round_trips(origin):
    sent = program()._replace(origin=origin)
    assert Program.decode(sent.encode()) == sent


@pytest.mark.parametrize(
    "value",
    [1, ("a",), (1, ()), ("a", (("shop",),)), ("a", ((1, ()),)), ("a", (), 1), ("a", (), pack(({}, ("nul\0",))))],
)
def test_decode_of_other_value_raises_protocol_error(value):
    with pytest.raises(ProtocolError, match="no program"):
        Program.decode(pack(value))


def test_digest_ignores_layout_and_origin():
    assert program("# shop\n\n" + TEXT)._replace(origin=Origin({"a": b""})).digest == program().digest


def test_digest_depends_on_name_and_code():
    others = program()._replace(name="shop.Basket"), program(TEXT.replace("5", "6"))
    assert program().digest not in {other.digest for other in others}


def test_changed_constant_is_named_and_is_no_change_of_code():
    other = program("\nNEW = 1\n" + TEXT.replace("7", "19"))
    assert other.other_constants(program()) == program().other_constants(other) == ["TAX"]
    assert program().has_code_of(other)
    assert not program().has_code_of(program(TEXT.replace("size", "length")))
