# SPDX-License-Identifier: Apache-2.0
"""How an object of `dthreading.asyncio` gets its name and becomes shared."""

import pickle

import pytest

from dthreading import asyncio

by_its_place = asyncio.Lock()
explicitly_private = asyncio.Event(private=True)


def test_private_argument_prevents_automatic_name():
    assert not hasattr(explicitly_private, "name")


def test_private_argument_with_name_raises():
    with pytest.raises(ValueError, match="private"):
        asyncio.Event(name="ready", private=True)


async def test_pickling_gives_private_object_a_name():
    event = asyncio.Event()
    copied = pickle.loads(pickle.dumps(event))
    await event.set()
    assert (copied.name, copied.is_set()) == (event.name, True)


def test_naming_rules_match_threading_classes():
    assert by_its_place.name.endswith("test_handle.by_its_place")
    assert asyncio.Queue[int](name="given").name == "given"
    assert not hasattr(asyncio.Lock(), "name")
    assert not hasattr(type(by_its_place)(), "name")
