# SPDX-License-Identifier: Apache-2.0
"""Encoding the arguments, answers and errors of replicated classes."""

import datetime as dt
import enum
import functools
import ipaddress
import pickle
import threading
import tracemalloc
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire.classes.data import DataCodec, Iterated, NotPlain


@dataclass(frozen=True, slots=True)
class Order:
    items: list


class Point(NamedTuple):
    x: int


class Color(enum.Enum):
    RED = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Row(dict):
    pass


class SoldOut(LookupError):
    def __init__(self, item, *, left):
        super().__init__(item)
        self.left = left


MISSING = object()
CLASSES = {cls.__name__: cls for cls in (Order, Point, Color, Access, Row, SoldOut)} | {"MISSING": MISSING}
CALLER, ANSWERER = DataCodec(CLASSES), DataCodec(CLASSES, is_worker=True)


@pytest.mark.parametrize(
    "value",
    [
        *(None, -(2**100), 1j, [1, (2, [3])], {(1, 2): {3}}, frozenset("a"), range(1, 9, 2), slice(1, None)),
        *(deque([1], 5), OrderedDict(b=1, a=2), Counter("aab"), SimpleNamespace(a=(1,))),
        *(Decimal("1.10"), Fraction(1, 3), uuid.UUID(int=7), PurePosixPath("/a"), ipaddress.ip_network("10.0.0.0/8")),
        *(dt.date(2026, 1, 2), dt.time(1, 30, fold=1), dt.timedelta(-1, 5)),
        dt.datetime(2026, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=1), "CET")),
        *(Order([Point(1)]), Color.RED, Access.READ | Access.WRITE, Row(a=1), MISSING),
    ],
    ids=lambda value: type(value).__name__,
)
def test_plain_value_round_trips(value):
    found = ANSWERER.loads(CALLER.dumps(value))
    assert (type(found), found, repr(found)) == (type(value), value, repr(value))


def test_iterated_items_arrive_as_iterator():
    found = ANSWERER.loads(CALLER.dumps(Iterated((1, 2))))
    assert (next(found), list(found)) == (1, [2])


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ([threading.Event()], "Event is not plain data"),
        ("\ud800", "lone surrogates"),
        (2**4000, "INT_BYTES_MAX"),
        (functools.reduce(lambda inner, _: (inner,), range(50), ()), "nests deeper than 40"),
    ],
    ids=["unknown class", "surrogate", "huge int", "deep"],
)
def test_dumps_names_what_is_not_plain(value, message):
    with pytest.raises(NotPlain, match=message):
        CALLER.dumps(value)


def test_defaultdict_is_dict_as_argument_and_keeps_type_as_answer():
    value = defaultdict(list, a=[1])
    assert type(ANSWERER.loads(CALLER.dumps(value))) is dict
    assert repr(CALLER.loads(ANSWERER.dumps_answer(value))) == repr(value)


def test_only_callers_load_pickles():
    pickled = ANSWERER.dumps_answer(len)
    assert CALLER.loads(pickled) is len
    with pytest.raises(ProtocolError, match="extension type"):
        ANSWERER.loads(pickled)


@pytest.mark.parametrize("data", [b"", b"\x92\x01", b"\xd4\x09\x00", pickle.dumps(1), CALLER.dumps(Order([]))])
def test_loads_of_invalid_bytes_or_unknown_class_raises_protocol_error(data):
    with pytest.raises(ProtocolError):
        DataCodec({}).loads(data)


def test_error_keeps_class_arguments_and_attributes():
    found = CALLER.loads_error(*ANSWERER.dumps_error(SoldOut("tea", left=0), 1000))
    assert (type(found), found.args, vars(found)) == (SoldOut, ("tea",), {"left": 0})


def test_error_that_cannot_be_pickled_arrives_as_nearest_known_class_with_its_text():
    class Local(SoldOut):
        pass

    found = CALLER.loads_error(*ANSWERER.dumps_error(Local("tea", left=threading.Lock()), 1000))
    assert (type(found), found.args) == (SoldOut, ("tea",))


def test_large_error_is_truncated():
    name, details = ANSWERER.dumps_error(ValueError("x" * 10_000), 2000)
    found = CALLER.loads_error(name, details)
    assert len(details) <= 2000
    assert (type(found), str(found)) == (ValueError, "x" * 1000)


def test_answer_whose_getattr_raises_key_error_is_sent():
    class Dotted(dict):
        __getattr__ = dict.__getitem__

    codec = DataCodec({"Dotted": Dotted})
    assert codec.loads(codec.dumps_answer(Dotted(port=80))).port == 80


def doubled(wrap):
    """A value of 30 parts that stands for 2**30."""
    return functools.reduce(lambda part, _: wrap(part), range(30), "x" * 10)


TEXT = "x" * 10_000
WITH_SHARED_PARTS = {
    "flat": [TEXT] * 2000,
    "rows": [[0] * 10_000] * 2000,
    "keys": [{TEXT: 0}] * 2000,
    "values": dict.fromkeys(range(2000), TEXT),
    "tuples": [(TEXT,)] * 2000,
    "instances": [Order([TEXT])] * 2000,
    "nested lists": doubled(lambda part: [part, part]),
    "nested tuples": doubled(lambda part: (part, part)),
}


@pytest.mark.slow
@pytest.mark.parametrize("shape", WITH_SHARED_PARTS)
def test_value_with_shared_parts_is_refused_before_it_is_written_out(shape):
    tracemalloc.start()
    try:
        with pytest.raises(LimitExceeded, match="more than 50000 bytes"):
            DataCodec({"Order": Order}).dumps(WITH_SHARED_PARTS[shape], stop_bytes=50_000)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10_000_000  # each level of tuples has a packer with a buffer


@pytest.mark.parametrize(
    "value", [[TEXT, 0], [[0] * 5000, {"é": (TEXT, {1, 2})}, Order([(), b"x"])]], ids=["flat", "deep"]
)
def test_value_of_exactly_the_limit_is_encoded(value):
    codec = DataCodec({"Order": Order})
    encoded = codec.dumps(value)
    assert codec.dumps(value, stop_bytes=len(encoded)) == encoded


def test_value_that_contains_itself_is_not_taken_for_a_large_one():
    value = []
    value += [value, value]
    with pytest.raises(NotPlain, match="contains itself"):
        DataCodec({}).dumps(value, stop_bytes=10_000_000)
