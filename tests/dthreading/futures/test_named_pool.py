# SPDX-License-Identifier: Apache-2.0
"""When a submitter sends a batch again, and how it gets reports. The test takes the place of the pool's threads."""

from contextlib import closing

import pytest

from dthreading.futures import _named_sources
from dthreading.futures._messages import BatchReport, CallBatch
from dthreading.futures._named_pool import EMPTY_CHECKS_MAX, NamedPool
from dthreading.futures._pool_queues import open_queue
from dthreading.wire.values import encode_item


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


@pytest.mark.parametrize(
    ("took_s", "size", "was_lost", "through_group"),
    [(0, 10, False, 0), (1, 10, False, 1), (0, 100_000, False, 1), (0, 10, True, 2)],
    ids=["quick", "slow", "large", "reported as lost"],
)
def test_own_worker_reports_only_a_quick_batch_without_the_group(
    group, monkeypatch, took_s, size, was_lost, through_group
):
    now = [0.0]
    monkeypatch.setattr(_named_sources, "monotonic", lambda: now[0])
    received = []
    pool = NamedPool("pool", received.append, print, bool)
    pool._address = encode_item(pool._reports)

    def run(batch, send):
        send(BatchReport(batch.number))
        now[0] += took_s
        send(BatchReport.of_all(batch, b"r", bytes(size)))

    with closing(pool.open_source()) as source:
        batch = CallBatch(0, [b"call"], None, "/")
        if not was_lost:
            pool._untaken.add(batch)
        pool._put(batch)
        source.take(run)
    assert (len(received), pool._reports.qsize()) == (2 - through_group, through_group)
