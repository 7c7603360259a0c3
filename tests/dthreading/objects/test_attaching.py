# SPDX-License-Identifier: Apache-2.0
"""A proxy whose constructor arguments equal the stored ones reaches the same object."""

import asyncio
import pickle
from unittest import mock

import pytest

from dthreading import PrivateNameWarning
from dthreading._client.handles.proxy_handle import with_name
from dthreading.errors import ObjectMismatch
from dthreading.objects import attaching, awaited, named, reset
from dthreading.objects.ready import Counter, Log
from tests.dthreading.objects.ready_helpers import group
from tests.internals import implementation_of
from tests.replicas.classes.harness import module_of

__all__ = ["group"]


def test_equal_arguments_are_accepted(group):
    assert named("it", Counter, 5).add() == 6
    counter = named("it", Counter, start=5)
    assert counter.add() == 7
    assert pickle.loads(pickle.dumps(counter)).add() == 8
    assert asyncio.run(awaited(named("it", Counter, start=5)).add()) == 9


def test_other_arguments_and_classes_are_refused(group):
    named("it", Counter, 5).add()
    with pytest.raises(ObjectMismatch):
        named("it", Counter, start=6).add()
    with pytest.raises(ObjectMismatch):
        named("it", Log, 5).append(1)


def test_object_that_is_dropped_after_its_refusal_is_made_again(group):
    other, read = group.client(), attaching._stored_arguments
    with other:
        first = named("it", Counter, 5)
        reset(first)
    with mock.patch.object(attaching, "_stored_arguments", lambda target: other.close() or read(target)):
        assert named("it", Counter, start=5).add() == 6


@pytest.fixture
def unnamed(group, tmp_path):
    """Returns a function that makes a module's counter, as a process would whose source has `start=5`."""
    counter = module_of("from dthreading.objects.ready import Counter\nit = Counter(5)", tmp_path).it
    counter.add(10)
    arguments = Counter._shared_info.attach_arguments((), {"start": 5})
    return lambda: with_name(Counter, implementation_of(counter).named, arguments)


def test_unnamed_object_with_equal_arguments_is_shared(unnamed):
    assert unnamed().value() == 15


def test_unnamed_object_that_an_earlier_release_has_moved_stays_there(unnamed):
    with mock.patch.object(attaching, "are_equal", return_value=False), pytest.warns(PrivateNameWarning):
        assert unnamed().add() == 6
    with pytest.warns(PrivateNameWarning) as caught:
        assert unnamed().add() == 7
    assert caught[0].filename == __file__
