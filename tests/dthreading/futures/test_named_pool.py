# SPDX-License-Identifier: Apache-2.0
"""When a submitter sends a batch again. The test takes the place of the pool's threads, and of its workers."""

from dthreading.futures._messages import CallBatch
from dthreading.futures._named_pool import EMPTY_CHECKS_MAX, NamedPool
from dthreading.futures._pool_queues import open_queue


def test_batch_counts_as_purged_only_when_no_batch_or_report_is_on_its_way(group):
    pool, batches = NamedPool("pool", print, print, bool), open_queue("pool")
    batch = CallBatch(0, [b"call"], None, "/")
    pool._untaken.add(batch)
    pool._put(batch)

    def queued_after_checks():
        for _ in range(EMPTY_CHECKS_MAX):
            pool._recover_batches()
        return batches.qsize()

    with batches.task():
        assert queued_after_checks() == 0
    pool._reports.put((0,))
    with pool._reports.task():
        assert queued_after_checks() == 0
    assert queued_after_checks() == 1
