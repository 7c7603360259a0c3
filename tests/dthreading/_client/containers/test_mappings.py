# SPDX-License-Identifier: Apache-2.0
"""Dict and Namespace."""

import copy
import functools
import heapq
import operator
import pickle
import random
from collections.abc import MutableMapping
from concurrent.futures import ThreadPoolExecutor

import pytest

import dthreading
from dthreading import Dict, Namespace

AT_MODULE_LEVEL = Dict[str, int]({"a": 1})


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except (KeyError, IndexError, ValueError) as error:
        return type(error)


def test_dict_behaves_as_builtin_dict():
    rng, shared, plain = random.Random(1), Dict(), {}
    assert isinstance(shared, MutableMapping)
    for number in range(400):
        key = rng.choice([*range(6), True, "a", (1, "b"), None])
        name, *arguments = rng.choice([
            ("__setitem__", key, number), ("__setitem__", key, [number]), ("__getitem__", key), ("__delitem__", key),
            ("__contains__", key), ("get", key), ("pop", key), ("pop", key, None), ("setdefault", key, number),
            ("update", [(key, number), (7, None)]), ("popitem",), ("__len__",), ("__or__", {key: 0}),
            ("__ror__", {key: 0}), ("clear",) if number % 9 == 0 else ("copy",),
        ])  # fmt: skip
        assert outcome(getattr(shared, name), *arguments) == outcome(getattr(plain, name), *arguments)
        assert str(shared) == str(plain)
    assert (list(shared.values()), list(reversed(shared))) == (list(plain.values()), list(reversed(plain)))
    assert shared.keys() == plain.keys()
    assert shared == plain


def test_dict_at_module_level_is_named_after_its_place():
    assert AT_MODULE_LEVEL.name.endswith("test_mappings.AT_MODULE_LEVEL")


def test_dicts_share_by_name_or_pickle_only():
    named, private = Dict(name="d"), Dict()
    named["a"] = private["b"] = 1
    assert (Dict(name="d"), Dict(), pickle.loads(pickle.dumps(private))) == ({"a": 1}, {}, {"b": 1})
    assert type(copy.deepcopy(private)) is dict


def test_name_of_another_kind_raises_object_mismatch():
    dthreading.List([1], name="x").append(2)
    with pytest.raises(dthreading.ObjectMismatch, match=r"is a List\(\), not a Dict\(\)"):
        len(Dict(name="x"))


def test_positional_name_raises_type_error():
    with pytest.raises(TypeError, match=r"write Dict\(name='jobs'\)"):
        Dict("jobs")


def test_initial_content_is_used_once_and_needs_no_call(calls):
    first = Dict({"a": 1}, name="d", b=2)
    assert not calls
    del first["a"]
    assert Dict({"a": 3}, name="d") == {"b": 2}
    first.clear()
    del first
    assert Dict({"a": 4}, name="d") == {}


def test_large_initial_content_stays_out_of_pickles():
    shared = Dict(dict.fromkeys(range(2000)))
    assert len(pickle.dumps(shared)) < 1000
    assert len(shared) == 2000


def test_update_with_bad_value_writes_nothing():
    shared = Dict()
    with pytest.raises(TypeError):
        shared.update(a=1, b=lambda: None)
    assert not shared


@pytest.mark.parametrize("convert", [dict, lambda d: {**d}, lambda d: dict(**d), lambda d: dict(d.items()), Dict.copy])
def test_conversion_to_dict_takes_one_call(calls, convert):
    content = {f"key {number}": number for number in range(50)}
    assert convert(Dict(content)) == content
    assert calls == ["rows"]


def test_lookup_in_loop_over_keys_reads_current_value():
    shared = Dict(a=0, b=0)
    for number, key in enumerate(shared.keys()):
        assert shared[key] == number
        shared["b"] = 1
    with pytest.raises(TypeError):
        dict(a=0, **shared)
    shared.update(a=2, b=2)
    assert (shared["a"], shared["b"]) == (2, 2)


@pytest.mark.parametrize("value", [[], [0] * 20, {}, dict.fromkeys(range(20)), ([],), {1}])
def test_loop_gives_nodes_among_scalars(value):
    _, loaded, _ = Dict(a=1, b=value, c="c").values()
    assert type(loaded[0] if isinstance(value, tuple) else loaded) not in {list, dict, set}


def test_loop_may_delete_keys():
    shared = Dict(a=0, b=0)
    for key in shared:
        del shared[key]
    assert not shared


def test_concurrent_changes_lose_nothing():
    shared = Dict()
    with ThreadPoolExecutor(4) as pool:
        results = pool.map(lambda _: shared.change("hits", lambda hits: hits + 1, 0), range(100))
    assert sorted(results) == list(range(1, 101))


def test_change_calls_function_again_after_another_write():
    shared, given = Dict(a=1), []

    def double(value):
        given.append(value)
        if len(given) == 1:
            shared["a"] = 5
        return 2 * value

    assert (shared.change("a", double), given) == (10, [1, 5])


def test_change_writes_nothing_on_error():
    shared, default = Dict(log=[1]), []
    with pytest.raises(KeyError, match="missing"):
        shared.change("missing", abs)
    with pytest.raises(ZeroDivisionError):
        shared.change("log", lambda log: log.clear() or 1 / 0)
    with pytest.raises(TypeError, match="return the new value"):
        shared.change("new", lambda log: log.append(2), default)
    assert (shared, default) == ({"log": [1]}, [])


def finish(job):
    job["done"] = True


def count_down(job):
    if job["n"] == 1:
        return None
    job["n"] -= 1
    return job


@pytest.mark.parametrize(
    ("value", "function"),
    [
        ({"ann"}, lambda users: users.discard("bob")), ({"ann"}, lambda users: users.discard("ann")),
        ({"done": True}, finish), ({"done": False}, lambda job: finish(job)), ([1], list.sort),  # noqa: PLW0108
        ({"done": True}, functools.partial(finish)), ([1], heapq.heapify), ([1], functools.partial(list.sort)),
    ],
)  # fmt: skip
def test_change_that_edits_in_place_and_returns_none_raises(value, function):
    shared = Dict(a=value)
    with pytest.raises(TypeError, match="return the new value"):
        shared.change("a", function)
    assert shared["a"] == value


@pytest.mark.parametrize(
    ("value", "function"),
    [
        (1, lambda _: None), ([1], lambda _: None), ({"id": 1}, lambda owner: None if owner["id"] == 1 else owner),
        ({"id": 1}, lambda link: link.get("next")), ([1], lambda stack: (stack.pop(), stack or None)[1]),
        ({"n": 1}, count_down), ({"id": 1}, operator.methodcaller("get", "next")),
    ],
)  # fmt: skip
def test_change_stores_none_that_is_returned_on_purpose(value, function):
    shared = Dict(a=value)
    shared.change("a", function)
    assert shared["a"] is None


def test_change_refuses_coroutine_function():
    async def double(value):
        return 2 * value

    with pytest.raises(TypeError, match="must be a plain function"):
        Dict(a=1).change("a", double)


def test_missing_is_asked_only_by_indexing():
    class Groups(Dict):
        def __missing__(self, key):
            return self.setdefault(key, [])

    groups = Groups()
    groups["admins"].append("ann")
    assert (groups.get("a"), "b" in groups, groups.pop("c", None), ("d", []) in groups.items()) == (
        None,
        False,
        None,
        False,
    )
    assert groups == {"admins": ["ann"]}


@pytest.mark.deep  # needs the `dev` extra
def test_dict_is_a_cache_for_cachetools():
    cachetools, asked = pytest.importorskip("cachetools"), []
    price = cachetools.cached(Dict(), key=cachetools.keys.typedkey)(lambda thing, **_: asked.append(thing))
    for _ in range(2):
        price("tea", currency="EUR")
    assert asked == ["tea"]


def test_setdefault_keeps_value_that_another_caller_set_first(between):
    shared = Dict()
    between("entry", lambda: shared.update(owner="other"))
    assert shared.setdefault("owner", "me") == "other"


def test_wait_for_wakes_only_for_its_key(background, until_waiting, calls):
    shared = Dict(name="d")
    shared["other"] = 0
    waiting = background(shared.wait_for, "job", lambda job: job["done"])
    until_waiting(shared)
    shared["other"] = 1
    shared["job"] = {"done": False}
    until_waiting(shared)
    shared["job"] = {"done": True}
    assert waiting.result() == {"done": True}
    assert calls.count("changed") == 2


@pytest.mark.parametrize("timeout", [0, 0.01])
def test_wait_for_raises_timeout_error(timeout):
    shared = Dict(a=None)
    assert shared.wait_for("a", timeout=timeout) is None
    with pytest.raises(TimeoutError):
        shared.wait_for("b", timeout=timeout)


WRITES = {
    "set": lambda shared, job: shared.__setitem__("a", 1),
    "update": lambda shared, job: shared.update(a=1),
    "change": lambda shared, job: shared.change("a", abs, 1),
    "setdefault": lambda shared, job: shared.setdefault("a", 1),
    "pop": lambda shared, job: shared.pop("job"),
    "del": lambda shared, job: shared.__delitem__("job"),
    "clear": lambda shared, job: shared.clear(),
    "nested": lambda shared, job: job.append(1),
    "list": lambda shared, job: dthreading.List(name="l").insert(0, 1),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=list(WRITES))
def test_write_under_lost_lock_raises_and_does_not_happen(group, other, write):
    with other:
        shared, lock = Dict(job=[], name="d"), dthreading.Lock(name="lock")
        lock.acquire()
        job = shared["job"]
        group.lose(other)
        with pytest.raises(dthreading.LockLost):
            write(shared, job)
        assert (shared, dthreading.List(name="l")) == ({"job": []}, [])
        with pytest.raises(dthreading.LockLost):
            lock.release()


def test_value_that_cannot_be_decoded_is_in_the_error_of_pop(monkeypatch):
    shared = Dict(a=Unreadable())
    monkeypatch.delitem(globals(), "Unreadable")
    with pytest.raises(dthreading.ItemUnreadable) as raised:
        shared.pop("a")
    assert b"Unreadable" in raised.value.payload


class Unreadable:
    pass


def test_namespace_shares_public_attributes():
    one, another = Namespace(name="n", count=1), Namespace(name="n")
    assert not hasattr(one, "name")
    one.name, one._own, one.tags = "Bob", 1, []
    another.tags.append("x")
    del another.count
    assert str(another) == "Namespace(name='Bob', tags=['x'])"
    assert not hasattr(another, "_own")
    assert "tags" in dir(one)
    with pytest.raises(AttributeError, match="count"):
        del one.count


def test_namespace_subclass_with_default_raises_type_error():
    with pytest.raises(TypeError, match="would hide the shared attribute"):
        type("Settings", (Namespace,), {"debug": False})


def test_del_reaches_property_of_namespace_subclass():
    class Settings(Namespace):
        doubled = functools.cached_property(lambda self: 2 * self.count)
        alias = property(fdel=lambda self: delattr(self, "count"))

    settings = Settings(name="n", count=1)
    settings.count = settings.doubled
    del settings.doubled
    assert settings.doubled == 4
    del settings.alias
    assert not hasattr(settings, "count")
    with pytest.raises(AttributeError, match="has no attribute 'name'"):
        del settings.name
