# SPDX-License-Identifier: Apache-2.0
"""FastAPI gets a container's elements, or an error."""

import dataclasses
import functools
import json
import pickle
from collections import deque
from collections.abc import Sequence
from unittest import mock

import pytest

import dthreading
import dthreading.asyncio
from dthreading import Array, List, Set


def convert(obj):
    return pytest.importorskip("fastapi.encoders").jsonable_encoder(obj)


class Mixin:
    pass


@pytest.fixture(params=["ours", "subclass"])
def derive(request):
    """Returns the class itself, or a user's subclass of it."""
    return lambda cls: cls if request.param == "ours" else type("Pages", (Mixin, cls), {})


@pytest.mark.parametrize("elements", [[], ["ab"], ["ann"], [1]])
@pytest.mark.parametrize("cls", [List, Set])
def test_elements_are_taken(derive, cls, elements):
    assert convert(derive(cls)(elements)) == elements


def test_pairs_array_and_dict_are_converted(derive):
    assert convert(derive(List)([(1, 2)])) == [[1, 2]]
    assert convert(derive(Array)("i", [1, 2])) == [1, 2]
    assert convert(derive(dthreading.Dict)(a=1)) == {"a": 1}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    "cls",
    [dthreading.Value, dthreading.Namespace]
    + [getattr(dthreading.asyncio, name) for name in ("Dict", "List", "Set", "Value", "Namespace")],
)
def test_other_container_raises(derive, cls):
    shared = derive(cls)(name="x")
    with pytest.raises(TypeError, match=r"not iterable|async for"):
        convert(shared)


@pytest.mark.parametrize("cls", [List, Set])
def test_container_is_otherwise_what_it_was(cls):
    shared = cls([1], serializer=pickle)
    with pytest.raises(TypeError, match=f"type {cls.__name__} is not JSON"):
        json.dumps(shared)
    assert type(shared.__class__([2])) is type(pickle.loads(pickle.dumps(shared))) is cls
    assert isinstance(shared, Sequence) == (cls is List)
    assert set(dir(shared)) == set(dir(cls))
    with mock.patch.object(shared, "copy", return_value="patched"):
        assert shared.copy() == "patched"
    (field,) = dataclasses.astuple(dataclasses.make_dataclass("Box", ["field"])(shared))
    assert (type(field), field) == (type(shared.copy()), shared.copy())


@pytest.mark.parametrize("cls", [List, Set])
def test_other_code_sees_the_real_class(cls):
    describe = functools.singledispatch(lambda _: "other")
    describe.register(cls, lambda _: "shared")
    shared = cls()
    assert (describe(shared), shared.__class__, vars(shared)) == ("shared", cls, shared.__dict__)
    assert not isinstance(shared, deque | set)


def test_subclass_keeps_its_class_and_its_attributes():
    class Pages(List):
        pass

    pages = Pages()
    pages.title = "home"
    assert (pages.__class__, vars(pages)["title"]) == (Pages, "home")
