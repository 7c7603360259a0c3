# SPDX-License-Identifier: Apache-2.0
"""`temporary=True` and `TemporaryName`: a named object with the lifetime of an unnamed one."""

import asyncio
import pickle

import pytest

import dthreading
import dthreading.asyncio
from dthreading import TemporaryName, queue
from dthreading._client.kinds import KINDS
from dthreading.objects import named, replicated
from dthreading.objects.ready import Counter, RateLimiter
from dthreading.testing import local
from dthreading.wire.limits import ITEM_BYTES_MAX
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
def test_keyword_is_refused_where_it_would_be_an_entry(group, kind):
    with pytest.raises(TypeError, match=r"name=dthreading.TemporaryName\('work'\)"):
        getattr(dthreading, kind)(name="work", temporary=True)
    assert "temporary" in str(getattr(dthreading, kind)(private=True, temporary=True))


STORES = [
    (dthreading.Dict, lambda x: x.set("a", 1), len),
    (dthreading.Dict, lambda x: x.increment("a"), len),
    (dthreading.List, lambda x: x.append(bytes(ITEM_BYTES_MAX + 1)), len),
    (dthreading.Set, lambda x: x.add(1), len),
    (dthreading.Value, lambda x: x.set(1), lambda x: x.value or 0),
    (queue.Queue, lambda x: x.put(1), lambda x: x.qsize()),
    (queue.LifoQueue, lambda x: x.put(bytes(ITEM_BYTES_MAX + 1)), lambda x: x.qsize()),
    (queue.SimpleQueue, lambda x: x.put(1), lambda x: x.qsize()),
    (queue.Queue, lambda x: x.put_many([1]), lambda x: x.qsize()),
]


@pytest.mark.parametrize(("cls", "store", "size"), STORES)
def test_permanent_data_is_not_opened_as_temporary(group, cls, store, size):
    permanent = cls(name="work")
    store(permanent)
    with pytest.raises(dthreading.ObjectMismatch, match="is permanent and has data"):
        size(cls(name=TemporaryName("work")))
    assert (size(permanent), found(group, permanent).is_temporary) == (1, False)


@pytest.mark.parametrize(("cls", "store", "size"), STORES)
def test_plain_name_reads_a_temporary_object_but_stores_nothing(group, cls, store, size):
    temporary, plain = cls(name=TemporaryName("work")), cls(name="work")
    assert size(temporary) == 0
    with pytest.raises(dthreading.ObjectMismatch, match=r"is temporary.*temporary=True"):
        store(plain)
    assert size(plain) == 0
    store(pickle.loads(pickle.dumps(temporary)))
    assert size(plain) == 1


def test_plain_name_takes_from_temporary_objects_but_its_transaction_stores_nothing(group):
    temporary = queue.Queue(name="jobs", temporary=True), dthreading.Dict({1: 1, 2: 2}, name=TemporaryName("seen"))
    temporary[0].put("job"), len(temporary[1])
    jobs, seen, done = queue.Queue(name="jobs"), dthreading.Dict({0: 0}, name="seen"), dthreading.List(name="done")
    for step in lambda t: t.put(jobs, "next"), lambda t: t.set(seen, 3, 3):
        with pytest.raises(dthreading.ObjectMismatch, match="is temporary"), dthreading.Transaction() as t:
            t.append(done, "refused"), step(t)
    with jobs.task() as job, dthreading.Transaction(finish=jobs) as t:
        t.expect(seen, 1, 1), t.discard(seen, 1), t.append(done, job)
    assert (seen.pop(2), done, len(seen), jobs.qsize()) == (2, ["job"], 0, 0)


@replicated
class Notes:
    def __init__(self):
        self.lines = []

    def add(self, line):
        self.lines.append(line)

    def count(self):
        return len(self.lines)


@pytest.mark.parametrize(
    ("cls", "change", "read"),
    [
        (Notes, lambda x: x.add("a"), lambda x: x.count()),
        (Notes, lambda x: setattr(x, "lines", ["a"]), lambda x: len(x.lines)),
        (Counter, lambda x: x.add(), lambda x: x.value()),
    ],
)
def test_replicated_object_keeps_to_the_same_rules(group, cls, change, read):
    temporary, plain = named(TemporaryName("work"), cls), named("work", cls)
    assert read(temporary) == 0
    with pytest.raises(dthreading.ObjectMismatch, match="is temporary"):
        change(plain)
    assert read(plain) == 0
    change(temporary)
    assert read(plain) == 1
    change(permanent := named("other", cls))
    with pytest.raises(dthreading.ObjectMismatch, match="is permanent and has data"):
        read(named(TemporaryName("other"), cls))
    assert read(permanent) == 1


def test_temporary_rate_limiter_is_used_by_its_name_alone(group):
    temporary = named(TemporaryName("work"), RateLimiter, 2)
    assert found(group, temporary).is_temporary
    assert named("work", RateLimiter, 2).try_spend()


def test_coroutine_stores_nothing_by_a_plain_name(group):
    async def put():
        await dthreading.asyncio.Queue(name="work").put(1)

    temporary = queue.Queue(name="work", temporary=True)
    assert temporary.empty()
    with pytest.raises(dthreading.ObjectMismatch, match="is temporary"):
        asyncio.run(put())
    assert temporary.empty()


def test_put_many_says_how_to_clear_a_permanent_queue(monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMESPACE", "shop")  # else it ends with the test run
    with local.group():
        jobs = queue.Queue(name="work")
        jobs.shutdown()
        with pytest.raises(queue.ShutDown, match="temporary=True"):
            jobs.put_many([1, 2])

        async def put_many():
            await dthreading.asyncio.Queue(name="work").put_many([1, 2])

        with pytest.raises(asyncio.QueueShutDown, match="temporary=True"):
            asyncio.run(put_many())
