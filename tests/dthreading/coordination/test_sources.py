# SPDX-License-Identifier: Apache-2.0
"""A follower of a Dict reads only what has changed under its prefix."""

import enum
import random
from unittest import mock

import pytest

import dthreading
from dthreading._client.containers import steps
from dthreading.coordination import follow
from replicas.objects.kinds.containers import pages
from tests.dthreading.coordination.test_followers import pending
from tests.dthreading.objects.ready_helpers import group, later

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
    with mock.patch.object(steps, "_unpack_page", wraps=steps._unpack_page) as unpack:
        next(follower)
        del routes["us/1"]
        routes.update({"us/2": 0, "eu2": 2})
        assert next(follower) == {"eu1": 1, "eu2": 2}
    assert [len(steps._unpack_page(*call.args)) for call in unpack.call_args_list] == [1, 1]


@pytest.mark.parametrize(("limit", "most"), [("PAGE_ROWS_MAX", 3), ("PAGE_BYTES_MAX", 150), ("ITEM_BYTES_MAX", 10)])
def test_refresh_gives_a_state_that_the_dict_has_had_during_its_calls(group, limit, most):
    rng = random.Random(1)
    routes, model, states = dthreading.Dict(name="routes"), {}, []

    def change():
        key, value = f"{rng.choice('ab')}{rng.randrange(6)}", rng.randbytes(rng.randrange(20))
        action = rng.choices([("__setitem__", key, value), ("pop", key, None), ("clear",)], [20, 6, 1])[0]
        for mapping in routes, model:
            getattr(mapping, action[0])(*action[1:])
        states.append([value for key, value in model.items() if key.startswith("a")])

    def between_calls(work):
        answer = None
        while True:
            try:
                answer = routes._dthreading_impl.step(work.send(answer))
            except StopIteration as done:
                return done.value
            if rng.random() < 0.4:
                change()

    known = steps.Selection({}, 0)
    with mock.patch.object(pages, limit, most):
        for _ in range(40):
            for _ in range(rng.randrange(1, 12)):
                change()
            del states[:-1]
            known = between_calls(steps.refresh(routes._dthreading_impl.encode_key("a"), known))
            assert [routes._dthreading_impl.decode(row.value) for _, row in sorted(known.rows.items())] in states
