# SPDX-License-Identifier: Apache-2.0
"""Times to live, and `increment`."""

import json
import math
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from types import SimpleNamespace

import pytest

import dthreading.asyncio
from dthreading import Dict, Transaction, Value

HOUR = 3600
JSON = SimpleNamespace(dumps=lambda item: json.dumps(item).encode(), loads=json.loads)


def test_expired_entry_is_missing_for_every_call(group):
    shared = Dict(a=1, name="d")
    shared.set("b", 2, ttl=HOUR)
    group.clock.advance(HOUR / 2)
    assert shared == {"a": 1, "b": 2}
    group.clock.advance(HOUR / 2)
    assert (shared.get("b"), "b" in shared, len(shared), list(shared)) == (None, False, 1, ["a"])
    assert (shared.touch("b", HOUR), shared.pop("b", None), shared.popitem()) == (False, None, ("a", 1))


def test_memory_is_freed_without_a_client(group):
    Dict(name="d").set("a", bytes(1000), ttl=HOUR)
    group.clock.advance(HOUR)
    assert not group.machine.registry.objects


@pytest.mark.parametrize(
    ("write", "stays"),
    [
        (lambda d: d.update(a=5), True),
        (lambda d: d.set("a", 5), True),
        (lambda d: d.set("a", 5, ttl=3 * HOUR), True),
        (lambda d: d.touch("a", None), True),
        (lambda d: d.touch("a", math.inf), True),
        (lambda d: (d.pop("a"), d.add("a", 5)), True),
        (lambda d: (d.clear(), d.add("a", 5)), True),
        (lambda d: d.add("a", 5), False),
        (lambda d: d.setdefault("a", 5), False),
        (lambda d: d.change("a", lambda n: n + 1), False),
        (lambda d: d.increment("a", ttl=3 * HOUR), False),
        (lambda d: d.increment("a", Fraction(1, 2), ttl=3 * HOUR), False),
    ],
)
def test_write_ends_or_keeps_the_time_to_live(group, write, stays):
    shared = Dict(name="d")
    shared.set("a", 1, ttl=HOUR)
    write(shared)
    group.clock.advance(2 * HOUR)
    assert ("a" in shared) == stays


def test_nested_change_keeps_the_time_to_live(group):
    shared = Dict(name="d")
    shared.set("a", [], ttl=HOUR)
    shared["a"].append(1)
    assert shared["a"] == [1]
    group.clock.advance(HOUR)
    assert not shared


def test_add_stores_only_a_missing_key(group):
    shared = Dict(name="d")
    assert [shared.add("a", n, ttl=HOUR) for n in (1, 2)] == [True, False]
    assert shared["a"] == 1
    group.clock.advance(HOUR)
    assert shared.add("a", 3)


@pytest.mark.parametrize(("ttl", "error"), [(-1, ValueError), (math.nan, ValueError), ("1", TypeError)])
def test_bad_ttl_changes_nothing(ttl, error):
    shared = Dict(a=1)
    for call in shared.set, shared.add, shared.increment, lambda key, _, ttl: shared.touch(key, ttl):
        with pytest.raises(error, match="ttl"):
            call("a", 2, ttl)
    assert shared == {"a": 1}


def test_increment_is_one_call(calls):
    shared, value = Dict(), Value(1.5)
    assert (shared.increment("a", ttl=HOUR), shared.increment("a", -3), value.increment()) == (1, -2, 2.5)
    assert calls == ["increment"] * 3


@pytest.mark.parametrize("first", [None, 1, True, 2**64 - 1, -(2**63), 2**200, 0.5, math.inf, Fraction(1, 3)])
@pytest.mark.parametrize("n", [1, -1, 2**70, 0.25, -math.inf, Fraction(1, 2)])
def test_increment_adds_as_python_does(first, n):
    shared = Dict({} if first is None else {"a": first})
    assert repr(shared.increment("a", n)) == repr(shared["a"]) == repr((first or 0) + n)


def test_increment_of_other_numbers_gives_a_new_key_its_ttl(group):
    shared = Dict(name="d")
    assert shared.increment("a", Decimal("0.1"), ttl=HOUR) == Decimal("0.1")
    group.clock.advance(HOUR)
    assert not shared


def test_increment_works_with_a_serializer():
    shared = Dict(a=1, serializer=JSON)
    assert (shared.increment("a"), shared.increment("b"), shared.copy()) == (2, 1, {"a": 2, "b": 1})


@pytest.mark.parametrize(("first", "n"), [("1", 1), (None, 1), ([1], [2]), (1, "1"), (1, None)])
def test_increment_refuses_what_is_no_number(first, n):
    shared = Dict(a=first)
    with pytest.raises(TypeError, match=r"^increment\(\) "):
        shared.increment("a", n)
    assert shared["a"] == first


def test_increment_respects_a_type_code():
    assert repr(Value("d", 1).increment(1)) == "2.0"
    for value, n in (Value("i", 1), 0.5), (Value("c", b"a"), 1):
        with pytest.raises(TypeError):
            value.increment(n)


def test_ttl_may_be_a_timedelta(group):
    shared, ttl = Dict(d=1, name="d"), timedelta(days=1)
    shared.set("a", 1, ttl)
    shared.add("b", 1, ttl)
    shared.increment("c", Decimal(1), ttl)
    shared.touch("d", ttl)
    group.clock.advance(23 * HOUR)
    assert len(shared) == 4
    group.clock.advance(HOUR)
    assert len(shared) == 0
    with pytest.raises(ValueError, match="non-negative"):
        shared.set("a", 1, -ttl)


@pytest.mark.parametrize("cls", [Dict, dthreading.asyncio.Dict])
def test_ttl_keyword_of_the_constructor_is_refused_if_there_is_a_name(cls):
    with pytest.raises(TypeError, match=r"pass it to set\(\)"):
        cls(name="d", ttl=60)
    assert cls({"ttl": 60}, name="d")._getvalue() == cls(ttl=60, private=True)._getvalue() == {"ttl": 60}


@pytest.mark.parametrize("has_started", [False, True])
def test_assignment_over_a_time_to_live_is_refused(group, has_started):
    shared = Dict(name="d")
    shared.set("a", 1, ttl=HOUR)
    if has_started:
        group.clock.advance(1)
    with pytest.raises(RuntimeError, match=r"increment\(\).*set\(key, value, ttl=\.\.\.\)") as raised:
        shared["a"] += 1
    shared["b"] = 2
    assert "nested" not in str(raised.value)
    assert shared == {"a": 1, "b": 2}
    group.clock.advance(HOUR + 1)
    assert shared == {"b": 2}
    shared["a"] = 3
    assert shared == {"a": 3, "b": 2}


def test_nested_change_before_a_refused_assignment_stays(group):
    shared = Dict(name="d")
    shared.set("a", [], ttl=HOUR)
    with pytest.raises(RuntimeError, match=r"nested change .* stays"):
        shared["a"] += [1]
    shared["a"].append(2)
    assert shared == {"a": [1, 2]}
    group.clock.advance(HOUR)
    assert not shared


@pytest.mark.parametrize(("ttl", "left"), [(None, {"a": [1]}), (3 * HOUR, {"a": [1]}), (1, {})])
def test_set_of_the_own_value_only_replaces_the_time_to_live(group, other, ttl, left):
    shared = Dict(name="d")
    shared.set("a", [], ttl=HOUR)
    held = shared["a"]
    with other:
        Dict(name="d")["a"].append(1)
    shared.set("a", held, ttl)
    group.clock.advance(2 * HOUR)
    assert shared == left


def test_value_with_a_time_to_live_is_replaced_only_by_set(group):
    shared = Value(name="v")
    with Transaction() as t:
        t.set(shared, "value", 1, ttl=HOUR)
    with pytest.raises(RuntimeError, match="has a time to live"):
        shared.value += 1
    shared.set(5)
    group.clock.advance(2 * HOUR)
    assert shared.value == 5
