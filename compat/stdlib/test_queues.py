# SPDX-License-Identifier: Apache-2.0
"""CPython's test.test_queue, of the running interpreter, against our queues."""

import gc
import unittest
from unittest import mock

import pytest

import dthreading.queue
from compat.stdlib.ledger import ledger
from dthreading._client.queues import calls

test_queue = pytest.importorskip("test.test_queue", reason="this Python ships no test package")


@ledger("test_queue.QueueTest")
class QueueTest(test_queue.QueueTest, unittest.TestCase):
    queue = dthreading.queue


@ledger("test_queue.LifoQueueTest")
class LifoQueueTest(test_queue.LifoQueueTest, unittest.TestCase):
    queue = dthreading.queue


@ledger("test_queue.PriorityQueueTest")
class PriorityQueueTest(test_queue.PriorityQueueTest, unittest.TestCase):
    queue = dthreading.queue


@ledger("test_queue.FailingQueueTest")
class FailingQueueTest(test_queue.FailingQueueTest, unittest.TestCase):
    queue = dthreading.queue


@ledger("test_queue.SimpleQueueTest")
class SimpleQueueTest(test_queue.CSimpleQueueTest):
    queue = dthreading.queue


# --- and once more, as the group has them


class SharedQueueTest(QueueTest):
    shared = True


class SharedLifoQueueTest(LifoQueueTest):
    shared = True


class SharedPriorityQueueTest(PriorityQueueTest):
    shared = True


@ledger("test_queue.SimpleQueueTest on shared queues")
class SharedSimpleQueueTest(SimpleQueueTest):
    shared = True

    def test_reentrancy(self):
        """Garbage is collected inside `put`, and nowhere else.

        The test assumes one thread. Finalizers in a background thread would race with it between `next` and `put`.
        """
        send = calls.put_blocking

        def collect_and_send(proxy, item, *arguments, **options):
            if item % 1000 == 0:
                gc.collect()
            send(proxy, item, *arguments, **options)

        gc.disable()
        self.addCleanup(gc.enable)
        with mock.patch.object(calls, "put_blocking", collect_and_send):
            super().test_reentrancy()
