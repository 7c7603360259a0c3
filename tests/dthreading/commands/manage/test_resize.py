# SPDX-License-Identifier: Apache-2.0
"""`dthreading resize`: the object is found in a prepared listing, and resized in an in-process group."""

import json

import pytest

import dthreading
import dthreading.queue
from dthreading.objects import named, within
from dthreading.objects.ready import RateLimiter
from dthreading.wire.classes.program import RATE_LIMITER
from tests.dthreading.commands.harness import entry

pytestmark = pytest.mark.usefixtures("fake_group", "group")


def test_semaphore_gets_more_permits(command, fake_group):
    permits = dthreading.Semaphore(1, name="permits")
    permits.acquire()
    fake_group.objects = [entry("permits", "Semaphore")]
    assert command("resize", "permits", 2) == (0, "resized Semaphore 'permits' of shop to 2\n", "")
    assert [permits.acquire(blocking=False) for _ in range(2)] == [True, False]


def test_queue_loses_its_limit_with_zero(command, fake_group):
    jobs = dthreading.queue.Queue(1, name="jobs")
    jobs.put("first")
    fake_group.objects = [entry("jobs", "Queue")]
    assert json.loads(command("resize", "jobs", 0, "--json").out) == {"resized": entry("jobs", "Queue"), "limit": 0}
    assert not jobs.full()


def test_rate_limiter_admits_more_calls(command, fake_group):
    limiter = named("api", RateLimiter, 1, 3600)
    limiter.take()
    fake_group.objects = [entry("api", "Object", **{"class": RATE_LIMITER})]
    assert command("resize", "api", 2).code == 0
    within(0, limiter.take)
    with pytest.raises(TimeoutError):
        within(0, limiter.take)


@pytest.mark.parametrize(
    ("kind", "limit", "message"),
    [
        ("Semaphore", -1, "a limit is between 0 and"),
        ("Semaphore", 2**63, "a limit is between 0 and"),
        ("Lock", 2, "has no limit"),
        ("SimpleQueue", 2, "has no limit"),
        ("Semaphore", 2, "no longer exists"),
    ],
)
def test_invalid_limit_or_object_is_refused(command, fake_group, kind, limit, message):
    fake_group.objects = [entry("it", kind)]
    result = command("resize", "it", limit)
    assert result.code == 2
    assert message in result.err
