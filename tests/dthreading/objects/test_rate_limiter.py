# SPDX-License-Identifier: Apache-2.0
"""The methods of `RateLimiter` that count amounts, on a group inside the test's process."""

import asyncio
import functools
import importlib
import math
import sys
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from unittest import mock

import pytest

from dthreading.errors import OutcomeUnknown
from dthreading.objects import awaited, named, replicated, within
from dthreading.objects.class_info import ClassInfo
from dthreading.objects.ready import Claim, RateLimiter
from dthreading.testing import local
from dthreading.testing.local.local_group import LocalGroup
from replicas.classes import images, tables
from replicas.classes.instance import Instance

PERIOD_S = 10_000
approx = functools.partial(pytest.approx, abs=600)  # the group's clock also runs with real time


@pytest.fixture(autouse=True)
def group() -> Iterator[LocalGroup]:
    with local.group() as group:
        yield group
        assert not group.faults


@pytest.fixture
def tokens() -> RateLimiter:
    return named("tokens", RateLimiter, 100, PERIOD_S)


def later(group: LocalGroup, seconds: float) -> None:
    group.own.silent_s = -math.inf  # keeps the session
    group.clock.advance(seconds)
    group.tell_time()


def stored(group: LocalGroup) -> Any:
    (limiter,) = group.machine.registry.objects.values()
    return limiter


async def waiting(group: LocalGroup, call: Any) -> asyncio.Task[Any]:
    """Starts a call of a limiter that has been used, and returns its task once it waits."""
    before = len(stored(group).waiting)
    task = asyncio.create_task(call)
    await asyncio.sleep(0)
    group.catch_up()
    assert len(stored(group).waiting) == before + 1
    return task


# --- amounts


def test_settle_replaces_the_amount_until_its_period_is_over(tokens, group):
    receipt = tokens.spend(90)
    assert tokens.settle(receipt, 40)
    assert tokens.settle(receipt, 40)
    assert tokens.try_spend(61) is None
    assert tokens.settle(receipt, 500)
    assert tokens.try_spend(0) is None
    later(group, PERIOD_S + 1)
    assert tokens.try_spend(100)
    assert not tokens.settle(receipt, 0)
    assert tokens.try_spend() is None


@pytest.mark.parametrize("amount", [-1, 1.5, "1", None, True, 101])
@pytest.mark.parametrize("method", ["spend", "try_spend", "retry_after"])
def test_invalid_amount_is_refused(tokens, method, amount):
    with pytest.raises(ValueError, match="amount"):
        getattr(tokens, method)(amount)


def test_limit_of_zero_pauses(tokens):
    tokens.resize(0)
    assert (tokens.try_spend(500), tokens.retry_after()) == (None, math.inf)


def test_new_period_applies_to_what_was_spent(tokens):
    tokens.spend(100)
    assert tokens.resize(100, timedelta(seconds=5000)) == (100, 5000)
    assert tokens.retry_after() == approx(5000)


def test_timedelta_equals_its_seconds(tokens):
    tokens.spend(100)
    assert named("tokens", RateLimiter, 100, seconds=timedelta(seconds=PERIOD_S)).try_spend() is None
    claim = named("claim", Claim)
    assert claim.extend(claim.take(timedelta(hours=1)), seconds=timedelta(hours=2))
    assert claim.remaining() == approx(7200)


def test_entries_are_stored_one_by_one_in_every_burst_and_then_dropped(tokens, group, monkeypatch):
    """So the cost of a call does not grow with the calls that count."""
    monkeypatch.setattr(images, "TABLE_BYTES_MIN", 0)
    monkeypatch.setattr(tables, "TABLE_ENTRIES_MIN", 5)
    for _ in range(tables.CONVERSIONS_MAX + 1):
        for _ in range(20):
            tokens.take()
        assert [*map(len, stored(group).pickled.tables.values())] == [20]
        later(group, PERIOD_S + 1)
    group.lose(group.own)
    assert not group.machine.registry.objects


# --- order


def test_large_request_is_not_overtaken(tokens, group):
    async def main():
        receipt = tokens.spend(10)
        large = await waiting(group, awaited(tokens).spend(100))
        small = await waiting(group, awaited(tokens).take())
        assert tokens.try_spend() is None
        assert [tokens.retry_after(99), tokens.retry_after(100)] == approx([2 * PERIOD_S, 3 * PERIOD_S])
        tokens.settle(receipt, 0)
        await large
        assert tokens.retry_after() == approx(PERIOD_S)
        later(group, PERIOD_S + 1)
        await small

    asyncio.run(main())


def test_cancelled_waiter_spends_nothing_and_lets_the_next_go_on(tokens, group):
    async def main():
        tokens.spend(10)
        large = await waiting(group, awaited(tokens).spend(100))
        small = await waiting(group, awaited(tokens).spend(5))
        large.cancel()
        await asyncio.wait([large])
        group.catch_up()
        assert not stored(group).waiting
        await small
        assert tokens.try_spend(85)

    asyncio.run(main())


def test_change_checks_only_the_first_waiter(tokens, group):
    async def main():
        receipt = tokens.spend(100)
        waiters = [await waiting(group, awaited(tokens).spend(amount)) for amount in range(2, 14)]
        with mock.patch.object(Instance, "_check_guard", autospec=True, side_effect=Instance._check_guard) as check:
            tokens.settle(receipt, 99)
        assert {amount for call in check.call_args_list for amount in call.args[-1].guard_arguments} == {2}
        tokens.settle(receipt, 0)
        await asyncio.gather(*waiters)

    asyncio.run(main())


@pytest.mark.parametrize("ahead", [[], [50]])
def test_waiter_above_a_lowered_limit_is_refused(tokens, group, ahead):
    async def main():
        tokens.spend(100)
        others = [await waiting(group, awaited(tokens).spend(amount)) for amount in ahead]
        large = await waiting(group, awaited(tokens).spend(100))
        tokens.resize(50)
        group.catch_up()
        assert len(stored(group).waiting) == len(others)
        with pytest.raises(ValueError, match="exceeds the limit of 50"):
            await large

    asyncio.run(main())


# --- `within` for coroutines


@pytest.mark.parametrize("seconds", [0, 0.01, timedelta(milliseconds=10)])
def test_awaited_call_that_times_out_spends_nothing(tokens, seconds):
    async def main():
        await within(0, awaited(tokens).spend, 60)
        with pytest.raises(TimeoutError, match=r"RateLimiter.spend\(\) timed out after 0"):
            await within(seconds, awaited(tokens.spend), amount=60)
        assert await within(seconds, awaited(tokens).try_spend, 40)

    asyncio.run(main())


@pytest.mark.parametrize("error", [TimeoutError, OutcomeUnknown, asyncio.CancelledError])
def test_awaited_timed_wait_ends_with_clock_session_or_task(tokens, group, error):
    async def main():
        tokens.spend(100)
        task = await waiting(group, within(5000, awaited(tokens).take))
        if error is TimeoutError:
            later(group, 5001)
        elif error is OutcomeUnknown:
            group.lose(group.own)
        else:
            task.cancel()
        with pytest.raises(error):
            await task
        assert not stored(group).waiting

    asyncio.run(main())


def test_within_does_not_bypass_a_decorator(tokens):
    with pytest.raises(TypeError, match="takes a method"):
        within(0, functools.wraps(awaited(tokens).take)(lambda: None))


# --- older groups and subclasses


class Billing:
    def settle(self):
        return "settled"


@replicated
class Metered(RateLimiter, Billing):
    def __init__(self):
        super().__init__(1, 600)
        self.retry_after = 7

    def spend(self):
        return len(self._ends)


@replicated
class Tiered(Metered):
    pass


@pytest.mark.parametrize("cls", [Metered, Tiered])
def test_subclass_keeps_the_new_names_for_itself(cls):
    limiter = named("api", cls)
    limiter.take()
    assert (limiter.spend(), limiter.settle(), limiter.retry_after) == (1, "settled", 7)
    with pytest.raises(AttributeError, match="inherits only take and resize"):
        limiter.try_spend()


USERS = """
from dthreading.objects.ready import Claim, RateLimiter
class Limiter(RateLimiter): pass
class Lease(Claim): pass
class Both:
    def __init__(self): self.parts = RateLimiter(1), Claim()
"""


def test_users_classes_keep_their_digests(tmp_path, monkeypatch):
    """The digests were computed with version 0.5.0."""
    (tmp_path / "released_shop.py").write_text(USERS)
    monkeypatch.syspath_prepend(tmp_path)
    shop = importlib.import_module("released_shop")
    try:
        digests = [ClassInfo(cls, 1).digest for cls in (shop.Limiter, shop.Lease, shop.Both)]
    finally:
        del sys.modules["released_shop"]
    assert digests == ["b22cb77958c7ff3c", "064d97f4f49a1f2f", "7853e2b5b4e3cec6"]
