# SPDX-License-Identifier: Apache-2.0
"""Lookups in the client's table of kinds. `tests/project/test_kinds.py` checks that each kind has all its parts."""

import pytest

import dthreading
import dthreading.queue
from dthreading._client.kinds import KINDS, Family, excludes, kinds_of


@pytest.mark.parametrize("name", KINDS)
def test_load_returns_public_class(name):
    module = dthreading.queue if KINDS[name].family is Family.QUEUE else dthreading
    assert KINDS[name].load() is getattr(module, name)


def test_kinds_of_joins_families():
    assert kinds_of(Family.CONDITION, Family.SEMAPHORE) == {"Condition", "Semaphore", "BoundedSemaphore"}
    assert kinds_of() == frozenset()


@pytest.mark.parametrize(
    ("kind", "arguments", "expected"),
    [("ReadWriteLock", (), True), ("BoundedSemaphore", (2,), True), ("Semaphore", (0,), False), ("Queue", (2,), False)],
)
def test_excludes_is_true_for_locks_and_semaphores_with_permits(kind, arguments, expected):
    assert excludes(kind, arguments) is expected
