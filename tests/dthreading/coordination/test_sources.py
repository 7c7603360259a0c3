# SPDX-License-Identifier: Apache-2.0
"""A follower of a Dict reads only what has changed under its prefix."""

import contextlib
import enum
import random
from unittest import mock

import pytest

import dthreading
from dthreading._client.containers import base, operations
from dthreading.coordination import follow
from replicas.objects.containers import container
from tests.dthreading.coordination.test_follow import pending
from tests.dthreading.objects.ready_helpers import group, later
from tests.internals import implementation_of
from tests.tracing import step_ratio

__all__ = ["group"]


class Region(enum.StrEnum):
    EUROPE = "eu"


def test_prefix_selects_strings_of_any_class(group):
    content = {1: 1, b"eu": 2, ("eu",): 3, Region.EUROPE: 4, "eu/é": 5, "e": 6}
    routes = dthreading.Dict(content, name="routes")
    assert next(follow(routes)) == content
    assert next(follow(routes, prefix=Region.EUROPE)) == {"eu": 4, "eu/é": 5}


def test_expiry_is_a_change(group):
    routes = dthreading.Dict(name="routes")
    routes.set("a", 1, ttl=3600)
    follower = follow(routes)
    next(follower)
    future = pending(group, follower)
    later(group, 3601)
    assert future.result() == {}


def test_only_written_entries_with_the_prefix_are_sent(group):
    routes = dthreading.Dict({f"us/{number}": number for number in range(1000)}, name="routes", eu1=1)
    follower = follow(routes, "eu")
    with mock.patch.object(operations, "_unpack_page", wraps=operations._unpack_page) as unpack:
        next(follower)
        del routes["us/1"]
        routes.update({"us/2": 0, "eu2": 2})
        assert next(follower) == {"eu1": 1, "eu2": 2}
    assert [len(operations._unpack_page(*call.args)) for call in unpack.call_args_list] == [1, 1]


@pytest.mark.parametrize("change", [lambda d: d.update({1: "new"}), lambda d: d.update(a=1)])
def test_change_among_ten_times_the_entries_takes_the_same_steps(group, change):
    def prepare(size):
        routes = dthreading.Dict(dict.fromkeys(range(size), ("up", 1)), private=True)
        follower = follow(routes)
        next(follower)
        change(routes)
        return lambda: next(follower)

    assert step_ratio(prepare, 300, 3000) < 1.5


def test_removal_decodes_nothing(group):
    routes = dthreading.Dict(dict.fromkeys(range(2 * operations.SERIALS_SENT_MAX)), name="routes")
    follower = follow(routes)
    next(follower)
    del routes[1]
    with mock.patch.object(base, "decode_items", wraps=base.decode_items) as decode:
        assert 1 not in next(follower)
    assert [call.args[0] for call in decode.call_args_list] == [[], []]


def test_write_to_a_large_dict_sends_no_serials(group):
    routes = dthreading.Dict(dict.fromkeys(range(2 * operations.SERIALS_SENT_MAX)), name="routes")
    follower = follow(routes)
    next(follower)
    routes[1] = 1
    with mock.patch.object(operations, "pack_numbers", wraps=operations.pack_numbers) as pack:
        assert next(follower)[1] == 1
    pack.assert_called_once_with([])


@pytest.mark.parametrize("serials_max", [0, 1000])
def test_states_have_the_order_of_the_dict_and_share_nothing_mutable(group, monkeypatch, serials_max):
    monkeypatch.setattr(operations, "SERIALS_SENT_MAX", serials_max)
    rng = random.Random(1)
    routes = dthreading.Dict(name="routes")
    follower = follow(routes)
    for number in range(100):
        for key in rng.choices([1, 1.0, 2, "a", "b", (3,)], k=rng.randrange(3)):
            if rng.random() < 0.3:
                routes.pop(key, None)
            else:
                routes[key] = rng.choice([number, [number], (1, [number])])
        routes["round"] = number
        state = next(follower)
        assert repr(state) == repr(routes.copy())
        for value in state.values():
            if not isinstance(value, int):
                (value[-1] if isinstance(value, tuple) else value).append("mine")
        state.clear()


@pytest.mark.parametrize(("limit", "most"), [("PAGE_ROWS_MAX", 3), ("PAGE_BYTES_MAX", 150), ("ITEM_BYTES_MAX", 10)])
def test_refresh_gives_a_state_that_the_dict_has_had_during_its_calls(group, monkeypatch, limit, most):
    monkeypatch.setattr(operations, "SERIALS_SENT_MAX", 1)
    rng = random.Random(1)
    routes, model, states = dthreading.Dict(name="routes"), {}, []

    def change():
        key, value = f"{rng.choice('ab')}{rng.randrange(6)}", rng.randbytes(rng.randrange(20))
        action = rng.choices([("__setitem__", key, value), ("__delitem__", key), ("clear",)], [20, 6, 1])[0]
        for mapping in routes, model:
            with contextlib.suppress(KeyError):
                getattr(mapping, action[0])(*action[1:])
        states.append([value for key, value in model.items() if key.startswith("a")])

    def between_calls(work):
        answer = None
        while True:
            try:
                answer = implementation_of(routes).step(work.send(answer))
            except StopIteration as done:
                return done.value
            if rng.random() < 0.4:
                change()

    known = operations.Selection({}, 0)
    with mock.patch.object(container, limit, most):
        for _ in range(40):
            for _ in range(rng.randrange(1, 12)):
                change()
            del states[:-1]
            known, _ = between_calls(operations.refresh(implementation_of(routes).encode_key("a"), known))
            assert [implementation_of(routes).decode(row.value) for _, row in sorted(known.rows.items())] in states
