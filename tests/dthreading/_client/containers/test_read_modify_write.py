# SPDX-License-Identifier: Apache-2.0
"""Rival changes take turns, and rewrites end beside a writer."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Barrier

import pytest

import dthreading.asyncio
from dthreading import Dict, List
from dthreading._client.containers import base, read_modify_write
from replicas.objects.containers.turns import Turns


@pytest.fixture(autouse=True)
def _turns_never_time_out(monkeypatch):
    monkeypatch.setattr(Turns, "tick", lambda _: None)
    monkeypatch.setattr(read_modify_write, "_contended", {})


def only(group):
    (container,) = group.machine.registry.objects.values()
    return container


def test_rivals_that_have_conflicted_need_one_more_attempt_each():
    """All of them begin with the same value."""
    shared, rivals, seen = Dict(hits=0), 8, []
    together = Barrier(rivals)

    def plus_one(hits):
        seen.append(hits)
        if hits == 0:
            together.wait()
        return hits + 1

    with ThreadPoolExecutor(rivals) as pool:
        results = [pool.submit(shared.change, "hits", plus_one) for _ in range(rivals)]
    assert sorted(result.result() for result in results) == list(range(1, rivals + 1))
    assert seen == [0] * rivals + list(range(1, rivals))


@pytest.mark.parametrize("second", [lambda n: n + 1, lambda n: n, lambda n: n / 0])
@pytest.mark.parametrize("make", [lambda: Dict({0: 0}), lambda: List([0])])
def test_turn_is_passed_on_whatever_the_function_does(group, between, calls, make, second):
    shared = make()
    between("entry", lambda: shared.__setitem__(0, 5))
    with suppress(ZeroDivisionError):
        assert shared.change(0, lambda n: second(n) if n else 1) == second(5)
    assert "key_turn" in calls
    assert not only(group).turns.ticks_left


def test_contended_key_asks_for_its_turn_at_once_until_it_is_free(calls):
    shared = Dict(hits=0, name="d")
    read_modify_write._contended["d", b"shits"] = b"shits"
    assert [shared.change("hits", lambda n: n + 1) for _ in range(2)] == [1, 2]
    assert calls == ["key_turn", "store", "entry", "store"]


REWRITES = [
    (lambda x: x.sort(), [0, 1, 2, 3]),
    (lambda x: x.reverse(), [2, 1, 3, 0]),
    (lambda x: x.remove(1), [0, 3, 2]),
]


@pytest.mark.parametrize(("rewrite", "result"), REWRITES)
def test_rewrite_ends_although_a_write_follows_each_read(group, monkeypatch, rewrite, result):
    shared, step, writes = List([3, 1, 2]), base.ContainerProxy.step, []

    def interleaved(self, call):
        answer = step(self, call)
        if call.operation == "rows":
            writes.append(write := pool.submit(shared.insert, 0, 0))
            while not write.done() and not only(group).deferred:
                group.catch_up()
        return answer

    with ThreadPoolExecutor(1) as pool, monkeypatch.context() as patch:
        patch.setattr(base.ContainerProxy, "step", interleaved)
        rewrite(shared)
    assert (len(writes), shared.copy()) == (2, [0, *result])


def test_rewrite_that_fails_in_its_turn_lets_the_writers_go_on(group, between):
    shared = List([2, 1])
    between("rows", lambda: shared.append("a"))
    with pytest.raises(TypeError):
        shared.sort()
    assert not only(group).turns.rewriter


@pytest.mark.parametrize("where", [slice(None, None, 2), slice(7, 1, -3), slice(-(10**30), None, 10**30)])
def test_slice_with_a_step_is_removed_as_from_a_list(group, where):
    shared, plain = List(range(10)), list(range(10))
    del shared[where], plain[where]
    assert shared == plain


@pytest.mark.parametrize("is_awaited", [False, True])
def test_nested_change_in_a_coroutine_asks_for_no_turn(monkeypatch, other, is_awaited):
    monkeypatch.setattr(
        read_modify_write, "_ask_for_turn", lambda *_: pytest.fail("a task of this loop may have the turn")
    )
    shared, rivals = Dict(log=[], name="d"), [1]

    class Contended:
        """Lets another process write during the first attempt."""

        def __iter__(self):
            if rivals:
                with other:
                    Dict(name="d")["log"].append(rivals.pop())
            yield 2

    async def main():
        log = await dthreading.asyncio.Dict(name="d")["log"] if is_awaited else shared["log"]
        log.extend(Contended())

    len(shared)
    asyncio.run(main())
    assert shared["log"] == [1, 2]
