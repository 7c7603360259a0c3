# SPDX-License-Identifier: Apache-2.0
"""Set behaves as `set` does."""

import copy
import operator
import pickle
import random

import pytest

from dthreading import Manager, Set

METHODS = (
    "update", "difference_update", "intersection_update", "symmetric_difference_update", "union", "intersection",
    "difference", "symmetric_difference", "issubset", "issuperset", "isdisjoint",
)  # fmt: skip
OPERATORS = ("or_", "and_", "sub", "xor", "ior", "iand", "isub", "ixor", "eq", "ne", "le", "lt", "ge", "gt")
ELEMENTS = (0, 1, 1.0, True, "a", b"a", None, (1, "a"), frozenset({1}))


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except (KeyError, TypeError) as error:
        return type(error)


def test_random_calls_match_a_plain_set():
    rng, shared, plain = random.Random(0), Set(), set()
    for _ in range(400):
        other = rng.choice((set, frozenset, list))(rng.sample(ELEMENTS, rng.randrange(6)))
        element, name = rng.choice((*ELEMENTS, {1}, [])), rng.choice(OPERATORS)
        call = rng.choice(
            [
                operator.methodcaller(rng.choice(METHODS), other),
                operator.methodcaller(rng.choice(("discard", "remove", "__contains__")), element),
                lambda x: getattr(operator, name)(x, other),
                lambda x: getattr(operator, name.removeprefix("i"), operator.or_)(other, x),
                lambda x: getattr(operator, name)(x, x),
            ]
        )
        assert outcome(call, shared) == outcome(call, plain)
        assert (shared.copy(), len(shared)) == (plain, len(plain))


def test_add_says_whether_the_element_was_new_and_keeps_the_first():
    shared = Set([True, 1])
    assert [shared.add(element) for element in (1.0, 2, 2)] == [False, True, False]
    assert sorted(map(repr, shared)) == ["2", "True"]


def test_pop_empties_it():
    shared = Set(b"ab")
    assert {shared.pop(), shared.pop()} == set(b"ab")
    with pytest.raises(KeyError, match="pop from an empty set"):
        shared.pop()


def test_manager_makes_a_set_that_is_shared_by_pickling_and_copied_plainly():
    shared = Manager().set("ab")
    pickle.loads(pickle.dumps(shared)).add("c")
    assert (type(copy.deepcopy(shared)), type(shared | {1}), shared) == (set, set, {"a", "b", "c"})


def test_intersection_is_repeated_after_another_write(between):
    shared = Set([1, 2])
    between("rows", lambda: shared.add(3))
    shared.intersection_update([1])
    assert shared == {1}


LARGE = frozenset(range(1000))


@pytest.mark.parametrize("few", [set(), {True, 2}, frozenset({1, "new"}), {"new"}])
def test_small_operand_is_looked_up(monkeypatch, few):
    shared = Set(LARGE)
    monkeypatch.setattr(Set._dthreading_proxy, "copy", lambda _: pytest.fail("it was read whole"))
    results = (
        "few - x, few & x, x & few, few <= x, few < x, few == x, few != x, few >= x, few > x, x.issubset(few),"
        " x.issuperset(list(few)), x.isdisjoint(tuple(few)), x.intersection(few), x.intersection(few, [2])"
    )
    assert repr(eval(results, {"x": shared, "few": few})) == repr(eval(results, {"x": set(LARGE), "few": few}))


def test_operand_may_have_what_cannot_be_an_element():
    assert {1 + 0j, 2, len} - Set(LARGE) == {len}


@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize("additions", [0, 500])
def test_lookups_see_one_moment(between, order, additions):
    shared = Set(["a", *LARGE])
    between("entry", lambda: shared.symmetric_difference_update(["a", "b", *range(-additions, 0)]))
    assert len(shared.intersection(order)) == 1


def test_lookups_suffice_beside_a_writer_that_adds(monkeypatch, between):
    shared = Set(LARGE)
    monkeypatch.setattr(Set._dthreading_proxy, "copy", lambda _: pytest.fail("it was read whole"))
    between("entry", lambda: shared.update("ab"))
    assert {1, "a", "c"} - shared == {"c"}
