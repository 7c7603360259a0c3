# SPDX-License-Identifier: Apache-2.0
"""CPython's test.lock_tests, of the running interpreter, against our primitives."""

from unittest import mock

import pytest

import dthreading
from compat.stdlib.ledger import ledger

lock_tests = pytest.importorskip("test.lock_tests", reason="this Python ships no test package")

# The suite's own uses of `threading`, such as a Lock for a Condition, are swapped too.
lock_tests.threading = dthreading


@ledger("lock_tests.LockTests")
class LockTests(lock_tests.LockTests):
    locktype = staticmethod(dthreading.Lock)


@ledger("lock_tests.RLockTests")
class RLockTests(lock_tests.RLockTests):
    locktype = staticmethod(dthreading.RLock)


@ledger("lock_tests.EventTests")
class EventTests(lock_tests.EventTests):
    eventtype = staticmethod(dthreading.Event)


@ledger("lock_tests.RLockTests on a Condition")
class ConditionAsRLockTests(lock_tests.RLockTests):
    # A Condition uses an RLock by default and exports its API.
    locktype = staticmethod(dthreading.Condition)


@ledger("lock_tests.ConditionTests")
class ConditionTests(lock_tests.ConditionTests):
    condtype = staticmethod(dthreading.Condition)

    def test_nan_timeout(self):
        """It ends by counting the private `_waiters`."""
        waiters = property(lambda condition: range(condition._dthreading_impl.count_waiters()))
        with mock.patch.object(dthreading.Condition, "_waiters", waiters, create=True):
            super().test_nan_timeout()


@ledger("lock_tests.ConditionTests over a Lock")
class ConditionOverLockTests(ConditionTests):
    @staticmethod
    def condtype(lock: dthreading.Lock | None = None) -> dthreading.Condition:
        return dthreading.Condition(dthreading.Lock() if lock is None else lock)

    test_acquire = None  # it tests that the default lock is an RLock


@ledger("lock_tests.SemaphoreTests")
class SemaphoreTests(lock_tests.SemaphoreTests):
    semtype = staticmethod(dthreading.Semaphore)


@ledger("lock_tests.BoundedSemaphoreTests")
class BoundedSemaphoreTests(lock_tests.BoundedSemaphoreTests):
    semtype = staticmethod(dthreading.BoundedSemaphore)


@ledger("lock_tests.BarrierTests")
class BarrierTests(lock_tests.BarrierTests):
    barriertype = staticmethod(dthreading.Barrier)


# --- and once more, as the group has them


class SharedLockTests(LockTests):
    shared = True


class SharedRLockTests(RLockTests):
    shared = True


class SharedEventTests(EventTests):
    shared = True


class SharedConditionAsRLockTests(ConditionAsRLockTests):
    shared = True


class SharedConditionTests(ConditionTests):
    shared = True


class SharedConditionOverLockTests(ConditionOverLockTests):
    shared = True


class SharedSemaphoreTests(SemaphoreTests):
    shared = True


class SharedBoundedSemaphoreTests(BoundedSemaphoreTests):
    shared = True


class SharedBarrierTests(BarrierTests):
    shared = True
