# SPDX-License-Identifier: Apache-2.0
"""`temporary=True` and `TemporaryName`: a named object with the lifetime of an unnamed one."""

import asyncio
import pickle

import pytest

import dthreading
import dthreading.asyncio
from dthreading import TemporaryName, queue
from dthreading._client.kinds import KINDS
from dthreading._client.process import notices
from dthreading.objects import named
from dthreading.objects.ready import RateLimiter
from dthreading.testing import local
from dthreading.wire.messages import Lifetime

ARGUMENTS = {"Barrier": (2,), "Array": ("i", 2)}
HAVE_ENTRIES = ["Dict", "Namespace"]
CLASSES = [
    cls
    for name, kind in KINDS.items()
    for cls in (kind.load(), getattr(dthreading.asyncio, name, None))
    if cls is not None
]


def found(group, made):
    """The object in the group, which a pickle makes."""
    pickle.dumps(made)
    (one,) = [one for one in group.machine.registry.objects.values() if one.name == "work"]
    return one


@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def test_every_kind_is_temporary_and_stays_so_when_opened_by_name(group, cls):
    arguments = ARGUMENTS.get(cls.__name__, ())
    how = {"name": TemporaryName("work")} if cls.__name__ in HAVE_ENTRIES else {"name": "work", "temporary": True}
    made, monitor = cls(*arguments, **how), cls(*arguments, name="work")
    assert found(group, made) is found(group, monitor)
    assert (found(group, made).lifetime, found(group, made).is_temporary) == (Lifetime.AUTOMATIC, True)


def test_replicated_object_is_temporary(group):
    limiter = named(TemporaryName("work"), RateLimiter, 2)
    assert found(group, limiter).is_temporary


@pytest.mark.parametrize("cls", [dthreading.Lock, queue.Queue, dthreading.List, dthreading.asyncio.Event])
def test_temporary_needs_a_name_and_excludes_private(cls):
    with pytest.raises(ValueError, match="needs a name="):
        cls(temporary=True)
    with pytest.raises(ValueError, match="not both"):
        cls(name="work", temporary=True, private=True)


@pytest.mark.parametrize("kind", HAVE_ENTRIES)
def test_keyword_is_still_an_entry_and_is_warned_of(group, kind, monkeypatch):
    warnings = []
    monkeypatch.setattr(notices, "report", warnings.append)
    made = getattr(dthreading, kind)(name="work", temporary=True)
    assert (made["temporary"] if kind == "Dict" else made.temporary) is True
    assert not found(group, made).is_temporary
    getattr(dthreading, kind)(name="other", temporary="/var/tmp")
    assert len(warnings) == 1
    assert "name=dthreading.TemporaryName('work')" in warnings[0]


def test_put_many_says_how_to_clear_a_permanent_queue(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMESPACE", "shop")  # else it ends with the test run
    with local.group():
        jobs = queue.Queue(name="work")
        jobs.shutdown()
        with pytest.raises(queue.ShutDown, match="temporary=True"):
            jobs.put_many([1, 2])

        async def put_many():
            await dthreading.asyncio.Queue(name="work").put_many([1, 2])

        with pytest.raises(getattr(asyncio, "QueueShutDown", queue.ShutDown), match="temporary=True"):
            asyncio.run(put_many())
