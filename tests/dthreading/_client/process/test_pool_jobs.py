# SPDX-License-Identifier: Apache-2.0
"""Which holds of a pool's thread belong to its running job."""

import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import dthreading
from dthreading._client.process import stacks
from dthreading._client.process.stacks import frames_of
from dthreading._client.process.threads import thread_token
from dthreading.testing import local


@pytest.fixture
def pool():
    with local.group(), ThreadPoolExecutor(1) as executor:
        yield executor


def left_behind():
    frames = frames_of(thread_token(), sys._current_frames())
    return [record.label for record in stacks.left_behind(thread_token(), frames)]


@contextlib.contextmanager
def guarded(lock):
    with lock:
        yield


def test_hold_of_earlier_job_is_left_behind(pool):
    lock = dthreading.Lock(name="report")
    manager = guarded(lock)
    for job in lock.acquire, lambda: lock.acquire(timeout=60), manager.__enter__:
        pool.submit(job).result()
        assert pool.submit(left_behind).result() == ["Lock 'report'"]
        lock.release()


def test_hold_of_running_job_is_its_own(pool):
    lock = dthreading.Lock(name="report")

    def job(block):
        with block:
            return left_behind()

    for block in lock, lock.within(60), guarded(lock):
        assert pool.submit(job, block).result() == []
    assert pool.submit(lock(left_behind)).result() == []
