# SPDX-License-Identifier: Apache-2.0
"""The cache backend agrees with Django's own."""

import asyncio
import importlib
import random

import pytest

locmem = pytest.importorskip("django.core.cache.backends.locmem")
backend = importlib.import_module("dthreading.django")


@pytest.fixture
def cache(group):
    yield backend.Cache("", {"TIMEOUT": 3600})
    backend._entries.cache_clear()


def outcome(cache, method, arguments, version):
    try:
        return getattr(cache, method)(*arguments, version=version)
    except (TypeError, ValueError) as error:
        return type(error)


def test_random_calls_match_the_local_memory_cache(cache):
    rng, oracle = random.Random(0), locmem.LocMemCache("oracle", {"TIMEOUT": 3600})
    for _ in range(400):
        key, value, timeout = rng.choice("ab"), rng.choice((1, 2.5, None, "text", [1])), rng.choice((None, 3600, 0, -1))
        method, *arguments = rng.choice(
            [
                *((name, key, value, timeout) for name in ("set", "add", "get_or_set")),
                *((name, key) for name in ("get", "has_key", "incr", "decr", "delete")),
                ("touch", key, timeout),
                ("get_many", "ab"),
                ("set_many", {key: value}),
                ("delete_many", key),
            ]
        )
        version = rng.choice((1, 2))
        oracle.get(key, version=version)  # or it would say that it has deleted an expired key
        assert outcome(cache, method, arguments, version) == outcome(oracle, method, arguments, version), method


def test_entry_expires_after_the_default_timeout_which_incr_keeps(cache, group):
    cache.set("hits", 1)
    cache.set("kept", 1, None)
    group.clock.advance(1800)
    assert (cache.incr("hits"), asyncio.run(cache.aincr("hits", 2))) == (2, 4)
    group.clock.advance(1800)
    assert cache.get_many(["hits", "kept"]) == {"kept": 1}


def test_value_is_a_plain_copy_and_clear_concerns_one_location(cache):
    other = backend.Cache("other", {})
    for one in cache, other:
        one.set("a", [1])
        one.get("a").append(2)
    other.clear()
    assert (backend.Cache("", {}).get("a"), other.get("a")) == ([1], None)
