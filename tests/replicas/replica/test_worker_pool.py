# SPDX-License-Identifier: Apache-2.0
"""Which of a leader's workers takes further objects."""

from itertools import count

import pytest

from replicas.replica.class_runner import WorkerPool

PYTHON = ("python3",)


@pytest.fixture
def pool() -> WorkerPool:
    return WorkerPool(lambda *_: None, count(1))


def test_reserved_worker_is_not_reserved_again(pool: WorkerPool) -> None:
    slow = pool.get_or_start(PYTHON)
    assert [pool.try_to_reserve(slow) for _ in range(2)] == [True, False]
    successor = pool.get_or_start(PYTHON)
    assert not pool.try_to_reserve(slow)
    assert pool.get_or_start(PYTHON) is successor is not slow


def test_end_of_a_reserved_worker_leaves_its_successor_open(pool: WorkerPool) -> None:
    slow = pool.get_or_start(PYTHON)
    pool.try_to_reserve(slow)
    successor = pool.get_or_start(PYTHON)
    pool.stop(slow)
    assert pool.get_or_start(PYTHON) is successor
    assert list(pool.by_id.values()) == [successor]
