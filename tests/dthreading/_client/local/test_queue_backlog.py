# SPDX-License-Identifier: Apache-2.0
"""How often the entries of a private queue have come back, and where they go."""

import pytest

from dthreading import queue
from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL
from tests.dthreading._client.primitives.queue_jobs import drain, fail


def test_entry_that_keeps_coming_back_goes_to_tail_and_its_equal_does_not():
    jobs, bad, equal = queue.Queue(private=True), [], []
    jobs.put_many([bad, equal, None])
    for _ in range(RETURNS_TO_TAIL - 1):
        fail(jobs.task())
    fail(jobs.tasks(2))
    assert list(map(id, drain(jobs))) == [id(equal), id(None), id(bad)]


@pytest.mark.parametrize("remove", [queue.Queue.clear, lambda jobs: jobs.get(), drain])
def test_entry_that_has_left_is_not_kept(remove):
    jobs = queue.Queue(private=True)
    jobs.put(object())
    fail(jobs.task())
    remove(jobs)
    assert not jobs._local.returns
