# SPDX-License-Identifier: Apache-2.0
"""Which encoded constructor arguments count as equal."""

import inspect
from collections import OrderedDict
from dataclasses import dataclass

import msgpack
import pytest

from dthreading.objects.attaching import are_equal
from dthreading.wire.classes.data import DataCodec

SIGNATURE = inspect.signature(lambda a, b=2, **more: None)
# These numbers collide in a small table, so a set keeps them in the order given.
ONE, OTHER = frozenset([0, 8]), frozenset([8, 0])


@dataclass
class Box:
    content: object


def call(*arguments, **named):
    return DataCodec({"Box": Box}).dumps([[*arguments], named])


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (call(set(ONE)), call(set(OTHER))),
        (call([(Box({ONE: 1}),)]), call([(Box({OTHER: 1}),)])),
        (call({"x": 1, "y": 2}), call({"y": 2, "x": 1})),
        (call(1, 1 << 70), call(b=1 << 70, a=1)),
        (call(1, x=1, y=2), call(1, y=2, x=1)),
    ],
    ids=["set", "nested", "dict", "position", "keywords"],
)
def test_other_encoding_is_equal(one, other):
    assert one != other
    assert are_equal(SIGNATURE, one, other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, 1.0),
        ({1}, {True}),
        ([1], (1,)),
        ([1, 2], [2, 1]),
        (("set", 1, 2), ("set", 2, 1)),
        (ONE, set(ONE)),
        ({1: 2}, {2: 1}),
        (OrderedDict(x=1, y=2), OrderedDict(y=2, x=1)),
        (1 << 70, 1 << 71),
    ],
)
def test_other_value_or_type_differs(one, other):
    assert not are_equal(SIGNATURE, call(one), call(other))


def test_other_parameters_differ():
    for other in call(1), call(a=2, b=1), call(1, 2, 3):
        assert not are_equal(SIGNATURE, call(1, 2), other)


def test_invalid_bytes_differ():
    for invalid in b"", b"\xc1", b"\x91" * 5000, msgpack.packb([[], 1]), msgpack.packb([[msgpack.ExtType(3, b"")], {}]):
        assert not are_equal(SIGNATURE, invalid, call(1))
