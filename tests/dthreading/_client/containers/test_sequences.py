# SPDX-License-Identifier: Apache-2.0
"""List, whose methods are compared with those of the built-in list."""

import operator
import random
from collections.abc import MutableSequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import List, Transaction
from tests.dthreading._client.containers.test_mappings import outcome


def test_list_behaves_as_builtin_list():
    rng, shared, plain = random.Random(1), List(), []
    assert isinstance(shared, MutableSequence)
    for _ in range(600):
        index, value = rng.choice([*range(-6, 7), 2**40]), rng.randrange(5)
        where = slice(rng.choice((None, index)), rng.choice((None, -2, 1, 4)), rng.choice((None, None, 1, 2, -1)))
        name, *arguments = rng.choice([
            ("append", value), ("extend", [value, 0, 3]), ("insert", index, value), ("pop",), ("pop", index),
            ("remove", value), ("__getitem__", index), ("__getitem__", where), ("__setitem__", index, value),
            ("__setitem__", where, [value, 1]), ("__delitem__", index), ("__delitem__", where), ("index", value),
            ("count", value), ("__contains__", value), ("reverse",), ("sort",), ("__add__", [1]), ("__mul__", 2),
            ("__len__",), ("__iadd__", (2, 4)), ("__imul__", value % 3), ("copy",),
        ])  # fmt: skip
        assert outcome(getattr(shared, name), *arguments) == outcome(getattr(plain, name), *arguments)
        assert (list(shared), list(reversed(shared))) == (plain, plain[::-1])


def test_index_and_pop_do_not_read_the_whole_list(calls):
    shared = List(range(10))
    assert (shared[3], shared.pop(0), shared.pop()) == (3, 0, 9)
    assert calls == ["entry", "remove", "remove"]


def test_concurrent_pops_get_each_element_once():
    shared = List(range(100))
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(shared.pop, [0, -1] * 50)) == list(range(100))


def test_sort_keeps_concurrent_append(between):
    shared = List([1, 3])
    between("rows", lambda: shared.append(2))
    shared.sort(key=operator.neg)
    assert shared == [3, 2, 1]


def test_remove_finds_element_again_after_it_has_moved(between):
    shared = List(["a", "b"])
    between("rows", lambda: shared.insert(0, "c"))
    shared.remove("b")
    assert shared == ["c", "a"]


def test_change_applies_to_element_at_index():
    shared = List([1, 2])
    assert (shared.change(-1, operator.neg), shared) == (-2, [1, -2])
    with pytest.raises(IndexError):
        shared.change(2, operator.neg)


def test_wait_for_sees_all_elements(background, until_waiting):
    shared = List(name="l")
    shared.append(1)
    waiting = background(shared.wait_for, lambda results: len(results) == 2)
    until_waiting(shared)
    shared.append(2)
    assert waiting.result() == [1, 2]


def append_by_step(pages, page):
    with Transaction() as t:
        t.append(pages, page)


@pytest.mark.parametrize(
    "add",
    [
        List.append,
        append_by_step,
        lambda pages, page: pages.insert(9, page),
        lambda pages, page: operator.setitem(pages, slice(1, None), [page]),
        lambda pages, _: operator.imul(pages, 2),
    ],
)
def test_loop_that_misses_own_additions_raises(add):
    pages = List(["/"])
    with pytest.raises(RuntimeError, match=r"Loop over a copy\(\)"):
        [add(pages, page + "a") for page in pages]
    [add(pages, page + "a") for page in pages.copy()]


def test_slices_with_a_step_are_those_of_a_list():
    plain, bounds = list(range(4)), [None, *range(-6, 7)]
    shared = List(plain)
    slices = [slice(start, stop, step) for start in bounds for stop in bounds for step in (-2, -1, 2)]
    assert [shared[where] for where in slices] == [plain[where] for where in slices]


def test_loop_that_ends_before_its_additions_is_no_error():
    pages = List(["a", "b"])
    for page in pages:
        pages.append(page)
        if page == "b":
            break
    assert pages == ["a", "b", "a", "b"]


def test_loop_accepts_other_additions(background):
    pages, copies = List(["/"]), List()
    pages.extend(pages)
    for page in pages:
        copies.append(page)
        pages.extend([])
        pages[:1] = [page]
        background(pages.append, page).result()
    assert (len(pages), len(copies)) == (4, 2)


def test_values_that_were_drained_beside_an_appender_are_local(other, between):
    shared = List([{}, {}], name="l")
    batch = shared[:2]

    def append():
        with other:
            List(name="l").append({})

    between("rows", append)
    del shared[:2]
    batch[0]["n"] = 1
    assert (batch, shared) == ([{"n": 1}, {}], [{}])


def test_value_that_another_writer_has_moved_out_of_a_removed_slice_still_writes_through(other, between):
    shared = List([{}], name="l")
    first = shared[0]

    def insert():
        with other:
            List(name="l").insert(0, "new")

    between("rows", insert)
    del shared[:1]
    first["n"] = 1
    assert shared == [{"n": 1}]
