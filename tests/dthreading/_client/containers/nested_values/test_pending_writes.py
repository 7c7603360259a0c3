# SPDX-License-Identifier: Apache-2.0
"""A change of an inserted list is written before any call by which another process could learn of it."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

import dthreading
import dthreading.asyncio
from dthreading import Dict, queue
from dthreading._client.containers import operations
from dthreading._client.locks.kept import Keepable
from dthreading._client.process import pending_writes
from dthreading._client.settings import config
from dthreading._client.transport.client import Client
from tests.call_helpers import target
from tests.internals import hold_record, implementation_of, stored_value, stored_values, taken_record

NAMES = {"t": dthreading, "a": dthreading.asyncio, "queue": queue, "asyncio": asyncio}


def written(shared, key="job"):
    """What the group has, without the check that precedes a call."""
    return stored_value(shared, key)["log"]


@pytest.fixture
def shared():
    """Its job has a list that the program still holds."""
    jobs = Dict(job={}, name="jobs")
    log = jobs["job"]["log"] = []
    yield jobs
    del log


@pytest.mark.parametrize(
    ("before", "signal"),
    [
        ("x = t.Lock(name='x'); x.acquire()", "x.release()"),
        ("x = t.RLock(name='x'); x.acquire()", "x.release()"),
        ("x = t.Semaphore(name='x'); x.acquire()", "x.release()"),
        ("x = t.ReadWriteLock(name='x').writer; x.acquire()", "x.release()"),
        ("x = t.Condition(name='x'); x.acquire()", "x.wait(0)"),
        ("x = t.Event(name='x')", "x.set()"),
        ("x = t.Event(name='x')", "x.wait(0.001)"),
        ("x = t.Lock(name='x')", "x.acquire()"),
        ("x = queue.Queue(name='x')", "x.join()"),
        ("x = queue.Queue(name='x'); x.put(1)", "x.get()"),
        ("x = queue.Queue(name='x'); x.put(1)", "x.get_many(2)"),
        ("x = queue.SimpleQueue(name='x'); x.put(1)", "x.get()"),
        ("x = t.Barrier(1, name='x')", "x.wait()"),
        ("x = queue.Queue(name='x')", "x.put(1)"),
        ("x = queue.SimpleQueue(name='x')", "x.put(1)"),
        ("x = queue.Queue(name='x'); x.put(1); x.get()", "x.task_done()"),
        ("x = queue.Queue(name='x'); x.put(1); x = x.task(); x.__enter__()", "x.__exit__(None, None, None)"),
    ],
)
def test_change_is_written_before_call_of_thread(shared, before, signal):
    exec(before, names := dict(NAMES))
    shared["job"].get("log").append(1)
    exec(signal, names)
    assert written(shared) == [1]


@pytest.mark.parametrize(
    "program",
    [
        "async with a.Lock(name='x'): change()",
        "async with a.Semaphore(name='x'): change()",
        "async with a.ReadWriteLock(name='x').writer: change()",
        "change(); await a.Event(name='x').set()",
        "change(); await a.Queue(name='x').put(1)",
        "change(); await a.Queue(name='x').join()",
        "change(); await a.Lock(name='x').acquire()",
        "change(); await a.Semaphore(name='x').acquire()",
        "change(); await a.ReadWriteLock(name='x').reader.acquire()",
        "x = a.Event(name='x'); await x.set(); change(); await x.wait()",
        "x = a.Queue(name='x'); await x.put(1); change(); await x.get()",
        "x = a.Queue(name='x'); await x.put(1); change(); await x.get_many(2)",
        "x = a.Queue(name='x'); await x.put(1); await x.get(); change(); await x.task_done()",
        "x = a.Queue(name='x'); await x.put(1)\n async with x.task(): change()",
    ],
)
def test_change_is_written_before_call_of_coroutine(shared, program):
    exec(f"async def main():\n {program}", names := NAMES | {"change": lambda: shared["job"].get("log").append(1)})
    asyncio.run(names["main"]())
    assert written(shared) == [1]


@pytest.mark.parametrize("make", [dthreading.Lock, dthreading.RLock, dthreading.Semaphore])
def test_change_is_written_before_release_of_kept_lock(shared, monkeypatch, make):
    lock, seen = make(name="x"), []
    lock.acquire()
    record = taken_record(lock) if make is dthreading.Semaphore else hold_record(lock)
    with monkeypatch.context() as patched:
        patched.setattr(Keepable, "_release_kept", lambda *_: seen.append(1) or True)
        patched.setattr(record, "by_holder", {})
        shared["job"].get("log").append(1)
        patched.setattr(record, "kept", SimpleNamespace(fence=1, is_agreed=True))
        lock.release()
    assert (seen, written(shared)) == ([1], [1])


def test_change_is_written_before_call_that_is_not_waited_for(shared):
    shared["job"].get("log").append(1)
    client = Client(config.current())
    assert not client.send_one_way(target(), "task_done", (), None, 0)
    assert written(shared) == [1]


def test_change_under_lost_lock_is_not_written(group, shared):
    lock = dthreading.Lock(name="x")
    lock.acquire()
    shared["job"].get("log").append(1)
    group.lose(group.own)
    with pytest.warns(RuntimeWarning, match="was not written"), pytest.raises(dthreading.LockLost):
        lock.release()
    assert shared.copy() == {"job": {"log": []}}


def test_release_waits_for_write_of_another_thread(shared, between):
    (source,), log = pending_writes.sources, shared["job"]["log"]
    lock, has_stored = dthreading.Lock(name="x"), threading.Event()
    lock.acquire()

    class Noting:
        """Lets the other thread go on once this one has asked for the source's lock."""

        def __enter__(self):
            if has_stored.is_set():
                may_go_on.set()
            inner.acquire()

        def __exit__(self, *_):
            inner.release()

    may_go_on, inner = threading.Event(), source.lock
    source._locks = dict.fromkeys(source._locks, Noting())
    between("store", lambda: (has_stored.set(), may_go_on.wait()))
    writer = threading.Thread(target=shared["job"].update, args=({"n": 1},))
    writer.start()
    has_stored.wait()
    log.append(1)
    lock.release()
    may_go_on.set()
    writer.join()
    assert written(shared) == [1]


@pytest.mark.parametrize("signal", [lambda: dthreading.Event(name="x").set(), lambda: Dict(name="x").update(done=1)])
def test_changes_of_more_entries_than_one_call_compares_are_written(monkeypatch, signal):
    monkeypatch.setattr(pending_writes, "OBJECTS_MAX", 2)
    shared, logs = Dict({n: {} for n in range(9)}), [[] for _ in range(9)]
    for number, log in enumerate(logs):
        shared[number]["log"] = log
    for job in shared.values():
        job.get("log").append(1)
    signal()
    assert [written(shared, number) for number in range(9)] == [[1]] * 9


def test_small_object_stays_compared_beside_a_large_one(shared):
    log, tables = shared["job"]["log"], Dict(all={})
    tables["all"]["large"] = large = [0] * (pending_writes.ELEMENTS_MAX + 1)
    for number in range(3):
        dthreading.Event(name="x").set()
        assert written(shared) == log
        log.append(number)
    assert (len(pending_writes.sources), tables["all"]["large"]) == (1, large)


@pytest.mark.parametrize(
    "use",
    [
        "x[0]", "x.change(0, dict)", "x.copy()", "{'log': [1]} in x", "x.sort(key=len)", "job.update(n=1)",
        "x.remove({})", "pending_writes.write_all()",
    ],
)  # fmt: skip
def test_object_beyond_the_limit_is_written_at_next_use_of_its_entry(monkeypatch, use):
    monkeypatch.setattr(pending_writes, "OBJECTS_MAX", 0)
    monkeypatch.setattr(pending_writes, "_still_held", 9)
    shared = dthreading.List([{}, {}])
    job = shared[0]
    log = job["log"] = []
    len(shared)
    log.append(1)
    assert not pending_writes.sources
    exec(use, {"x": shared, "job": job, "pending_writes": pending_writes})
    assert [1] in [value.get("log") for value in stored_values(shared)]


def test_objects_that_were_dropped_beyond_the_limit_are_written_and_freed(monkeypatch):
    monkeypatch.setattr(pending_writes, "OBJECTS_MAX", 0)
    monkeypatch.setattr(pending_writes, "_still_held", 0)
    shared = Dict({n: {} for n in range(30)})
    for number in range(30):
        log = shared[number]["log"] = []
        len(shared)
        log.append(1)
    assert (len(pending_writes.held) < 5, written(shared, 0)) == (True, [1])


@pytest.mark.parametrize(
    ("content", "read"),
    [
        *(({0: {}}, read) for read in ["x.popitem()[1]", "x.setdefault(0)", "x.wait_for(0)"]),
        *(([{}], read) for read in ["x[:1][0]", "x.wait_for(len)[0]"]),
        *((content, read) for content in ({0: {}}, [{}]) for read in ["x[0]", "x.pop(0)", "x.copy()[0]"]),
    ],
)
def test_object_beyond_the_limit_is_written_after_a_newer_value_was_read(monkeypatch, content, read):
    monkeypatch.setattr(pending_writes, "OBJECTS_MAX", 0)
    monkeypatch.setattr(pending_writes, "_still_held", 9)
    shared = Dict(content) if isinstance(content, dict) else dthreading.List(content)
    log = shared[0]["log"] = []
    (row,) = implementation_of(shared).drive(operations.snapshot()).rows
    by_another = implementation_of(shared).encode_value({"log": [], "n": 1})
    implementation_of(shared).drive(operations.store_if(row.key, by_another, row.version))
    assert (shared[0]["n"], len(shared)) == (1, 1)
    log.append(1)
    assert eval(read, {"x": shared}) == {"log": [1], "n": 1}
