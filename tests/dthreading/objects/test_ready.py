# SPDX-License-Identifier: Apache-2.0
"""The ready-made classes, on a group inside the test's process."""

import gc
import subprocess
import sys
from typing import Any

import numpy as np
import pytest

from dthreading.errors import LimitExceeded
from dthreading.objects import class_proxy, named, ready, replicated, reset, within
from dthreading.objects.bundling.bundler import pack, plain_class
from dthreading.objects.ready import Claim, Config, Counter, Election, JobManager, Log, Members, RateLimiter, Stack
from dthreading.testing.local.local_group import LocalGroup
from tests.dthreading.objects.ready_helpers import Picture, group, later

__all__ = ["group"]


def admitted(limiter: RateLimiter) -> int:
    """How many calls the limiter allows now."""
    for count in range(100):
        try:
            within(0, limiter.take)
        except TimeoutError:
            return count
    raise AssertionError


# --- items


STOP = object()


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize(
    "item", [Picture("a"), [1, {"b": Picture("b")}], STOP, len, np.float32(2), class_proxy.MARK + b"m"]
)
def test_containers_take_what_a_queue_takes(item: Any) -> None:
    stack, log, config, jobs, members, election = Stack(), Log(), Config(), JobManager(), Members(), Election()
    stack.push(item)
    log.append(item)
    config.set("a", item)
    jobs.put(item)
    members.join(item)
    election.lead(item)
    leader: Any = election.leader()
    found = [stack.pop(), log.read()[0][1], config.get("a")[0], jobs.take()[1], members.here()[0], leader[0]]
    assert [(one, type(one)) for one in found] == [(item, type(item))] * 6


@pytest.mark.usefixtures("group")
def test_container_refuses_what_a_queue_refuses() -> None:
    stack = Stack()
    with pytest.raises(TypeError, match="a function cannot be put"):
        stack.push(lambda: 0)
    assert len(stack) == 0


@pytest.mark.usefixtures("group")
def test_counter_takes_numpy_integer_as_int() -> None:
    amount: Any = np.int64(3)
    assert type(Counter().add(amount)) is int


# --- Log


@replicated
class Journal(Log):
    def everything(self) -> list[Any]:
        return list(self._entries)


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("cls", [Log, Journal])
def test_log_read_returns_the_entries_that_fit(cls: type[Log]) -> None:
    log, entries = cls(), [bytes([number]) * 3_000_000 for number in range(3)]
    for entry in entries:
        log.append(entry)
    first = log.read()
    assert len(first) == 2
    assert first + log.read(2) == list(enumerate(entries))
    if isinstance(log, Journal):
        with pytest.raises(LimitExceeded):
            log.everything()


# --- JobManager


def deliveries(group: LocalGroup, jobs: JobManager, count: int) -> list[Any]:
    """The next jobs. The worker of "bad" is late, and the others are done."""
    taken = []
    for _ in range(count):
        number, job = jobs.take()
        taken.append(job)
        if job == "bad":
            later(group, 2)
        assert jobs.finish(number) == (job != "bad")
    return taken


def test_job_goes_to_tail_after_three_returns(group: LocalGroup) -> None:
    jobs = named("jobs", JobManager, 1)
    for job in "bad", "a", "b":
        jobs.put(job)
    assert deliveries(group, jobs, 5) == ["bad", "bad", "bad", "a", "b"]
    jobs.put("c")
    assert deliveries(group, jobs, 3) == ["bad", "c", "bad"]
    assert jobs.failed() == []


@pytest.mark.parametrize(
    ("most", "order"), [(1, "bad a"), (2, "bad bad a"), (3, "bad bad bad a"), (5, "bad bad bad a bad bad")]
)
def test_job_fails_after_max_deliveries(group: LocalGroup, most: int, order: str) -> None:
    jobs = named("jobs", JobManager, 1, max_deliveries=most)
    jobs.put("bad")
    jobs.put("a")
    assert deliveries(group, jobs, len(order.split())) == order.split()
    within(0, jobs.join)
    assert (jobs.failed(), jobs.take_failed(), jobs.failed()) == (["bad"], ["bad"], [])


def test_deliveries_are_counted_for_each_job_when_workers_die(group: LocalGroup) -> None:
    jobs = named("jobs", JobManager, max_deliveries=2)
    for _ in range(3):
        jobs.put("same")
    for count, failed in (1, 0), (2, 1), (2, 2), (1, 3):
        with group.client() as worker:
            mine = named("jobs", JobManager, max_deliveries=2)
            for _ in range(count):
                mine.take()
        group.lose(worker)
        assert len(jobs.failed()) == failed


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("most", [0, -1, 1.5, True, "3"])
def test_invalid_max_deliveries_raises(most: Any) -> None:
    with pytest.raises(ValueError, match="max_deliveries must be a positive integer"):
        JobManager(max_deliveries=most).put(1)


# --- Claim


def test_claim_outlives_its_process_and_is_released_by_another(group: LocalGroup) -> None:
    with group.client() as web:
        token = named("export", Claim).take(60)
    group.lose(web)
    claim = named("export", Claim)
    assert token
    assert claim.take(60) is None
    assert (claim.release("other"), claim.release(token), claim.release(token)) == (False, True, False)
    assert claim.take(60) not in {None, token}


def test_claim_ends_unless_extended(group: LocalGroup) -> None:
    claim = named("export", Claim)
    token = claim.take(3)
    assert token
    later(group, 2)
    assert claim.extend(token, 1000)
    later(group, 2)
    assert claim.remaining() > 0
    assert claim.extend(token, 1)
    later(group, 2)
    assert (claim.remaining(), claim.extend(token, 5)) == (0, False)
    assert claim.take(1000)
    assert not claim.release(token)
    assert claim.take(5) is None


@pytest.mark.usefixtures("group")
def test_free_claim_does_not_take_none_for_its_token() -> None:
    claim: Any = Claim()
    assert (claim.extend(None, 5), claim.release(None), claim.remaining()) == (False, False, 0)


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize(("seconds", "error"), [(0, ValueError), (float("nan"), ValueError), ("5", TypeError)])
def test_claim_with_invalid_duration_raises(seconds: Any, error: type[Exception]) -> None:
    with pytest.raises(error, match="seconds must be"):
        Claim().take(seconds)


def test_ended_claims_and_idle_limiters_are_dropped(group: LocalGroup) -> None:
    with group.client() as web:
        named("tick", Claim).take(3)
        named("client", RateLimiter, 5, 3).take()
    group.lose(web)
    assert len(group.machine.registry.objects) == 2
    later(group, 4)
    assert not group.machine.registry.objects


# --- RateLimiter


def test_each_program_goes_by_its_own_rate(group: LocalGroup) -> None:
    with group.client() as old:
        in_use = named("api", RateLimiter, 2, 600)
        assert admitted(in_use) == 2
    new = named("api", RateLimiter, 5, 600)
    within(0, new.take)
    with old:
        assert admitted(in_use) == 0
    assert admitted(new) == 2


@pytest.mark.usefixtures("group")
def test_same_rate_in_another_spelling_is_accepted() -> None:
    first = named("api", RateLimiter, 2, 600)
    first.take()
    assert admitted(named("api", RateLimiter, seconds=600.0, calls=2)) == 1


def test_resized_limiter_accepts_either_rate(group: LocalGroup) -> None:
    limiter = named("api", RateLimiter, 2, 600)
    assert limiter.resize(4) == (4, 600)
    assert admitted(named("api", RateLimiter, 4, seconds=600)) == 4
    assert limiter.resize(5, 2) == (5, 2)
    del limiter
    gc.collect()
    later(group, 3)
    assert admitted(named("api", RateLimiter, 2, 600)) == 5


@pytest.mark.usefixtures("group")
def test_reset_limiter_has_its_first_rate() -> None:
    limiter = named("api", RateLimiter, 2, 600)
    limiter.resize(4)
    reset(limiter)
    assert admitted(limiter) == 2


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("arguments", [(-1,), (1.5,), (3, 0), (1, float("inf"))])
def test_invalid_resize_changes_nothing(arguments: tuple[Any, ...]) -> None:
    limiter = named("api", RateLimiter, 2, 600)
    with pytest.raises(ValueError, match="must be"):
        limiter.resize(*arguments)
    assert admitted(limiter) == 2


@pytest.mark.parametrize(("calls", "burst", "period"), [(12 / 60, 1, 5000), (2.5, 3, 1200)])
def test_fractional_rate_stretches_the_period(group: LocalGroup, calls: float, burst: int, period: int) -> None:
    limiter = named("api", RateLimiter, calls, 1000)
    assert admitted(limiter) == burst
    later(group, period - 100)
    assert admitted(limiter) == 0
    later(group, 101)
    assert admitted(limiter) == burst


# --- packing


@pytest.mark.parametrize("name", ready.__all__)
def test_class_can_be_packed(name: str) -> None:
    """`@replicated` checks users' classes in this way, and leaves these to this test."""
    cls = plain_class(getattr(ready, name))
    assert pack(cls).program.name == pack(cls, is_exact=False).program.name == f"{ready.__name__}.{name}"


def test_import_packs_no_class_and_first_use_opens_no_file() -> None:
    program = """
import sys
from unittest import mock
import dthreading.objects
with mock.patch("dthreading.objects.pack", side_effect=AssertionError):
    from dthreading.objects.ready import Claim
opened = []
sys.addaudithook(lambda event, arguments: opened.append(arguments[0]) if event == "open" else None)
assert Claim._shared_info.digest
assert not opened, opened
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=300)
