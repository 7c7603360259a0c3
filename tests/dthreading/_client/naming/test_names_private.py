# SPDX-License-Identifier: Apache-2.0
"""`private=True`, for every class of the three modules."""

import importlib

import pytest

import dthreading
import dthreading.asyncio
from dthreading._client.naming import names
from dthreading.wire.messages import Lifetime
from tests.internals import implementation_of

_SYNCHRONIZATION = ["Lock", "ReadWriteLock", "Condition", "Semaphore", "BoundedSemaphore", "Event", "Barrier"]
_QUEUES = ["Queue", "LifoQueue", "PriorityQueue"]
CLASSES = [
    *(("dthreading", kind) for kind in [*_SYNCHRONIZATION, "RLock"]),
    *(("dthreading.queue", kind) for kind in [*_QUEUES, "SimpleQueue"]),
    *(("dthreading.asyncio", kind) for kind in [*_SYNCHRONIZATION, *_QUEUES]),
]


@pytest.fixture(autouse=True)
def _strict_naming(monkeypatch):
    monkeypatch.setattr(names, "_taken", set())
    monkeypatch.setenv("DTHREADING_NAMING", "strict")


def run_module(source, **variables):
    variables |= {"__name__": "shop", "__file__": __file__}
    exec(compile(source, __file__, "exec"), variables)
    return variables


def is_private(made):
    named = getattr(getattr(implementation_of(made), "proxy", implementation_of(made)), "named", None)
    return named is None or (named.lifetime is Lifetime.PRIVATE and named.warning is None)


@pytest.mark.parametrize(("module", "kind"), CLASSES)
def test_private_argument_at_module_level_and_in_a_function(module, kind):
    cls = getattr(importlib.import_module(module), kind)
    arguments = (2,) if kind == "Barrier" else ()
    made = run_module("shared = cls(*args)\nown = cls(*args, private=True)", cls=cls, args=arguments)
    assert not is_private(made["shared"])
    assert is_private(made["own"])
    assert is_private(cls(*arguments, private=True))


@pytest.mark.parametrize(("module", "kind"), CLASSES)
def test_private_argument_with_a_name_is_an_error(module, kind):
    cls = getattr(importlib.import_module(module), kind)
    with pytest.raises(ValueError, match=rf"{kind}\(\) takes name= or private=True, not both"):
        cls(*((2,) if kind == "Barrier" else ()), name="orders", private=True)


@pytest.mark.parametrize("module", [dthreading, dthreading.asyncio])
def test_private_lock_is_not_shared_by_a_condition(module):
    made = run_module("lock = module.Lock(private=True)\nchanged = module.Condition(lock)", module=module)
    assert is_private(made["lock"])
    assert is_private(made["changed"])
    with pytest.raises(ValueError, match="would share its lock"):
        module.Condition(made["lock"], name="changed")


@pytest.mark.parametrize("base", [dthreading.Event, dthreading.asyncio.Event])
def test_private_argument_of_a_subclass(base):
    assert is_private(run_module("class Stop(base): pass\nstop = Stop(private=True)", base=base)["stop"])
