# SPDX-License-Identifier: Apache-2.0
"""Python's usual idioms, made by two processes at once: each update is kept, or raises."""

import asyncio
import heapq
import itertools
import operator
import random
from collections import Counter
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

import dthreading.asyncio
from dthreading import Dict, List, Namespace, Value


class Plain:
    """It is equal to no copy of itself."""

    def __init__(self, n):
        self.n = n


@dataclass
class Step:
    done: bool = field(default=False, compare=False)


def by_item(container, key):
    return lambda: container[key], lambda value: operator.setitem(container, key, value)


def by_attribute(container, name):
    return lambda: getattr(container, name), lambda value: setattr(container, name, value)


def by_set(container, *key):
    async def awaited(method, *arguments):
        return await method(*key, *arguments)

    return lambda: asyncio.run(awaited(container.get)), lambda value: asyncio.run(awaited(container.set, value))


PLACES = {
    "Dict": lambda first: by_item(Dict(key=first, name="x"), "key"),
    "List": lambda first: by_item(List([0, first], name="x"), -1),
    "Namespace": lambda first: by_attribute(Namespace(key=first, name="x"), "key"),
    "Value": lambda first: by_attribute(Value(first, name="x"), "value"),
    "nested": lambda first: by_item(Dict(key={"in": first}, name="x")["key"], "in"),
    "asyncio.Dict": lambda first: by_set(dthreading.asyncio.Dict(key=first, name="x"), "key"),
    "asyncio.Value": lambda first: by_set(dthreading.asyncio.Value(first, name="x")),
}
"""Each returns the functions that read and assign one place of a container."""

ELEMENTS = [int, lambda n: {"n": n}, lambda n: (n, []), Plain]


def number_in(element):
    match element:
        case {"n": n} | (n, _) | Plain(n=n):
            return n
    return element


# Each idiom is a generator that pauses between the steps that Python makes of it. `added` gets the numbers that it has
# added without an error.


def in_place(function, operand):
    def idiom(read, assign, n, added):
        value = read()
        yield
        value = function(value, operand(n))
        yield
        assign(value)
        added.append(n)

    return idiom


def assign_back(read, assign, _n, _added):
    value = read()
    yield
    assign(value)


def rearrange(function):
    def idiom(read, assign, _n, _added):
        value = read()
        yield
        function(value)
        yield
        assign(value)

    return idiom


def rotate(value):
    if value:
        value[:] = [*value[1:], value[0]]


IDIOMS = {
    list: [
        *(in_place(operator.iadd, lambda n, make=make: [make(n)]) for make in ELEMENTS),
        assign_back,
        rearrange(lambda value: value.sort(key=number_in)),
        rearrange(lambda value: value.reverse()),
        rearrange(rotate),
    ],
    set: [in_place(operator.ior, lambda n: {n}), in_place(operator.ixor, lambda n: {n}), assign_back],
    dict: [*(in_place(operator.ior, lambda n, make=make: {n: [make(n)]}) for make in ELEMENTS), assign_back],
}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", IDIOMS)
@pytest.mark.parametrize("place", PLACES)
def test_each_update_is_kept_or_raises(group, place, kind, seed):
    rng, numbers, added = random.Random(seed), itertools.count(), []
    clients = [group.client("ann"), group.client("bob")]
    running = {}
    for _ in range(80):
        client = rng.choice(clients)
        with client:
            if client not in running:
                idiom = rng.choice(IDIOMS[kind])
                running[client] = idiom, idiom(*PLACES[place](kind()), next(numbers), added)
            idiom, steps = running[client]
            try:
                next(steps)
            except StopIteration:
                del running[client]
            except RuntimeError:
                assert idiom in IDIOMS[list][-3:], "only a change of the order may be refused"
                del running[client]
    for client, (_, steps) in running.items():
        with client:
            steps.close()
    read, _ = PLACES[place](kind())
    kept = Counter(map(number_in, read()))
    assert added
    assert [kept[n] for n in added] == [1] * len(added)


def test_swap_of_two_entries_is_stored():
    shared, rows = Dict(a=[1], b=[2]), List([[1], [1, 2]])
    shared["a"], shared["b"] = shared["b"], shared["a"]
    rows[0], rows[1] = rows[1], rows[0]
    assert (shared.copy(), rows.copy()) == ({"a": [2], "b": [1]}, [[1, 2], [1]])


def test_value_is_stored_if_its_entry_was_assigned_or_removed_since(other):
    shared = Dict(a=[1], b=[2], name="d")
    held = shared["a"], shared["b"]
    with other:
        Dict(name="d")["a"] = [9]
        del Dict(name="d")["b"]
    shared["a"], shared["b"] = held
    assert shared.copy() == {"a": [1], "b": [2]}


@pytest.mark.parametrize(
    ("first", "change", "is_changed"),
    [
        ([[5]], lambda value: heapq.heappush(value[0], 1), lambda value: value == [[1, 5]]),
        ({}, lambda value: dict.update(value, a=1), lambda value: value == {"a": 1}),
        ([Step()], lambda value: setattr(value[0], "done", True), lambda value: value[0].done),
        ([SimpleNamespace()], lambda value: setattr(value[0], "n", 1), lambda value: vars(value[0]) == {"n": 1}),
    ],
)
@pytest.mark.parametrize("is_stored_elsewhere", [False, True])
def test_change_that_was_not_written_is_stored_by_assigning_back(first, change, is_changed, is_stored_elsewhere):
    shared = Dict(key=first)
    value = shared["key"]
    change(value)
    if is_stored_elsewhere:
        shared["copy"] = value
    shared["key"] = value
    assert is_changed(shared.copy()["key"])
