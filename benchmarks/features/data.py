# SPDX-License-Identifier: Apache-2.0
"""Named containers and transactions, beside a table of `sqlite3` with a write-ahead log. Both sync each change."""

import itertools
import json
import sqlite3
import time
from typing import Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import OURS, asyncio, calling, in_loop, records, scratch_file, threading

BESIDE: Final = "`sqlite3`"
STORE: Final = "insert or replace into entries values (?, ?, ?)"
READ: Final = "select value from entries where key = ?"
ADD: Final = "update entries set value = value + ? where key = ?"


def database(content: dict[str, object]) -> sqlite3.Connection:
    """Make the table. Each statement outside `with` and `begin` is committed by itself."""
    connection = sqlite3.connect(scratch_file("data.db"), isolation_level=None, check_same_thread=False)
    connection.execute("pragma journal_mode = wal")
    connection.execute("pragma synchronous = full")
    connection.execute("create table entries (key primary key, value, expires)")
    with connection:
        connection.execute("begin")
        connection.executemany(STORE, [(key, value, None) for key, value in content.items()])
    return connection


@row("a write", BESIDE, None)
@row("a write with a `ttl`", BESIDE, 60)
def write(ttl: int | None) -> Run:
    numbers = itertools.count()
    if OURS:
        table = threading.Dict(name="table")
        return calling(lambda: table.set("key", next(numbers), ttl=ttl))
    connection = database({})
    return calling(lambda: connection.execute(STORE, ("key", next(numbers), ttl and time.time() + ttl)))


@row("a write by a coroutine", "`sqlite3` in a thread")
def write_async() -> Run:
    table = asyncio.Dict(name="table") if OURS else database({})

    async def run(count: int) -> None:
        for number in range(count):
            await (table.set("key", number) if OURS else asyncio.to_thread(table.execute, STORE, ("key", number, None)))

    return in_loop(run)


@row("a read", BESIDE, None)
@row("a read of an entry with a `ttl`", BESIDE, 3600)
def read(ttl: int | None) -> Run:
    if OURS:
        table = threading.Dict(name="table")
        table.set("key", 1, ttl=ttl)
        return calling(lambda: table["key"])
    connection = database({"key": 1})
    return calling(lambda: connection.execute(READ, ("key",)).fetchone())


@row("adding to a `Set`", BESIDE)
def add() -> Run:
    numbers = itertools.count()
    if OURS:
        seen = threading.Set(name="seen")
        return calling(lambda: seen.add(next(numbers)))
    connection = database({})
    return calling(lambda: connection.execute("insert or ignore into entries (key) values (?)", (next(numbers),)))


@row("a nested change in 10 records", "`sqlite3` and `json`", 10)
@row("a nested change in 1,000 records", "`sqlite3` and `json`", 1000)
def nested(size: int) -> Run:
    numbers = itertools.count()
    table = (
        threading.Dict({"key": records(size)}, name="table") if OURS else database({"key": json.dumps(records(size))})
    )

    def ours() -> None:
        table["key"][0]["id"] = next(numbers)

    def theirs() -> None:
        with table:
            table.execute("begin immediate")
            value = json.loads(table.execute(READ, ("key",)).fetchone()[0])
            value[0]["id"] = next(numbers)
            table.execute(STORE, ("key", json.dumps(value), None))

    return calling(ours if OURS else theirs)


@row("a `Transaction` of two increments", BESIDE, 2, False)
@row("a `Transaction` of 1,000 increments", BESIDE, 1000, False)
@row("a `Transaction` that reads, expects and sets two keys", BESIDE, 2, True)
@row("a `Transaction` that reads, expects and sets 100 keys", BESIDE, 100, True)
def transaction(size: int, reads: bool) -> Run:
    balances: dict[str, object] = {f"account {number}": 0 for number in range(size)}
    accounts = threading.Dict(balances, name="accounts") if OURS else database(balances)

    def ours() -> None:
        with threading.Transaction() as steps:
            for key in balances:
                if reads:
                    balance = accounts[key]
                    steps.expect(accounts, key, balance)
                    steps.set(accounts, key, balance + 1)
                else:
                    steps.increment(accounts, key)

    def theirs() -> None:
        with accounts:
            accounts.execute("begin immediate")
            for key in balances:
                if reads:
                    accounts.execute(STORE, (key, accounts.execute(READ, (key,)).fetchone()[0] + 1, None))
                else:
                    accounts.execute(ADD, (1, key))

    return calling(ours if OURS else theirs)
