# SPDX-License-Identifier: Apache-2.0
"""Dict, List, Value, Array and Namespace for coroutines."""

import asyncio
import pickle

import pytest

import dthreading
from dthreading.asyncio import Array, Dict, List, Namespace, Set, Value

AT_MODULE_LEVEL = Value[int](0)


async def test_dict_is_the_one_that_threads_use():
    shared, same = Dict({"a": 1}, name="d"), dthreading.Dict(name="d")
    await shared.set("b", [])
    await shared.update(c=3, d=4)
    (await shared["b"]).append(2)
    await shared.delete("a")
    assert (await shared.pop("c"), await shared.popitem(), await shared.setdefault("e", 5)) == (3, ("d", 4), 5)
    assert await shared.copy() == dict(await shared.items()) == same == {"b": [2], "e": 5}
    assert [key async for key in shared] == await shared.keys() == ["b", "e"]
    assert (await shared.values(), await shared.size(), await shared.get("x", 0)) == ([[2], 5], 2, 0)
    await pickle.loads(pickle.dumps(shared)).clear()
    assert not await shared.contains("b")


async def test_list_and_array_are_those_that_threads_use():
    shared, numbers = List([3], name="l"), Array("i", 2, name="a")
    await shared.extend([1, 5, 9])
    await shared.append(4)
    await shared.insert(0, 2)
    await shared.remove(9)
    await shared.sort()
    await shared.reverse()
    await shared.delete(0)
    await shared.set(0, 7)
    assert (await shared.pop(), await shared[1:], await shared.index(3), await shared.count(7)) == (1, [3, 2], 1, 1)
    assert [value async for value in shared] == dthreading.List(name="l") == [7, 3, 2]
    await numbers.change(1, lambda number: number + 1)
    assert dthreading.Array("i", 2, name="a")[:] == [0, 1]


async def test_namespace_and_value_are_those_that_threads_use():
    await Namespace(name="n", a=1).set("b", 2)
    assert str(dthreading.Namespace(name="n")) == "Namespace(a=1, b=2)"
    counter = Value(0, name="v")
    async with counter:
        await counter.set(await counter.value + 1)
        assert not dthreading.Value(name="v").acquire(False)
    assert await pickle.loads(pickle.dumps(counter)).get() == 1
    assert AT_MODULE_LEVEL.name.endswith("test_containers.AT_MODULE_LEVEL")


@pytest.mark.parametrize(
    "statement", ["d[1] = 1", "del d[1]", "1 in d", "len(d)", "bool(d)", "[*d]", "v.value = 1", "n.x = 1"]
)
def test_operator_that_cannot_be_awaited_names_its_method(statement):
    with pytest.raises(TypeError, match="cannot be awaited: write"):
        exec(statement, {"d": Dict(), "v": Value(0), "n": Namespace()})


async def test_changes_of_many_tasks_take_one_attempt_each():
    counter, attempts = Value(0), []
    await asyncio.gather(*(counter.change(lambda count: attempts.append(count) or count + 1) for _ in range(30)))
    assert attempts == list(range(30))


async def test_wait_for_lets_other_tasks_run():
    shared = Dict()
    with pytest.raises(TimeoutError):
        await shared.wait_for("a", timeout=0.01)
    waited, _ = await asyncio.gather(shared.wait_for("a"), shared.set("a", 1))
    assert waited == 1
    with pytest.raises(TypeError, match="plain function"):
        await shared.wait_for("a", asyncio.sleep)


async def test_cancelled_pop_returns_what_it_has_removed(granted):
    shared = List([1])
    await shared.size()
    task = await granted(shared.pop())
    task.cancel()
    assert await task == 1


async def test_write_under_lost_lock_raises_and_does_not_happen(group):
    with group.client("holder") as holder:
        shared, lock = Dict(a=[], name="d"), dthreading.asyncio.Lock(name="lock")
        await lock.acquire()
        log = await shared["a"]
        group.lose(holder)
        with pytest.raises(dthreading.LockLost):
            await shared.set("b", 1)
        with pytest.raises(dthreading.LockLost):
            log.append(1)
        assert await shared.copy() == {"a": []}
        with pytest.raises(dthreading.LockLost):
            lock.release()


@pytest.mark.parametrize("is_in_own_task", [False, True])
async def test_cancelled_loop_of_writes_sends_no_further_write(group, is_in_own_task):
    rows = List(name="rows")
    await rows.append("first")

    async def load():
        if is_in_own_task:
            await asyncio.create_task(rows.append("second"))
        for number in range(20):
            await rows.append(number)

    task = asyncio.create_task(load())
    for _ in range(1 + is_in_own_task):
        await asyncio.sleep(0)
    group.catch_up()
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    assert await rows.size() == 2


async def test_values_that_the_task_has_moved_or_removed_behave_as_in_a_list():
    shared = List([{}, {}])
    first, second = await shared[:]
    await shared.reverse()
    log = first["log"] = []
    log.append(1)
    await shared.delete(0)
    second["n"] = 1
    assert await shared.copy() == [{"log": [1]}]
    await shared.clear()
    first["n"] = 2
    assert first == {"log": [1], "n": 2}


async def test_missing_may_be_a_coroutine_function():
    class Groups(Dict):
        async def __missing__(self, key):
            return await self.setdefault(key, [])

    groups = Groups(private=True)
    assert (await groups["a"], await groups.get("b"), await groups.keys()) == ([], None, ["a"])


def append_by_step(pages, page):
    with dthreading.Transaction() as t:
        t.append(pages, page)


async def test_loop_raises_only_for_additions_by_its_own_task():
    pages = List(["/"], private=True)
    async for page in pages:
        await asyncio.create_task(pages.append(page))
        await asyncio.to_thread(append_by_step, pages, page)
    with pytest.raises(RuntimeError, match="added during it"):
        [await pages.append(page) async for page in pages]


async def test_text_of_array_is_awaited_and_not_assigned():
    status = Array("c", b"ok\0!", private=True)
    assert (await status.value, await status.raw) == (b"ok", b"ok\0!")
    with pytest.raises(TypeError, match="cannot be awaited"):
        status.value = b"done"


async def test_entries_expire_and_are_incremented(group):
    shared, value = Dict(name="d"), Value(1)
    await shared.set("a", 1, ttl=3600)
    assert (await shared.add("b", 2, 3600), await shared.add("b", 3), await shared.touch("b", None)) == (
        True,
        False,
        True,
    )
    assert (await shared.increment("c", 5, ttl=3600), await value.increment(2)) == (5, 3)
    group.clock.advance(3600)
    assert await shared.copy() == {"b": 2}


async def test_set_is_the_one_that_threads_use():
    shared = Set([1], name="s")
    assert await shared.add(2)
    await shared.symmetric_difference_update([1, 3])
    assert {element async for element in shared} == dthreading.Set(name="s") == {2, 3}
