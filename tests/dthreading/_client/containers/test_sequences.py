# SPDX-License-Identifier: Apache-2.0
"""List, whose methods are compared with those of the built-in list."""

import operator
import random
from collections.abc import MutableSequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import List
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


@pytest.mark.parametrize("add", [List.append, lambda pages, page: pages.insert(9, page)])
def test_loop_that_misses_own_additions_warns(add):
    pages = List(["/"])
    with pytest.warns(RuntimeWarning, match="without the elements that were added") as warned:
        [add(pages, page + "a") for page in pages]
    assert [warning.filename for warning in warned] == [__file__]


def test_loop_does_not_warn_of_other_additions(background, recwarn):
    pages, copies = List(["/"]), List()
    pages.extend(pages)
    for page in pages:
        copies.append(page)
        pages.extend([])
        background(pages.append, page).result()
    assert not recwarn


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
