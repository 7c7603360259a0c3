# SPDX-License-Identifier: Apache-2.0
"""A method that a class has gained hides nothing that a user's subclass already has under its name."""

import pickle
import subprocess
import sys

import pytest

import dthreading
from dthreading import asyncio, queue
from dthreading.futures import Executor
from tests.cluster import ROOT

LOCKS = [dthreading.Lock, dthreading.RLock, dthreading.ReadWriteLock, asyncio.Lock, asyncio.ReadWriteLock]


@pytest.fixture(params=LOCKS, ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def lock_class(request, monkeypatch):
    """A class of locks that has gained the method `novelty`."""
    monkeypatch.setattr(request.param, "novelty", lambda _: "ours", raising=False)
    monkeypatch.setattr(request.param, "_proxy_later_methods", ("novelty",))
    return request.param


@pytest.fixture(params=[{"private": True}, {"name": "orders"}], ids=["private", "shared"])
def placement(request):
    return request.param


class Mixin:
    def novelty(self):
        return "theirs"


class Delegating:
    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return "delegated"


def test_plain_subclass_of_lock_gets_added_method(lock_class, placement):
    class Own(lock_class):
        pass

    assert Own(**placement).novelty() == "ours"


def test_later_base_of_lock_takes_precedence(lock_class, placement):
    class Own(lock_class, Mixin):
        pass

    assert Own(**placement).novelty() == "theirs"


def test_own_method_of_lock_takes_precedence_over_later_base(lock_class, placement):
    class Own(lock_class, Mixin):
        def novelty(self):
            return "own"

    assert Own(**placement).novelty() == "own"


def test_getattr_of_lock_takes_precedence(lock_class, placement):
    class Own(lock_class, Delegating):
        pass

    assert Own(**placement).novelty == "delegated"


def test_class_keywords_reach_later_base_of_lock(lock_class):
    class Labelled:
        def __init_subclass__(cls, label=None):
            cls.label = label

    class Own(lock_class, Labelled, label="orders"):
        pass

    assert Own.label == "orders"


def test_standard_base_of_our_class_does_not_take_precedence(monkeypatch):
    """Its method would act on the private state of a shared lock."""
    monkeypatch.setattr(asyncio.Lock, "_proxy_later_methods", ("locked",))

    class Own(asyncio.Lock):
        pass

    assert Own.locked is asyncio.Lock.locked


@pytest.mark.parametrize(("cls", "name"), [(queue.Queue, "clear"), (asyncio.Queue, "peek"), (Executor, "kill_workers")])
def test_getattr_does_not_take_precedence_over_method_that_was_released_without_it(cls, name):
    class Own(cls, Delegating):
        pass

    assert callable(getattr(Own.__new__(Own), name))


def test_descriptor_in_subclass_pickles_under_its_released_name():
    class Entries(dthreading.Dict, Delegating):
        pass

    descriptor_class = type(vars(Entries)["touch"])
    pickled = pickle.dumps(descriptor_class)
    assert b"dthreading._client.containers.added_methods" in pickled
    assert pickle.loads(pickled) is descriptor_class


def test_subclass_pickled_by_value_names_no_module_that_earlier_releases_lack():
    cloudpickle = pytest.importorskip("cloudpickle")

    class Entries(dthreading.Dict, Delegating):
        pass

    assert b"dthreading._system.added_methods" not in cloudpickle.dumps(Entries)


def test_descriptor_is_found_under_its_released_name_without_import():
    """cloudpickle looks in `sys.modules`, and dill at the package's attribute. Other tests import that name."""
    program = """
import sys, dthreading
class Entries(dthreading.Dict):
    def __getattr__(self, name): ...
descriptor_class = type(vars(Entries)["touch"])
module = sys.modules[descriptor_class.__module__]
assert module._LeftToSubclass is descriptor_class
assert sys.modules["dthreading._client.containers"].added_methods is module
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


def test_subclass_can_be_defined_after_patch_of_sys_modules_has_ended(monkeypatch):
    """`mock.patch.dict(sys.modules)` removes the modules that were imported under it."""
    monkeypatch.delitem(sys.modules, "dthreading._system.added_methods")

    class Entries(dthreading.Dict, Delegating):
        pass

    assert Entries(private=True).touch == "delegated"


@pytest.mark.parametrize("base", [dthreading.Dict, dthreading.List, dthreading.Lock, queue.Queue, asyncio.Dict])
def test_sentry_hook_of_a_second_base_is_not_hidden(base):
    class Redacted:
        def __sentry_repr__(self):
            return "<redacted>"

    class Tokens(base, Redacted):
        pass

    assert Tokens.__sentry_repr__ is Redacted.__sentry_repr__
