# SPDX-License-Identifier: Apache-2.0
"""`loading()`, which keeps a fork from interrupting an import."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading._system.modules import lazy_import
from dthreading._system.modules.lazy_import import loading


@pytest.fixture
def lock(monkeypatch):
    """The lock that `loading` uses in this test. The process's real fork hooks keep their own."""
    monkeypatch.setattr(lazy_import, "_import_lock", lazy_import._ImportLock())
    return lazy_import._import_lock


@pytest.fixture
def other_thread():
    with ThreadPoolExecutor(1) as pool:
        yield lambda function, *arguments: pool.submit(function, *arguments).result()


def test_lock_is_held_until_outermost_import_ends_even_by_error(lock, other_thread):
    with contextlib.suppress(ImportError), loading():
        with loading():
            pass
        assert not other_thread(lock.lock.acquire, False)
        raise ImportError
    assert other_thread(lock.lock.acquire, False)


def test_import_proceeds_after_timeout_if_fork_hook_waits_for_it(lock, other_thread, monkeypatch):
    monkeypatch.setattr(lazy_import, "TIMEOUT_S", 0)
    other_thread(lock.before_fork)
    with loading():
        pass
    assert not lock.lock.acquire(False)
    other_thread(lock.after_fork)
    assert lock.lock.acquire(False)


def test_forked_child_replaces_inherited_lock(lock, other_thread):
    other_thread(lock.before_fork)
    lock.process = os.getppid()
    with loading():
        assert not other_thread(lock.lock.acquire, False)
    assert lock.lock.acquire(False)
