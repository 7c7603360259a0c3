# SPDX-License-Identifier: Apache-2.0
"""One recorded call: which answers it allows, its text, and its form in JSON."""

import json
import math
from dataclasses import asdict

import pytest

from dthreading.testing.history.recorded import Call, Error, Outcome, freeze, from_row, to_row


def call(outcome=Outcome.OPEN, value=None, operation="acquire", arguments=(), returned=None):
    return Call(1, "A", "A", "t", "it", operation, arguments, 5, outcome=outcome, value=value, returned=returned)


@pytest.mark.parametrize(
    ("outcome", "value", "allowed"),
    [
        (Outcome.RETURNED, ("Empty",), [True, False, False]),
        (Outcome.RAISED, "Empty", [False, True, False]),
        (Outcome.UNKNOWN, "Empty", [True, True, True]),
        (Outcome.OPEN, None, [True, True, True]),
    ],
)
def test_allows_only_what_caller_saw(outcome, value, allowed):
    assert [call(outcome, value).allows(answer) for answer in (("Empty",), Error("Empty"), Error("Full"))] == allowed


def test_fence_is_only_integer_result_of_acquire():
    assert call(Outcome.RETURNED, 7).fence == 7
    assert call(Outcome.RETURNED, True).fence is None
    assert call(Outcome.RETURNED, 7, "get").fence is None


def test_open_call_ends_at_infinity():
    assert (call().end, call(returned=9).end) == (math.inf, 9)


def test_str_shows_caller_call_outcome_and_interval():
    assert str(call(Outcome.RAISED, "Full", "put", ("x", False), 9)) == "#1 A/t: it.put('x', False) raised Full [5, 9]"
    assert str(call()).endswith(" [5, ...]")


def test_freeze_is_hashable_and_equal_exactly_for_equal_values():
    values = [[1], (1,), {1}, {1: [2]}, {1: (2,)}, [[1]], b"a"]
    assert len(set(map(freeze, values))) == len(values)
    assert freeze({"a": 1, "b": bytearray(b"x")}) == freeze({"b": b"x", "a": 1})


def test_row_round_trips_through_json_with_exact_types():
    original = call(Outcome.RETURNED, {"tuple": [1], (1, 2): b"\xff"}, "put", ([1, (2,)], None), 9)
    assert asdict(from_row(json.loads(json.dumps(to_row(original))))) == asdict(original)


def test_to_row_refuses_value_that_json_would_change():
    with pytest.raises(TypeError, match="a range in a history"):
        to_row(call(arguments=(range(1),)))


@pytest.mark.parametrize("value", [set(), {1, "a", (2, frozenset({b"x"}))}, frozenset({1}), bytearray(b"x")])
def test_row_keeps_sets_and_bytearrays(value):
    loaded = from_row(json.loads(json.dumps(to_row(call(Outcome.RETURNED, value))))).value
    assert (type(loaded), loaded) == (type(value), value)


def test_equal_sets_give_equal_rows():
    one, other = (set(order) for order in ([0, 8], [8, 0]))  # they collide, so each set keeps its order
    assert to_row(call(arguments=(one,))) == to_row(call(arguments=(other,)))
