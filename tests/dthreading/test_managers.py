# SPDX-License-Identifier: Apache-2.0
"""Manager. CPython's own tests of its containers are in compat/."""

import copy
import pickle

import pytest

from dthreading import Manager

pytestmark = pytest.mark.usefixtures("group")

AT_MODULE_LEVEL = Manager().dict()


def test_objects_are_private_even_with_strict_naming(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    manager = Manager()
    for shared in AT_MODULE_LEVEL, manager.list(), manager.Value("i", 0), manager.Lock(), manager.Queue():
        assert "test_managers:" in shared.name


def test_arguments_are_data_and_never_a_name():
    manager = Manager()
    assert manager.dict(name="Bob", private=1) == {"name": "Bob", "private": 1}
    assert str(manager.Namespace(name="Bob", private=1)) == "Namespace(name='Bob', private=1)"
    assert manager.list("ab") == ["a", "b"]


def test_objects_outlive_shutdown():
    with Manager() as manager:
        results = manager.list([1])
    assert results == [1]


def test_queue_copies_item_when_it_is_put():
    batches, batch = Manager().Queue(), [1]
    batches.put(batch)
    batch.clear()
    assert batches.get() == [1]


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Condition"])
def test_lock_takes_timeout_none_and_block(background, kind):
    lock = pickle.loads(pickle.dumps(getattr(Manager(), kind)()))
    assert lock.acquire(timeout=None)
    assert not background(lambda: lock.acquire(block=False)).result()
    lock.release()


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Condition", "Queue"])
@pytest.mark.parametrize("make", [copy.copy, copy.deepcopy, lambda x: pickle.loads(pickle.dumps(x))])
def test_copy_is_the_same_object(kind, make):
    original = getattr(Manager(), kind)()
    made = make(original)
    assert (type(made), made.name) == (type(original), original.name)
