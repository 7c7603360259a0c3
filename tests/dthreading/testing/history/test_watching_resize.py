# SPDX-License-Identifier: Apache-2.0
"""Histories with `resize` are explained by the new limit."""

import pytest

import dthreading
from dthreading import queue
from dthreading.testing.history import History

pytestmark = pytest.mark.usefixtures("group")


def test_history_follows_resized_semaphore_and_queue():
    history = History()
    permits = history.watch(dthreading.BoundedSemaphore(1, name="permits"))
    items = history.watch(queue.Queue(1, name="items"))
    permits.resize(2)
    items.resize(maxsize=2)
    for n in range(2):
        assert permits.acquire(False)
        items.put_nowait(n)
    permits.resize(1)
    permits.release()
    assert not permits.acquire(False)
    permits.release()
    history.check()
