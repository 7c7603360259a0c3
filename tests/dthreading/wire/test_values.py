# SPDX-License-Identifier: Apache-2.0
"""Item encoding: every type round-trips, and msgpack is used only where it preserves types."""

import collections
import datetime as dt
import enum
import functools
import math
import pickle
import tracemalloc
from typing import NamedTuple

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as some

from dthreading.errors import LimitExceeded
from dthreading.wire import values
from dthreading.wire.values import PICKLED, PLAIN, decode_item, encode_item, priority_of

pytestmark = pytest.mark.usefixtures("_quiet_names")


class Colour(enum.IntEnum):
    RED = 1


class Text(str):
    __slots__ = ()


class Point(NamedTuple):
    x: int
    y: int


plain = some.recursive(
    some.none() | some.booleans() | some.integers() | some.floats(allow_nan=False) | some.text() | some.binary(),
    lambda inner: some.lists(inner) | some.tuples(inner, inner) | some.dictionaries(some.text(), inner),
    max_leaves=10,
)


def same(one, other):
    """Equal, and of the very same types all the way down."""
    if type(one) is not type(other):
        return False
    if isinstance(one, (list, tuple)):
        return len(one) == len(other) and all(map(same, one, other))
    if isinstance(one, dict):
        return list(one) == list(other) and all(map(same, one.values(), other.values()))
    return one == other


@pytest.mark.slow
@settings(deadline=None)
@given(plain)
def test_plain_values_round_trip(item):
    """A list is no tuple, True is no 1, and any int fits."""
    assert same(decode_item(encode_item(item)), item)


DEEP = functools.reduce(lambda inner, _: [inner], range(20), [])


@pytest.mark.parametrize(
    "item",
    [
        Colour.RED,
        Text("x"),
        Point(1, 2),
        bytearray(b"x"),
        [bytearray(b"x")],
        {1, 2},
        1j,
        range(3),
        "\ud800",
        ["\udfff"],
        dt.datetime(2026, 1, 1, tzinfo=dt.UTC),
        {(1, 2): 3},
        collections.OrderedDict(a=1),
        DEEP,
        list(range(1000)),
    ],
    ids=lambda item: type(item).__name__,
)
def test_types_changed_by_msgpack_are_pickled(item):
    """Decided by `type() is`: msgpack alone takes an IntEnum for an int and a bytearray for bytes."""
    body = encode_item(item)
    assert body[:1] == PICKLED
    assert same(decode_item(body), item)


@pytest.mark.parametrize("item", [None, 1, "x", [1, (2, {"a": b"b"})], 2**64, -(2**100), {1: 2, None: 3}], ids=repr)
def test_types_kept_by_msgpack_are_not_pickled(item):
    """Other programs can read it, and nobody has to load a pickle for it."""
    body = encode_item(item)
    assert body[:1] == PLAIN
    assert same(decode_item(body), item)


def test_shared_references_are_preserved():
    """As in pickle: `[x, x]` has one list in it on the other side, too."""
    twice = [[]] * 2
    out = decode_item(encode_item(twice))
    assert out[0] is out[1]
    twice.append(twice)
    out = decode_item(encode_item(twice))
    assert out[2] is out


def test_nan_round_trips():
    assert math.isnan(decode_item(encode_item([math.nan]))[0])


def test_oversized_item_error_names_limit(monkeypatch):
    monkeypatch.setattr(values, "LARGE_ITEM_BYTES_MAX", 10)
    with pytest.raises(LimitExceeded, match="LARGE_ITEM_BYTES_MAX"):
        encode_item(b"12345678901")


def test_unknown_encoding_raises():
    with pytest.raises(TypeError, match="newer version"):
        decode_item(b"?")


@settings(deadline=None)
@given(some.lists(some.integers() | some.floats(allow_nan=False), min_size=1))
def test_priority_of_plain_values_is_unchanged(items):
    assert priority_of(tuple(items)) == tuple(items)


@pytest.mark.parametrize(
    ("item", "priority"),
    [
        ((1, {}), (1,)),
        ((1, (2, {}, 3), 4), (1, (2,))),
        ((1, None, 2), (1,)),
        ((1, ({}, 2)), (1,)),
        ((1, ()), (1, ())),
        (Point(1, 2), (1, 2)),
        (Colour.RED, 1),
        (True, True),
        ((), ()),
    ],
)
def test_priority_of_tuple_is_longest_orderable_prefix(item, priority):
    assert same(priority_of(item), priority)


class Own:
    """A class with an order that only its own code knows."""

    def __lt__(self, other):
        return id(self) < id(other)


OWN = Own()


@pytest.mark.parametrize("item", [OWN, (OWN, "job"), [(OWN,)], ((OWN, 1), "job"), (1, OWN), (1, [2, (OWN,)])])
def test_priority_error_names_unorderable_type(item):
    """The error names the field's type and not the tuple, at any depth."""
    with pytest.raises(TypeError, match="cannot order by a Own: "):
        priority_of(item)


@pytest.mark.parametrize("size", [65_535, 65_536, 65_537, 1_000_000])
def test_long_bytes_are_encoded_as_by_msgpack(size):
    item = b"x" * size
    assert encode_item(item) == PLAIN + msgpack.packb(item)
    assert decode_item(encode_item(item)) == item


def test_long_bytes_are_copied_once_in_each_direction():
    item = bytes(1_000_000)
    for convert, value in [(encode_item, item), (decode_item, encode_item(item))]:
        tracemalloc.start()
        try:
            convert(value)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak_bytes < 1.5 * len(item)


@pytest.mark.parametrize("item", ["text", {"plain": [1]}, Colour.RED])
def test_numbered_item_is_decoded_as_without_its_number_and_is_also_a_pickle(item):
    """Release 0.15.0 knows nothing of numbers, and unpickles it."""
    body = encode_item(item)
    numbered = values.numbered(body, 2**63 + 7)
    assert (values.number_of(numbered), values.number_of(body)) == (2**63 + 7, None)
    assert values.decode_items([numbered, body, numbered]) == [item] * 3
    assert decode_item(numbered) == pickle.loads(numbered.removeprefix(PICKLED)) == item
