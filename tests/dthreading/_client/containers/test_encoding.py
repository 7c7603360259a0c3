# SPDX-License-Identifier: Apache-2.0
"""Keys have the same identity exactly if they are equal, and come back as they were."""

import datetime as dt
import enum
import ipaddress as ip
import math
import uuid
from dataclasses import dataclass, field
from decimal import Decimal
from fractions import Fraction
from itertools import product
from pathlib import PurePosixPath
from typing import NamedTuple

import pytest

from dthreading._client.containers.encoding import decode_key, encode_key
from dthreading.wire.kinds.containers import identity_of

Color = enum.Enum("Color", "RED GREEN")
Shade = enum.Enum("Shade", "RED")
Level = enum.IntEnum("Level", "LOW")
Mode = enum.StrEnum("Mode", "a")
Access = enum.Flag("Access", "READ WRITE")


class Point(NamedTuple):
    x: int
    y: int


@dataclass(frozen=True)
class Cell:
    at: object
    note: str = field(default="", compare=False)


class OtherCell(Cell):
    pass


@dataclass(frozen=True)
class Word:
    text: str

    def __eq__(self, other):
        return self.text.lower() == other.text.lower()

    def __hash__(self):
        return hash(self.text.lower())


class Pair(tuple):
    __slots__ = ()


class Unloadable(tuple):
    __slots__ = ()

    def __new__(cls, first, second):
        return super().__new__(cls, (first, second))


UNSET = sentinel("UNSET")
OTHER = sentinel("OTHER")
EAST = dt.timezone(dt.timedelta(hours=1))

KEYS = [
    None, "", "a", "1", "\udc80", "é", b"", b"a", 0, -0.0, False, 1, 1.0, True, Level.LOW, Decimal(1), -1, 2**200, 0.5,
    Fraction(1, 2), Decimal("0.5"), 0.1, Decimal("0.1"), math.inf, -math.inf, (), ((),), (1, 2), (True, 2.0),
    Point(1, 2), ("a", "a"), ("aa",), ("a", ("a", None)), Color.RED, Color.GREEN, Shade.RED, Mode.a, Access.READ,
    Access(0), Access.READ | Access.WRITE, frozenset("ab"), frozenset("ba"), uuid.UUID(int=1),
    dt.date(2020, 1, 1), "2020-01-01", PurePosixPath("a"), Cell(1), Cell(1.0, "note"), Cell((1, 2)), OtherCell(1),
    Pair((1, 2)), int, type(None), Cell, Color, (Pair, "a"), dt.time(12), dt.time(12, 0, 0, 1),
    dt.time(12, tzinfo=dt.UTC), dt.time(13, tzinfo=EAST), UNSET, OTHER, (UNSET,), frozendict(), frozenset(),
    frozendict(a=1, b=2), frozendict(b=2.0, a=True), frozendict(a=2, b=1), frozenset({("a", 1), ("b", 2)}),
    dt.timedelta(1), dt.timedelta(hours=24), dt.timedelta(0, 1), ip.ip_address(1),
    ip.ip_address("::1"), ip.ip_address("::1%lo"), ip.ip_network("10.0.0.0/8"), ip.ip_network("10.0.0.0/9"),
    ip.ip_interface("10.0.0.0/8"), ip.ip_interface("10.0.0.1/8"), ip.ip_address("10.0.0.1"),
]  # fmt: skip


def test_keys_have_one_identity_exactly_if_equal():
    for one, other in product(KEYS, repeat=2):
        assert (identity_of(encode_key(one)) == identity_of(encode_key(other))) == (one == other), (one, other)


def test_keys_come_back_with_their_type():
    for key in KEYS:
        decoded = decode_key(encode_key(key))
        assert (decoded, type(decoded)) == (key, type(key))


@pytest.mark.parametrize(
    ("key", "message"),
    [
        ([], "unhashable"),
        ((1, {}), "unhashable"),
        (math.nan, "NaN"),
        (range(3), "'range' cannot be a key of a shared Dict or an element of a Set"),
        (Word("a"), "'Word' cannot be a key"),
        (Unloadable(1, 2), "cannot be read back"),
    ],
)
def test_key_without_one_encoding_raises_type_error(key, message):
    with pytest.raises(TypeError, match=message):
        encode_key(key)


@pytest.mark.parametrize("kind", [tuple, frozenset])
def test_deeply_nested_key_raises_recursion_error_that_names_the_cause(kind):
    key = kind()
    for _ in range(10_000):
        key = kind([key])
    with pytest.raises(RecursionError, match=r"a key of a shared Dict .* nested too deeply") as raised:
        encode_key(key)
    assert raised.value.__suppress_context__  # which has a traceback of a thousand frames


def test_sentinel_that_other_processes_cannot_find_is_refused():
    with pytest.raises(TypeError):
        encode_key(sentinel("UNSET"))
