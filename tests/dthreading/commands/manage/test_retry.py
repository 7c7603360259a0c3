# SPDX-License-Identifier: Apache-2.0
"""`dthreading retry`, against an in-process group."""

import json

import pytest

import dthreading.queue


def test_retry_moves_failed_items_back(command, jobs):
    assert json.loads(command("retry", "jobs", "--limit", 0, "--json").out)["count"] == 0
    assert command("retry", "jobs") == (0, "moved 1 failed item back to Queue 'jobs' of shop\n", "")
    assert jobs.get_many(9) == ["a", "b", "bad"]


def test_json_has_the_number_of_moved_items(command, jobs):
    assert json.loads(command("retry", "jobs", "--json").out)["count"] == 1


def test_reason_with_newline_keeps_its_accented_letters(command, jobs):
    with pytest.raises(ValueError, match="café"), jobs.task():
        raise ValueError("café\nfermé\x1b")
    assert r"ValueError: café\nfermé\x1b" in command("show", "jobs").out


def test_failed_items_of_queue_that_was_dropped_are_shown_and_retried(command, shop):
    with shop.client("worker") as worker:
        jobs = dthreading.queue.PriorityQueue(7, name="jobs", max_deliveries=1)
        jobs.put(3)
        with pytest.raises(KeyError), jobs.task():
            raise KeyError
    shop.lose(worker)
    assert ("shop", "jobs") not in shop.machine.registry.objects
    assert "has 0 queued, 0 unfinished, 1 failed\nFailed:\n  3\n" in command("show", "jobs").out
    assert command("purge", "jobs").out == "purged 0 items from Queue 'jobs' of shop\n"
    assert command("retry", "jobs").out == "moved 1 failed item back to PriorityQueue 'jobs' of shop\n"
    assert dthreading.queue.PriorityQueue(7, name="jobs", max_deliveries=1).get_nowait() == 3


@pytest.mark.parametrize(("left", "options"), [(["a"], {"max_deliveries": None}), ([], {})], ids=["edited", "dropped"])
def test_failed_items_are_shown_and_retried_after_max_deliveries_is_removed(command, shop, left, options):
    with shop.client("worker") as worker:
        jobs = dthreading.queue.Queue(name="jobs", max_deliveries=1)
        jobs.put_many(["bad", *left])
        with pytest.raises(KeyError), jobs.task():
            raise KeyError
    shop.lose(worker)
    jobs = dthreading.queue.Queue(name="jobs", **options)
    jobs.put("b")
    assert "Failed:\n  'bad'\n" in command("show", "jobs").out
    assert command("retry", "jobs").out == "moved 1 failed item back to Queue 'jobs' of shop\n"
    assert jobs.peek(9) == [*left, "b", "bad"]


def test_retry_after_shutdown_or_with_negative_limit_is_refused(command, jobs):
    assert "--limit takes a number of items" in command("retry", "jobs", "--limit", -1).err
    jobs.shutdown()
    said = "dthreading: Queue 'jobs' of shop was shut down, so its failed items stay in 'jobs.failed'\n"
    assert command("retry", "jobs") == (2, "", said)
    assert jobs.failed.qsize() == 1


def test_retry_restores_max_deliveries_of_queue_that_was_opened_by_name(command, shop):
    with shop.client("worker") as worker:
        jobs = dthreading.queue.Queue(name="jobs", max_deliveries=1)
        jobs.put("bad")
        with pytest.raises(KeyError), jobs.task():
            raise KeyError
    shop.lose(worker)
    jobs = dthreading.queue.Queue(name="jobs")
    assert jobs.empty()
    command("retry", "jobs")
    with pytest.raises(KeyError), jobs.task():
        raise KeyError
    assert (jobs.qsize(), jobs.failed.qsize()) == (0, 1)
