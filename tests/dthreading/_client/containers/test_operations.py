# SPDX-License-Identifier: Apache-2.0
"""Reads and writes that take several calls: pages, and values that travel in parts."""

import pytest

from dthreading import Dict, LimitExceeded, List
from dthreading._client.containers import operations, read_modify_write
from dthreading.wire.values import decode_item, encode_item
from replicas.objects.containers import container, entries
from tests.internals import implementation_of, replicated_object

LARGE = bytes(range(256)) * 5


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    for module in operations, container, entries:
        monkeypatch.setattr(module, "ITEM_BYTES_MAX", 1000)
        monkeypatch.setattr(module, "PART_BYTES", 300)
    monkeypatch.setattr(entries, "PART_BYTES", 300)
    monkeypatch.setattr(container, "ITEM_BYTES_MAX", 1000)
    monkeypatch.setattr(container, "PAGE_ROWS_MAX", 4)


def test_pages_add_up_to_one_moment(between):
    shared = Dict(dict.fromkeys(range(10), "old"))

    def write():
        del shared[1], shared[5]
        shared.update({0: "new", 9: "new", 1: "new"})

    between("rows", write)
    expected = {0: "new", **dict.fromkeys((2, 3, 4, 6, 7, 8), "old"), 9: "new", 1: "new"}
    assert list(shared.copy().items()) == list(expected.items())


def test_slice_is_read_again_when_old_element_moves_into_it(between):
    shared = List(range(10))
    between("rows", shared.pop)
    assert shared[-6:] == [3, 4, 5, 6, 7, 8]


def test_large_values_travel_in_parts(calls):
    shared = Dict()
    shared["a"] = LARGE
    shared.update(b=LARGE, c=1)
    assert shared.change("b", lambda value: value[::-1]) == LARGE[::-1]
    assert shared.copy() == {"a": LARGE, "b": LARGE[::-1], "c": 1}
    assert (shared.pop("a"), list(shared)) == (LARGE, ["b", "c"])
    assert {"stage", "value_part"} <= {*calls}


@pytest.mark.parametrize("read", [lambda d: d["a"], lambda d: d.copy()["a"], lambda d: d.pop("a")])
def test_large_value_that_changes_while_it_is_read_is_not_mixed(between, read):
    shared = Dict(a=LARGE)
    between("value_part", lambda: shared.update(a=LARGE[::-1]))
    assert read(shared) == LARGE[::-1]


def test_pop_of_large_value_leaves_no_later_value_unseen(monkeypatch):
    shared, delete = Dict(a=LARGE), operations.delete

    def after_another_write(*arguments):
        monkeypatch.setattr(operations, "delete", delete)
        shared["a"] = "later"
        return delete(*arguments)

    monkeypatch.setattr(operations, "delete", after_another_write)
    assert (shared.pop("a"), len(shared)) == ("later", 0)


@pytest.mark.parametrize("first", [None, b"first", LARGE], ids=["missing", "small", "large"])
def test_modify_starts_again_from_the_value_that_came_between(first):
    shared, given = Dict({} if first is None else {"a": first}), []

    def changed(row):
        given.append(row and decode_item(row.value))
        if len(given) == 1:
            shared["a"] = LARGE[::-1]
        return encode_item(len(given))

    implementation_of(shared).run(read_modify_write.modify(b"sa", changed))
    assert (given, shared["a"]) == ([first, LARGE[::-1]], 2)


def test_interrupted_large_write_leaves_no_parts(group, between):
    shared = Dict(name="d")

    def interrupt():
        raise KeyboardInterrupt

    between("stage", interrupt)
    with pytest.raises(KeyboardInterrupt):
        shared["a"] = LARGE
    assert replicated_object(group, shared).summary() == {"entries": 0, "bytes": 0}


def test_batch_above_limit_raises_limit_exceeded(monkeypatch):
    monkeypatch.setattr(operations, "LARGE_ITEM_BYTES_MAX", 2000)
    with pytest.raises(LimitExceeded, match="LARGE_ITEM_BYTES_MAX"):
        List().extend([LARGE, LARGE])
