# SPDX-License-Identifier: Apache-2.0
"""The package has all names of `asyncio`, and replaces only its primitives and queues."""

import asyncio as plain

import pytest

import dthreading
from dthreading import asyncio


def test_other_names_come_from_stdlib_asyncio(monkeypatch):
    """This includes names that a tool patches later."""
    ours = {name for name in plain.__all__ if getattr(asyncio, name) is not getattr(plain, name)}
    queues = {"LifoQueue", "PriorityQueue", "Queue"}
    assert ours == {"Barrier", "BoundedSemaphore", "Condition", "Event", "Lock", "Semaphore", *queues}
    assert all(issubclass(getattr(asyncio, name), getattr(plain, name)) for name in ours)
    assert set(plain.__all__) <= set(dir(asyncio))
    assert asyncio.subprocess is plain.subprocess
    monkeypatch.setattr(plain, "run", len)
    assert asyncio.run is len


def test_temporary_name_is_that_of_threads():
    assert asyncio.TemporaryName is dthreading.TemporaryName
    assert "TemporaryName" in asyncio.__all__


def test_missing_rlock_is_explained():
    with pytest.raises(AttributeError, match="no reentrant lock"):
        _ = dthreading.asyncio.RLock


def test_errors_are_those_of_threads_and_a_star_import_gains_none():
    errors = {name for name in dthreading.errors.__all__ if hasattr(dthreading, name)}
    assert {"Busy", "GroupUnreachable", "LockLost", "OutcomeUnknown"} <= errors <= set(dir(asyncio))
    assert all(getattr(asyncio, name) is getattr(dthreading, name) for name in errors)
    imported = {}
    exec("from dthreading.asyncio import *", imported)
    assert errors & imported.keys() == {"Conflict"}


def test_errors_of_replicated_classes_and_of_a_shutdown_are_there_but_not_in_a_star_import():
    assert asyncio.ClassMismatch is dthreading.errors.ClassMismatch
    assert asyncio.NotPlain is dthreading.errors.NotPlain
    jobs = asyncio.Queue(private=True)
    jobs.shutdown()
    with pytest.raises(asyncio.QueueShutDown):
        jobs.get_nowait()
    assert not {"ClassMismatch", "NotPlain"} & set(asyncio.__all__)
    assert "QueueShutDown" in asyncio.__all__
