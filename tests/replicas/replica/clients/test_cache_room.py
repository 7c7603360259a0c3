# SPDX-License-Identifier: Apache-2.0
"""A cache is told to evict while the other objects still have room."""

import pytest

from dthreading.wire.identifiers import EVICTS, next_handle
from dthreading.wire.refusal_texts import FILLED_BY_OTHERS, STORAGE_LIMITS
from replicas.objects.queues.queue import Queue
from replicas.replica.clients.quotas import BATCH
from tests.replicas.replica.clients.test_quotas import ANN, Two

QUOTAS = ["queued_bytes_per_session_max", "queued_bytes_per_namespace_max", "total_bytes_max"]
LIMIT, PAGE = 200_000, bytes(10_000)
QUEUE = 1


def with_cache(quota: str, flags: int) -> tuple[Two, int]:
    overhead = Queue.footprint if quota == "total_bytes_max" else 0
    two, cache = Two(**{quota: LIMIT + overhead}), next_handle(QUEUE, flags)
    two.attach(ANN, QUEUE, "jobs", "Queue", 0, False)
    two.attach(ANN, cache, "cache", "Dict")
    return two, cache


def fill(two: Two, cache: int) -> tuple[int, str]:
    """Returns how many pages were stored, and why the next was refused."""
    for number in range(2 * LIMIT // len(PAGE)):
        answer = two.call(ANN, 1, cache, "store", b"%d" % number, PAGE, None)
        if isinstance(answer, str):
            return number, answer
    raise AssertionError("no write was refused")


@pytest.mark.parametrize("quota", QUOTAS)
@pytest.mark.parametrize(("jobs", "pages"), [(0, 10), (10, 5)])
def test_cache_gets_half_of_what_others_leave(quota: str, jobs: int, pages: int) -> None:
    two, cache = with_cache(quota, EVICTS)
    for _ in range(jobs):
        two.call(ANN, 1, QUEUE, "put", True, PAGE)
    for _ in range(BATCH):  # so many calls may pass unchecked after one of the queue
        two.call(ANN, 1, cache, "touch", b"missing", None)
    stored, why = fill(two, cache)
    assert (stored, quota in why, quota in STORAGE_LIMITS, FILLED_BY_OTHERS.matches(why)) == (pages, True, True, False)
    assert not two.core.quotas.refused
    assert two.call(ANN, 1, QUEUE, "put", True, PAGE) is None
    two.call(ANN, 1, cache, "cut", 0, 3)
    is_stored, _ = two.call(ANN, 1, cache, "store", b"again", PAGE, None)
    assert is_stored


@pytest.mark.parametrize("quota", QUOTAS)
def test_other_dict_gets_the_whole_quota(quota: str) -> None:
    stored, why = fill(*with_cache(quota, 0))
    assert (stored, FILLED_BY_OTHERS.matches(why)) == (21 if quota == "total_bytes_max" else 20, False)


@pytest.mark.parametrize("quota", QUOTAS)
def test_cache_is_told_if_evicting_would_make_no_room(quota: str) -> None:
    two, cache = with_cache(quota, EVICTS)
    two.call(ANN, 1, cache, "store", b"key", b"small", None)
    assert two.call(ANN, 1, QUEUE, "put", True, bytes(LIMIT)) is None
    assert FILLED_BY_OTHERS.matches(fill(two, cache)[1])
