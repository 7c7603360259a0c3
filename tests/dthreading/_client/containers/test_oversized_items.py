# SPDX-License-Identifier: Apache-2.0
"""Every way to store an item refuses one above the size limit without copying it."""

import array
import asyncio
import contextlib
import pickle
import tracemalloc
from types import SimpleNamespace

import numpy as np
import pytest

import dthreading.asyncio
from dthreading import Dict, LimitExceeded, List, Namespace, Set, Transaction, objects
from dthreading._client.containers.cache_dict import ManyKeys
from dthreading.futures._calls import CallEncoder
from dthreading.objects.ready import Counter, Stack
from dthreading.queue import PriorityQueue, Queue, SimpleQueue
from dthreading.wire import pickles
from dthreading.wire.limits import ITEM_BYTES_MAX, LARGE_ITEM_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item

pytestmark = pytest.mark.deep

SIZE = LARGE_ITEM_BYTES_MAX + 1


@contextlib.contextmanager
def refused_without_copy():
    tracemalloc.start()
    try:
        with pytest.raises(LimitExceeded, match="BYTES_MAX"):
            yield
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < SIZE // 8


ITEMS = {
    "bytes": lambda: bytes(SIZE),
    "text": lambda: "x" * SIZE,
    "text that grows in UTF-8": lambda: "\xe9" * (SIZE // 2 + 1),
    "bytearray": lambda: bytearray(SIZE),
    "array": lambda: array.array("d", [0]) * (SIZE // 8 + 1),
    "numpy": lambda: np.zeros(SIZE, np.uint8),
    "strided numpy": lambda: np.zeros(2 * SIZE, np.uint8)[::2],
    "tuple": lambda: (1, bytes(SIZE)),
    "sum of parts": lambda: [bytes(SIZE // 3)] * 4,
    "dict": lambda: {"data": bytes(SIZE)},
    "nested": lambda: {"files": [(1, bytes(SIZE))]},
    "long list": lambda: [*range(100), bytes(SIZE)],
    "object": lambda: SimpleNamespace(data=bytes(SIZE)),
}


@pytest.mark.parametrize("kind", ITEMS)
def test_oversized_item_is_not_copied(kind):
    item = ITEMS[kind]()
    with refused_without_copy():
        encode_item(item)


WAYS = {
    "put": lambda item: Queue(name="q").put(item),
    "put_many": lambda item: Queue(name="q").put_many([1, item]),
    "priority": lambda item: PriorityQueue(name="q").put_many([(1, item)]),
    "simple": lambda item: SimpleQueue(name="q").put(item),
    "serializer": lambda item: Queue(name="q", serializer=SimpleNamespace(dumps=bytes, loads=bytes)).put(item),
    "pickle as serializer": lambda item: Queue(name="q", serializer=pickle).put(item),
    "asyncio": lambda item: asyncio.run(dthreading.asyncio.Queue(name="q").put(item)),
    "dict": lambda item: Dict(name="d").update(key=item),
    "list": lambda item: List(name="l").extend([item]),
    "set": lambda item: Set(name="s").add((1, item)),
    "namespace": lambda item: setattr(Namespace(name="n"), "data", item),
    "stack": lambda item: objects.named("s", Stack).push(item),
    "method": lambda item: objects.named("c", Counter).add([item]),
    "constructor": lambda item: objects.named("c", Counter, item).add(),
    "executor": lambda item: CallEncoder().encode((len, (item,), {})),
}


@pytest.mark.parametrize("way", WAYS)
def test_call_does_not_copy_oversized_item(way):
    item = bytes(SIZE)
    with refused_without_copy():
        WAYS[way](item)


STEPS = {
    "put": lambda t, item: t.put(Queue(name="q"), item),
    "set": lambda t, item: t.set(Dict(name="d"), "key", {"data": item}),
    "append": lambda t, item: t.append(List(name="l"), item),
}


@pytest.mark.parametrize("step", STEPS)
def test_transaction_does_not_copy_item_above_its_own_limit(step):
    item = bytes(10 * ITEM_BYTES_MAX)
    with refused_without_copy(), Transaction() as t:
        STEPS[step](t, item)


def test_text_in_object_is_refused_when_pickle_has_no_memory_for_it(monkeypatch):
    def write(_buffer, _data):
        raise MemoryError

    monkeypatch.setattr(pickles._Buffer, "write", write)
    with pytest.raises(LimitExceeded):
        encode_item(SimpleNamespace(text="x" * SIZE))


class Zeros(bytearray):
    def __reduce_ex__(self, _protocol):
        return int, (len(self),)


def test_large_item_with_small_encoding_is_accepted():
    assert decode_item(encode_item(Zeros(SIZE))) == SIZE
    assert encode_item(bytes(SIZE), SimpleNamespace(dumps=lambda _: b"zeros")) == b"szeros"
    repeated = [bytes(SIZE // 100)] * 200
    with Transaction() as t:
        t.put(Queue(name="q"), repeated)
    assert len(Queue(name="q").get()) == 200


@pytest.mark.parametrize("order", ["C", "F"])
def test_array_that_pickle_writes_directly_round_trips(order):
    matrix = np.arange(60_000).reshape((200, 300), order=order)
    copy, data = decode_item(encode_item((matrix, bytearray(100_000))))
    assert np.array_equal(copy, matrix)
    assert data == bytearray(100_000)


def test_oversized_key_among_many_is_missing():
    cache = ManyKeys(name="cache")
    cache["key"] = b"value"
    keys = ["x" * SIZE, "key"]
    assert cache.get_many(keys) == {"key": b"value"}
    cache.delete_many(keys)
    assert not cache


def test_repeated_bytes_count_once_in_item_that_only_pickle_can_encode():
    item = ["file\udcff", *[bytes(SIZE // 50)] * 60]
    assert decode_item(encode_item(item)) == item
