# SPDX-License-Identifier: Apache-2.0
"""`dthreading purge`, against an in-process group."""

import json

import pytest

import dthreading.queue


def test_purge_discards_waiting_and_delayed_items_and_open_block_goes_on(command, jobs):
    with jobs.task():
        assert command("purge", "jobs") == (0, "purged 2 items from Queue 'jobs' of shop\n", "")
    jobs.join()
    jobs.put("right")
    assert (jobs.get_nowait(), jobs.failed.qsize()) == ("right", 1)


def test_purge_of_failed_items_leaves_the_others(command, jobs):
    assert json.loads(command("purge", "jobs.failed", "--json").out)["count"] == 1
    assert (jobs.qsize(), jobs.failed.qsize()) == (2, 0)


@pytest.mark.parametrize("is_in_use", [True, False])
def test_purge_of_empty_failed_queue_is_no_error(command, shop, is_in_use):
    jobs = dthreading.queue.LifoQueue(name="jobs", max_deliveries=1)
    if is_in_use:
        jobs.put(1)
    result = command("purge", "jobs.failed", "--json")
    assert (result.code, json.loads(result.out)["count"], jobs.qsize()) == (0, 0, int(is_in_use))


def test_purge_in_other_namespace_needs_its_name(command, shop, monkeypatch):
    jobs = dthreading.queue.LifoQueue(5, name="jobs")
    jobs.put(1)
    monkeypatch.setattr("dthreading.commands.manage.object_changes.own_place", lambda _: "mill")
    assert "--namespace shop purges it" in command("purge", "jobs").err
    assert jobs.qsize() == 1
    assert command("purge", "jobs", "--namespace", "shop").out == "purged 1 item from LifoQueue 'jobs' of shop\n"


@pytest.mark.parametrize(("verb", "message"), [("purge", "cannot be purged"), ("retry", "has no failed items")])
def test_container_is_refused(command, shop, verb, message):
    prices = dthreading.Dict(name="prices")
    prices["a"] = 1
    result = command(verb, "prices")
    assert (result.code, len(prices)) == (2, 1)
    assert message in result.err


def test_simple_queue_is_purged(command, shop):
    jobs = dthreading.queue.SimpleQueue(name="jobs")
    for item in (1, bytes(2_000_000)):
        jobs.put(item)
    assert command("purge", "jobs").out == "purged 2 items from SimpleQueue 'jobs' of shop\n"
    assert (jobs.empty(), shop.machine.registry.objects["shop", "jobs"].stored) == (True, {})


def test_purge_of_failed_items_says_when_their_queue_is_unknown(command, jobs):
    jobs.failed.get()
    assert "check the name" not in command("purge", "jobs.failed").out
    assert "no queue 'jbos' is in use or has items: check the name" in command("purge", "jbos.failed").out
