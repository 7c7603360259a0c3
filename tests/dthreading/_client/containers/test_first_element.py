# SPDX-License-Identifier: Apache-2.0
"""`next(iter(x))` reads one entry, and any other use of an iterator sees all entries at one moment."""

import asyncio
import itertools

import pytest

import dthreading.asyncio
from dthreading import Array, Dict, List, Set
from dthreading._client.containers import operations


@pytest.fixture
def sizes(monkeypatch):
    """The number of entries in each snapshot."""
    read, snapshot = [], operations.snapshot

    def noted(*arguments, **keywords):
        entries = yield from snapshot(*arguments, **keywords)
        read.append(len(entries.keys))
        return entries

    monkeypatch.setattr(operations, "snapshot", noted)
    return read


def pairs(size):
    return {number: -number for number in range(5, 5 + size)}


MAKERS = [Dict, List, Set, lambda content: Array("i", list(content)), lambda content: Dict(content).keys()]


@pytest.mark.parametrize("size", [10, 100])
@pytest.mark.parametrize("make", MAKERS)
def test_first_element_takes_one_entry(sizes, make, size):
    shared, default = make(pairs(size)), object()
    for _ in range(20):  # by then the interpreter has specialized the calls
        found = next(iter(shared)), next(iter(shared), None), next(iter(shared), default)  # `assert` would rewrite it
        assert found == (5, 5, 5)
    assert set(sizes) == {1}


def test_views_and_last_elements_take_one_entry(sizes):
    table, rows = Dict(pairs(10)), List(pairs(10))
    found = next(iter(table.values())), next(iter(table.items())), next(reversed(table)), next(reversed(rows))
    assert (found, sizes) == ((-5, (5, -5), 14, 14), [1] * 4)


@pytest.mark.parametrize("make", MAKERS)
def test_empty_container_gives_the_default(make):
    found = next(iter(make({})), "none")
    assert found == "none"


@pytest.mark.parametrize("kind", ["Dict", "List", "Set"])
def test_first_element_takes_one_entry_in_a_coroutine(sizes, kind):
    async def first_and_all():
        shared = getattr(dthreading.asyncio, kind)(pairs(10))
        return await anext(aiter(shared)), [element async for element in shared]

    assert (asyncio.run(first_and_all()), sizes) == ((5, list(pairs(10))), [1, 10])


def first_of(*arguments):
    return arguments[0]


@pytest.mark.parametrize(
    "iterator_of",
    [
        lambda x: (next(kept := iter(x)), itertools.chain([5], kept))[1],
        lambda x: first_of(iter(x), next(itertools.count())),
        lambda x, numbers=itertools.count(): first_of(iter(x), next(numbers)),
        lambda x, empty=iter(()): next(empty, iter(x)),
        lambda x: next(iter([iter(x)])),
        lambda x: iter(next(iter([list(x)]))),
        lambda x, next=first_of: next(iter(x)),  # noqa: A006
        lambda x: eval("next(iter(x))", {"next": first_of, "x": x}),
    ],
)
def test_iterator_that_the_program_keeps_has_one_moment(iterator_of):
    shared = Dict(pairs(10))
    iterator = iterator_of(shared)
    shared.clear()
    assert list(iterator) == list(pairs(10))


def test_wrong_guess_raises():
    iterator = eval("next(iter(x))", {}, {"next": first_of, "x": Dict(pairs(10))})
    with pytest.raises(RuntimeError, match="assign it to a variable"):
        list(iterator)
