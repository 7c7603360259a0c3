# SPDX-License-Identifier: Apache-2.0
"""The rows of containers, and of the `Manager` that makes them."""

import copy
import operator

import dthreading
from dthreading import asyncio
from dthreading.managers import ManagedDict, ManagedLock
from tests.system.situations.rows.locks import BRIEF_S, async_block, block
from tests.system.situations.table import Row, Stopped, Use, unnamed

UNDONE, DONE = Stopped.UNDONE, Stopped.DONE
A, B = {"a": 1}, {"b": [2]}
LONG_S = 1e6


def increment(number):
    return number + 1


def insert_and_append(container):
    container["b"].append(log := [])
    log.append(3)
    return container["b"]


def plain(container):
    return container.copy()


async def listed(container):
    return [element async for element in container]


# --- by key: each begins as A | B

KEYED = [
    Use(lambda x: x.get("a"), returns=1),
    Use(lambda x: x.copy(), returns=A | B),
    Use(lambda x: x.update(a=2, c=3), leaves={"a": 2, "c": 3} | B),
    Use(lambda x: x.change("a", increment), returns=2, leaves={"a": 2} | B),
    Use(lambda x: x.wait_for("c", timeout=BRIEF_S), raises=TimeoutError),
    Use(lambda x: x.wait_for("c"), meanwhile=lambda x: x.update(c=3), returns=3, leaves=A | B | {"c": 3}, stopped=DONE),
]
MAPPING = [
    *KEYED,
    Use(lambda x: x["a"], returns=1),
    Use(lambda x: x["c"], raises=KeyError),
    Use(lambda x: x.pop("a"), returns=1, leaves=B),
    Use(lambda x: x.popitem(), returns=("b", [2]), leaves=A),
    Use(lambda x: x.setdefault("c", 3), returns=3, leaves=A | B | {"c": 3}),
    Use(lambda x: x.clear(), leaves={}),
    Use(lambda x: x.set("a", 2, ttl=LONG_S), leaves={"a": 2} | B),
    Use(lambda x: x.set("a", 2, ttl=0), leaves=B),
    Use(lambda x: x.add("c", 3, ttl=LONG_S), returns=True, leaves=A | B | {"c": 3}),
    Use(lambda x: x.touch("a", 0), returns=True, leaves=B),
    Use(lambda x: x.increment("a", 2), returns=3, leaves={"a": 3} | B),
]
DICT = [
    *MAPPING,
    Use(lambda x: operator.setitem(x, "a", 2), leaves={"a": 2} | B),
    Use(lambda x: operator.delitem(x, "a"), leaves=B),
    Use(lambda x: operator.ior(x, {"a": 2}) is x, returns=True, leaves={"a": 2} | B),
    Use(lambda x: x["b"].append(3), leaves=A | {"b": [2, 3]}),
    Use(insert_and_append, returns=[2, [3]], leaves=A | {"b": [2, [3]]}, partly=[A | {"b": [2, []]}]),
    Use(lambda x: ("a" in x, len(x)), returns=(True, 2)),
    Use(lambda x: (list(x), list(reversed(x))), returns=(["a", "b"], ["b", "a"])),
    Use(lambda x: list(x.keys()), returns=["a", "b"]),
    Use(lambda x: list(x.values()), returns=[1, [2]]),
    Use(lambda x: list(x.items()), returns=[("a", 1), ("b", [2])]),
    Use(lambda x: x == x | {} == {} | x == copy.deepcopy(x), returns=True),
    Use(lambda x: x.fromkeys("c"), returns={"c": None}),
]
ASYNC_KEYED = [
    Use(lambda x: x.set("a", 2), leaves={"a": 2} | B),
    Use(lambda x: x.delete("a"), leaves=B),
    Use(lambda x: x.contains("a"), returns=True),
]
ASYNC_DICT = [
    *MAPPING,
    *ASYNC_KEYED,
    Use(lambda x: x.size(), returns=2),
    Use(lambda x: x.keys(), returns=["a", "b"]),
    Use(lambda x: x.values(), returns=[1, [2]]),
    Use(lambda x: x.items(), returns=[("a", 1), ("b", [2])]),
    Use(listed, returns=["a", "b"]),
]
NAMESPACE = [
    Use(lambda x: x.a, returns=1),
    Use(lambda x: setattr(x, "a", 2), leaves=(2, [2])),
    Use(lambda x: delattr(x, "a"), leaves=(None, [2])),
    Use(lambda x: x.b.append(3), leaves=(1, [2, 3])),
]

# --- by index: each begins as [3, 1, 2]

INDEXED = [
    Use(lambda x: x[0], returns=3),
    Use(lambda x: x[1:], returns=[1, 2]),
    Use(lambda x: x.index(1), returns=1),
    Use(lambda x: x.count(1), returns=1),
    Use(lambda x: x.change(0, increment), returns=4, leaves=[4, 1, 2]),
]
SEQUENCE = [
    *INDEXED,
    Use(lambda x: operator.setitem(x, 0, 4), leaves=[4, 1, 2]),
    Use(lambda x: (1 in x, len(x)), returns=(True, 3)),
    Use(lambda x: (list(x), list(reversed(x))), returns=([3, 1, 2], [2, 1, 3])),
]
ASYNC_SEQUENCE = [
    *INDEXED,
    Use(lambda x: x.set(0, 4), leaves=[4, 1, 2]),
    Use(lambda x: x.contains(1), returns=True),
    Use(lambda x: x.size(), returns=3),
    Use(lambda x: x.copy(), returns=[3, 1, 2]),
    Use(listed, returns=[3, 1, 2]),
]
RESIZABLE = [
    Use(lambda x: x.append(4), leaves=[3, 1, 2, 4]),
    Use(lambda x: x.extend([4, 5]), leaves=[3, 1, 2, 4, 5]),
    Use(lambda x: x.insert(0, 4), leaves=[4, 3, 1, 2]),
    Use(lambda x: x.pop(), returns=2, leaves=[3, 1]),
    Use(lambda x: x.remove(1), leaves=[3, 2]),
    Use(lambda x: x.clear(), leaves=[]),
    Use(lambda x: x.reverse(), leaves=[2, 1, 3]),
    Use(lambda x: x.sort(), leaves=[1, 2, 3]),
    Use(lambda x: x.wait_for(operator.not_), meanwhile=lambda x: x.clear(), returns=[], leaves=[], stopped=DONE),
]
LIST = [
    *SEQUENCE,
    *RESIZABLE,
    Use(lambda x: x.copy(), returns=[3, 1, 2]),
    Use(lambda x: operator.delitem(x, 0), leaves=[1, 2]),
    Use(lambda x: operator.delitem(x, slice(None, None, 2)), leaves=[1]),
    Use(lambda x: operator.iadd(x, [4]) is x, returns=True, leaves=[3, 1, 2, 4]),
    Use(lambda x: operator.imul(x, 0) is x, returns=True, leaves=[]),
    Use(lambda x: x == operator.add(x, []) == x * 1 == 1 * x, returns=True),
]

# --- sets: each begins as {1, 2}

ELEMENTS = [
    Use(lambda x: x.copy(), returns={1, 2}),
    Use(lambda x: x.add(3), returns=True, leaves={1, 2, 3}),
    Use(lambda x: x.discard(1), leaves={2}),
    Use(lambda x: x.remove(3), raises=KeyError),
    Use(lambda x: x.pop(), returns=2, leaves={1}),
    Use(lambda x: x.clear(), leaves=set()),
    Use(lambda x: x.update([3, 4]), leaves={1, 2, 3, 4}),
    Use(lambda x: x.difference_update([1, 3]), leaves={2}),
    Use(lambda x: x.intersection_update([1, 3]), leaves={1}),
    Use(lambda x: x.symmetric_difference_update([1, 3]), leaves={2, 3}),
]
SET = [
    *ELEMENTS,
    Use(lambda x: (1 in x, len(x), sorted(x)), returns=(True, 2, [1, 2])),
    Use(lambda x: (x.union([3]), x.intersection([1])), returns=({1, 2, 3}, {1})),
    Use(lambda x: (x.difference([1]), x.symmetric_difference([2])), returns=({2}, {1})),
    Use(lambda x: (x.issubset([1]), x.issuperset([1]), x.isdisjoint([1])), returns=(False, True, False)),
    Use(lambda x: (x.__eq__({1}), x.__or__({3}), x.__ror__({1})), returns=(False, {1, 2, 3}, {1, 2})),
    Use(lambda x: x.__ior__({3}) is x, returns=True, leaves={1, 2, 3}),
]
ASYNC_SET = [
    *ELEMENTS,
    Use(lambda x: x.contains(1), returns=True),
    Use(lambda x: x.size(), returns=2),
    Use(listed, returns=[1, 2]),
]

# --- with a lock: the state includes whether that is held

VALUE = [
    Use(lambda x: x.value, returns=1),
    Use(lambda x: x.get(), returns=1),
    Use(lambda x: x.set(2), leaves=2),
    Use(lambda x: x.change(increment), returns=2, leaves=2),
    Use(lambda x: x.increment(), returns=2, leaves=2),
    Use(lambda x: x.wait_for(operator.not_), meanwhile=lambda x: x.set(0), returns=0, leaves=0, stopped=DONE),
]
WITH_LOCK = [
    Use(block, returns=0),
    Use(lambda x: block(x.get_lock()), returns=0),
    Use(lambda x: x.acquire(), returns=True, leaves="locked", stopped=UNDONE),
]
ASYNC_WITH_LOCK = [Use(async_block, returns=0), Use(lambda x: async_block(x.get_lock()), returns=0)]


def with_lock(content):
    return [*WITH_LOCK, Use(lambda x: x.release(), holding=lambda x: x.acquire(), leaves=content)]


def unless_locked(state):
    return lambda x: "locked" if x.get_lock().locked() else state(x)


MANAGER = [
    Use(lambda x: x.dict(A).copy(), returns=A),
    Use(lambda x: x.list([1]).copy(), returns=[1]),
    Use(lambda x: x.set([1]).copy(), returns={1}),
    Use(lambda x: x.Value("i", 1).value, returns=1),
    Use(lambda x: x.Array("i", [1])[0], returns=1),
    Use(lambda x: x.Namespace(a=1).a, returns=1),
    Use(lambda x: [x.Lock().locked(), x.RLock().locked(), x.Condition().locked()], returns=[False] * 3),
    Use(lambda x: [x.Semaphore().acquire(), x.BoundedSemaphore().acquire()], returns=[True] * 2),
    Use(lambda x: [x.Event().is_set(), x.Barrier(2).broken], returns=[False] * 2),
    Use(lambda x: [x.Queue().empty(), x.JoinableQueue().empty()], returns=[True] * 2),
    Use(lambda x: [x.start(), block(x, x.join), x.shutdown()], returns=[None] * 3),
]
NAMELESS = {"shared": "a manager and its objects have no names"}


UNNAMED = dict.fromkeys(("private", "temporary", "longest_name"), "its name is that of its variable")


def task_row(cls, state, uses, *arguments, **keywords):
    """A write that has happened returns normally, so a cancelled one has not."""
    label = f"asyncio.{cls.__name__}"
    return Row(label, cls, state, uses, arguments=arguments, keywords=keywords, is_async=True, stopped=UNDONE)


ROWS = [
    Row("Dict", dthreading.Dict, plain, DICT, arguments=[A | B]),
    Row("Namespace", dthreading.Namespace, lambda x: (getattr(x, "a", None), list(x.b)), NAMESPACE, keywords=A | B),
    Row("Set", dthreading.Set, plain, SET, arguments=[[1, 2]]),
    Row("List", dthreading.List, plain, LIST, arguments=[[3, 1, 2]]),
    Row(
        "Value",
        dthreading.Value,
        unless_locked(lambda x: x.value),
        [*VALUE, *with_lock(1), Use(lambda x: setattr(x, "value", 2), leaves=2)],
        arguments=[1],
        hold=lambda x: x,
    ),
    Row(
        "Array",
        dthreading.Array,
        unless_locked(list),
        [*SEQUENCE, *with_lock([3, 1, 2])],
        arguments=["i", [3, 1, 2]],
        hold=lambda x: x,
    ),
    Row(
        "Array.text",
        dthreading.Array,
        lambda x: x.raw,
        [Use(lambda x: x.value, returns=b"busy"), Use(lambda x: setattr(x, "value", b"ok"), leaves=b"ok\0y")],
        arguments=["c", b"busy"],
    ),
    Row(
        "Dict.unnamed",
        dthreading.Dict,
        plain,
        [Use(lambda x: x.update(B), leaves=A | B)],
        arguments=[A],
        make=unnamed,
        exempt=UNNAMED | {"subclass": "the table's subclasses make it inside a function, where it is private"},
    ),
    Row("Manager", dthreading.Manager, lambda _: None, MANAGER, make=lambda cls, _: cls(), exempt=NAMELESS),
    Row(
        "Manager.dict",
        ManagedDict,
        plain,
        [Use(lambda x: (x.keys(), x.values(), x.items()), returns=(["a"], [1], [("a", 1)]))],
        make=lambda *_: dthreading.Manager().dict(A),
        exempt=NAMELESS | {"subclass": "only a manager makes one"},
    ),
    Row(
        "Manager.Lock",
        ManagedLock,
        lambda x: x.locked(),
        [Use(block, returns=0), Use(lambda x: x.acquire(block=True), returns=True, leaves=True, stopped=UNDONE)],
        make=lambda *_: dthreading.Manager().Lock(),
        exempt=NAMELESS | {"subclass": "only a manager makes one"},
    ),
    task_row(asyncio.Dict, plain, ASYNC_DICT, A | B),
    task_row(asyncio.Set, plain, ASYNC_SET, [1, 2]),
    task_row(asyncio.Namespace, plain, [*KEYED, *ASYNC_KEYED], **A, **B),
    task_row(asyncio.List, plain, [*ASYNC_SEQUENCE, *RESIZABLE, Use(lambda x: x.delete(0), leaves=[1, 2])], [3, 1, 2]),
    task_row(asyncio.Value, unless_locked(lambda x: x.get()), [*VALUE, *ASYNC_WITH_LOCK], 1),
    task_row(asyncio.Array, unless_locked(plain), [*ASYNC_SEQUENCE, *ASYNC_WITH_LOCK], "i", [3, 1, 2]),
]
