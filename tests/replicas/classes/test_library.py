# SPDX-License-Identifier: Apache-2.0
"""The replacements for clocks, iterators and `hash` that replicated classes see."""

import datetime as dt
import itertools
import pickle
import time
from typing import Any

import pytest

from replicas.classes.library import Clock, Count, Cycle, constant_copy, stable_hash, stand_ins

NOW_S = 1_700_000_000.0
HASH_OF_ORDERS = 0x51F60E6E1122F6


def test_clock_never_goes_back() -> None:
    clock = Clock(iter([10.0, 4.0, 11.0]).__next__)
    assert [clock.time() for _ in range(3)] == [10, 10, 11]


def test_clock_runs_on_from_leaders_later_time() -> None:
    own = [10.0]
    clock = Clock(lambda: own[0])
    clock.advance_to(50_000)
    clock.advance_to(20_000)
    own[0] += 1
    assert clock.time() == 51


@pytest.mark.parametrize("is_told_again", [False, True], ids=["during a batch", "between batches"])
def test_clock_does_not_add_the_correction_of_its_source_to_the_leaders_time(is_told_again: bool) -> None:
    wall, steady = [0.0], [7.0]
    clock = Clock(lambda: wall[0], steady=lambda: steady[0])
    clock.advance_to(1_000_000)
    steady[0] += 1
    assert clock.time() == 1001
    wall[0] = 1001.0
    if is_told_again:
        clock.advance_to(1_001_000)
    assert clock.time() == 1001


def test_clock_follows_a_source_that_is_set_forward() -> None:
    clock = Clock(lambda: 2000.0, steady=lambda: 7.0)
    clock.advance_to(1_000_000)
    assert clock.time() == 2000


def test_split_clock_is_steady_beside_the_time_of_day() -> None:
    wall, steady = [9000.0], [7.0]
    clock = Clock(lambda: wall[0], steady=lambda: steady[0])
    module = stand_ins(clock, dates=False)["time"]
    assert module.monotonic() == 9000
    clock.split(1000 * 10**6)
    wall[0], steady[0] = 50.0, 8.0
    assert (module.time(), module.monotonic(), module.perf_counter_ns()) == (50, 1008, 1008 * 10**9)


def test_clock_ignores_lead_within_slack() -> None:
    clock = Clock(lambda: 10.0, slack_s=0.5)
    clock.advance_to(10_400)
    assert clock.time() == 10


def test_time_ms_returns_told_time_without_rounding_error() -> None:
    clock = Clock(lambda: 0.0)
    for now_ms in range(1_700_000_000_000, 1_700_000_001_000):
        clock.advance_to(now_ms)
        assert clock.monotonic_ms() == now_ms


@pytest.mark.parametrize(
    ("ours", "theirs", "arguments"),
    [
        (Count, itertools.count, ()),
        (Count, itertools.count, (1.5, -2)),
        (Cycle, itertools.cycle, ("abc",)),
        (Cycle, itertools.cycle, ("",)),
    ],
)
def test_iterator_matches_itertools_across_pickling(ours: Any, theirs: Any, arguments: tuple[Any, ...]) -> None:
    iterator = ours(*arguments)
    items = [*itertools.islice(iterator, 2), *itertools.islice(pickle.loads(pickle.dumps(iterator)), 5)]
    assert items == list(itertools.islice(theirs(*arguments), 7))


def test_time_module_has_one_clock_and_other_names_of_original() -> None:
    module = stand_ins(Clock(lambda: NOW_S), dates=False)["time"]
    assert module.time() == module.monotonic() == module.perf_counter() == NOW_S
    assert module.monotonic_ns() == int(NOW_S) * 10**9
    assert module.strftime is time.strftime


def test_datetime_is_replaced_only_on_request_and_makes_real_instances() -> None:
    assert "datetime" not in stand_ins(Clock(lambda: NOW_S), dates=False)
    module = stand_ins(Clock(lambda: NOW_S), dates=True)["datetime"]
    now = module.datetime.now(dt.UTC)
    assert (type(now), now.timestamp()) == (dt.datetime, NOW_S)
    assert module.date.today() == now.astimezone().date()
    assert isinstance(now, module.datetime)
    assert not isinstance(now.date(), module.datetime)


def test_stable_hash_of_text_is_same_in_every_process() -> None:
    """Stored state may hold these values, so they must not change between versions either."""
    assert stable_hash("orders") == stable_hash(b"orders") == HASH_OF_ORDERS
    assert stable_hash(("orders", 1)) == hash((HASH_OF_ORDERS, 1))


def test_stable_hash_accepts_lone_surrogates() -> None:
    """`os.listdir` returns them for a name that is not in UTF-8."""
    assert stable_hash("\udce9") != stable_hash("\udce8")


def test_stable_hash_inside_hash_method_is_builtin_hash() -> None:
    class Name:
        def __hash__(self) -> int:
            return stable_hash("orders")

    assert hash(Name()) == hash("orders")


def test_constant_copy_shares_no_container() -> None:
    original = {"sizes": [1, {2}], "pair": ([3],)}
    copy = constant_copy(original)
    assert copy == original
    copy["sizes"][1].add(0)
    copy["pair"][0].append(0)
    assert original == {"sizes": [1, {2}], "pair": ([3],)}
