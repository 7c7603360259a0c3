# SPDX-License-Identifier: Apache-2.0
"""Values that are refused when they are written, and containers that load no pickles."""

import ast
import copy
import json
import pickle
import uuid
from types import SimpleNamespace

import pytest

import dthreading.asyncio
from dthreading import Array, Dict, ItemUnreadable, List, Namespace, Value, queue
from dthreading._client.containers import encoding, operations
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX
from dthreading.wire.values import encode_item
from tests.internals import implementation_of

loaded = []


class Json:
    @staticmethod
    def dumps(item):
        return json.dumps(item).encode()

    @staticmethod
    def loads(data):
        return json.loads(data)


class Noisy(str):
    __slots__ = ()

    def __reduce__(self):
        return note_load, ()


def note_load():
    loaded.append(True)


class Celsius(float):
    def __new__(cls, degrees, place):
        return super().__new__(cls, degrees)


@pytest.mark.parametrize("value", [Celsius(1, "here"), {"a": [Celsius(1, "here")]}])
def test_value_that_cannot_be_read_back_is_refused(value):
    shared = Dict(a=[])
    for write in lambda: shared.update(b=value), lambda: shared["a"].append(value), lambda: List([value]):
        with pytest.raises(TypeError, match="Celsius cannot be stored"):
            write()
    assert shared == {"a": []}


def test_serializer_encodes_values_also_after_pickling():
    shared = pickle.loads(pickle.dumps(Dict({(1, True): {"log": ()}}, serializer=Json, n=1)))
    shared[1, True]["log"].append(2)
    shared["copy"] = shared[1, True]
    assert shared.change("n", lambda n: (n,)) == [1]
    assert dict(shared) == {(1, True): {"log": [2]}, "n": [1], "copy": {"log": [2]}}
    with pytest.raises(TypeError, match="would be pickled"):
        shared[uuid.UUID(int=1)] = 1


@pytest.mark.parametrize(
    ("make", "write", "reads"),
    [
        (Dict, "x['a'] = noisy", "x['a']; x.copy(); dict(x); [*x.values()]; x.change('a', id)"),
        (Dict, "x['a'] = noisy", "x.wait_for('a'); x.pop('a')"),
        (Dict, "x[noisy] = 1", "list(x); x.copy(); [*x.items()]; x.popitem()"),
        (List, "x += [noisy, noisy]", "x[0]; list(x); x.copy(); 1 in x; x.sort(); x.remove(1); x.pop()"),
        (Namespace, "x.a = noisy", "x.a; str(x)"),
        (Value, "x.value = noisy", "x.value; x.change(id)"),
        (lambda **named: Array("i", 1, **named), "implementation_of(x).run(steps.store(0, body))", "x[0]; x[:]"),
    ],
)  # fmt: skip
def test_container_with_serializer_loads_no_pickle(make, write, reads):
    names = {"x": make(name="x"), "noisy": Noisy("a"), "steps": operations, "body": encode_item(Noisy("a"))}
    names["implementation_of"] = implementation_of
    exec(write, names)
    for read in reads.split("; "):
        with pytest.raises((TypeError, ItemUnreadable), match="pickled"):
            exec(read, {"x": make(name="x", serializer=Json)})
    assert not loaded


def test_serializer_keyword_without_its_methods_is_an_entry_or_an_error():
    assert Dict(serializer="json") == {"serializer": "json"}
    assert Dict({"serializer": Json}) == {"serializer": Json}
    assert Namespace(serializer=None).serializer is None
    with pytest.raises(TypeError, match="dumps and loads"):
        List(serializer="json")


def test_json_module_writes_what_a_wrapper_of_it_reads():
    shared = Dict(name="d", serializer=json, job={"log": []})
    shared["job"]["log"].append("é")
    queue.Queue(name="q", serializer=json).put_many([shared["job"]])
    assert Dict(name="d", serializer=Json)["job"] == queue.Queue(name="q", serializer=Json).get() == {"log": ["é"]}


def test_text_serializer_that_cannot_load_bytes_stores_nothing():
    shared = List(serializer=SimpleNamespace(dumps=repr, loads=ast.literal_eval))
    with pytest.raises(TypeError, match="must return bytes"):
        shared.append(1)
    assert len(shared) == 0


@pytest.mark.parametrize("duplicate", [copy.copy, lambda x: pickle.loads(pickle.dumps(x))])
@pytest.mark.parametrize("name", ["x", None])
@pytest.mark.parametrize(
    ("cls", "write", "read"),
    [
        (List, "append", "pop"),
        (Value, "set", "get"),
        (queue.Queue, "put", "get"),
        (queue.SimpleQueue, "put", "get"),
        (dthreading.asyncio.Queue, "put_nowait", "get_nowait"),
    ],
)
def test_object_with_module_as_serializer_can_be_passed_on(duplicate, name, cls, write, read):
    shared = cls(name=name, serializer=json)
    pickle.dumps(shared)
    getattr(duplicate(shared), write)((1, 2))
    assert getattr(shared, read)() == [1, 2]


def test_many_stored_private_objects_cause_one_warning(monkeypatch, capsys):
    monkeypatch.setattr(encoding, "_stored_proxies", {})
    monkeypatch.setattr(encoding, "STORED_PROXIES_WARNED", 3)
    shared, warnings = Dict(), []
    for number in range(4):
        shared["latest"] = [dthreading.Lock(private=True), dthreading.Lock(name=f"lock {number}")]
        warnings.append(capsys.readouterr().err.count("3 private objects"))
    assert warnings == [0, 0, 1, 0]


def test_error_for_too_large_value_does_not_speak_of_a_queue():
    with pytest.raises(dthreading.LimitExceeded, match="can be stored") as raised:
        Dict()["report"] = bytes(LARGE_ITEM_BYTES_MAX + 1)
    assert "queue" not in str(raised.value)
