# SPDX-License-Identifier: Apache-2.0
"""Lookups in the client's table of kinds. `tests/project/test_kinds.py` checks that each kind has all its parts."""

import pytest

import dthreading
import dthreading.queue
from dthreading._client.kinds import KINDS, Family, kinds_of


@pytest.mark.parametrize("name", KINDS)
def test_load_returns_public_class(name):
    module = dthreading.queue if KINDS[name].family is Family.QUEUE else dthreading
    assert KINDS[name].load() is getattr(module, name)


def test_kinds_of_joins_families():
    assert kinds_of(Family.CONDITION, Family.SEMAPHORE) == {"Condition", "Semaphore", "BoundedSemaphore"}
    assert kinds_of() == frozenset()
