# SPDX-License-Identifier: Apache-2.0
"""`dthreading.Manager` beside that of `multiprocessing`."""

import functools
from collections.abc import Callable
from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import (
    JOB,
    OURS,
    calling,
    contending,
    entering,
    feeding,
    forking,
    in_child,
    records,
    threading,
)

BESIDE: Final = "`Manager`"


@functools.cache
def _manager() -> Any:
    return threading.Manager() if OURS else forking.Manager()


def _shared(kind: str, *arguments: object) -> Any:
    """Make an object that a child has inherited, so that it is in the group."""
    made = getattr(_manager(), kind)(*arguments)
    in_child(id, made)
    return made


def _numbered(size: int) -> dict[str, int]:
    return {f"key {number}": number for number in range(size)}


@row("a job", BESIDE, JOB)
@row("a job of 4 KB", BESIDE, bytes(4000))
def job(item: object) -> Run:
    return feeding(_manager().Queue(), item, in_child)


@row("`with` a `Lock`, four processes", BESIDE, at_most=2.4)
def contended() -> Run:
    return contending(entering(_manager().Lock()), in_child)


@row("`is_set`", BESIDE, at_most=0.05)
def flag() -> Run:
    return calling(_shared("Event").is_set)


@row("making a dict, and writing to it", BESIDE)
def making() -> Run:
    manager = _manager()
    return calling(lambda: manager.dict().update(key=1))


@row("a read of an unchanged dict", BESIDE, at_most=0.25)
def read() -> Run:
    table = _shared("dict", {"key": 0})
    return calling(lambda: table["key"])


@row("a write", BESIDE, at_most=4)
def write() -> Run:
    return calling(functools.partial(_shared("dict").__setitem__, "key", 1))


@row("a write and a read of 1,000 records", BESIDE, 1000, at_most=3)
def large_value(size: int) -> Run:
    table, value = _shared("dict"), records(size)

    def once() -> None:
        table["key"] = value
        sum(record["id"] for record in table["key"])

    return calling(once)


@row("`update` with 20,000 keys", BESIDE, 20_000, at_most=8)
def update(size: int) -> Run:
    return calling(functools.partial(_shared("dict").update, _numbered(size)))


@row("a write, and `copy` of 20,000 keys", BESIDE, 20_000, lambda table: table.copy(), at_most=4)
@row("a write, and a lookup of each of 2,000 keys", BESIDE, 2000, lambda table: [table[key] for key in table.keys()])  # noqa: SIM118
def read_dict(size: int, read_all: Callable[[Any], object]) -> Run:
    table = _shared("dict", _numbered(size))

    def once() -> None:
        table["key 0"] = 1  # so that no earlier answer is reused
        read_all(table)

    return calling(once)


@row("`append`", BESIDE)
def append() -> Run:
    return calling(functools.partial(_shared("list").append, 1))


@row("`extend` by 5,000, and clearing", BESIDE, 5000, at_most=40)
def extend(size: int) -> Run:
    items = _shared("list")

    def once() -> None:
        items.extend(range(size))
        del items[:]

    return calling(once)


@row("a write, and a search in 5,000 elements", BESIDE, lambda items: 4999 in items, at_most=35)
@row("a write, and a slice of 10 among 5,000 elements", BESIDE, lambda items: items[-10:])
@row("a write, and `sort` of 5,000 elements", BESIDE, lambda items: items.sort())
@row("a write, and `reverse` of 5,000 elements", BESIDE, lambda items: items.reverse())
@row("a write, `insert` and `pop` among 5,000 elements", BESIDE, lambda items: (items.insert(2500, 0), items.pop(2500)))
def use_list(use: Callable[[Any], object]) -> Run:
    items = _shared("list", range(5000))

    def once() -> None:
        items[0] = 2500  # so that no earlier answer is reused, and the list is not sorted. `sort` moves half of it
        use(items)

    return calling(once)
