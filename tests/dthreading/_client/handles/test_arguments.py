# SPDX-License-Identifier: Apache-2.0
"""Conversion of timeouts, counts and sizes, and the error for a name without its keyword."""

import math
import sys
from decimal import Decimal
from fractions import Fraction
from threading import TIMEOUT_MAX

import pytest

import dthreading
import dthreading.queue
from dthreading import asyncio
from dthreading._client.handles import arguments


@pytest.mark.parametrize(("timeout", "expected"), [(None, None), (-1, 0.0), (2, 2.0)])
def test_timeout_in_seconds_is_none_or_nonnegative(timeout, expected):
    assert arguments.timeout_in_seconds(timeout) == expected


@pytest.mark.skipif(sys.platform == "win32", reason="TIMEOUT_MAX is 49 days there, which a program may really wait")
def test_timeout_max_means_no_timeout():
    assert arguments.timeout_in_seconds(TIMEOUT_MAX) is None


def test_timeout_above_timeout_max_raises_overflow_error():
    with pytest.raises(OverflowError):
        arguments.timeout_in_seconds(math.inf)


def test_timeout_of_nan_raises_value_error():
    with pytest.raises(ValueError, match="NaN"):
        arguments.timeout_in_seconds(math.nan)


@pytest.mark.parametrize(
    ("number", "expected"), [(True, 1), (2.0, 2), (Fraction(6, 2), 3), (math.inf, arguments.UNLIMITED)]
)
def test_as_count_returns_plain_int(number, expected):
    count = arguments.as_count(number)
    assert (count, type(count)) == (expected, int)


@pytest.mark.parametrize("number", [2.5, math.nan, -math.inf, "2", None])
def test_as_count_rejects_anything_but_whole_numbers(number):
    with pytest.raises(TypeError):
        arguments.as_count(number)


def test_as_permits_rejects_negative_value():
    assert arguments.as_permits(0.0) == 0
    with pytest.raises(ValueError, match=">= 0"):
        arguments.as_permits(-1)


@pytest.mark.parametrize(("size", "expected"), [(-1, -1), (2.5, 3), (Decimal("0.1"), 1), (math.inf, 0), (math.nan, 0)])
def test_as_maxsize_rounds_up_and_makes_infinity_unlimited(size, expected):
    assert arguments.as_maxsize(size) == expected


@pytest.mark.parametrize("size", ["2", None])
def test_as_maxsize_rejects_non_number(size):
    with pytest.raises(TypeError):
        arguments.as_maxsize(size)


@pytest.mark.parametrize(
    ("kind", "instead"),
    [
        (dthreading.Lock, "to name it, write Lock(name='orders')"),
        (dthreading.RLock, "to name it, write RLock(name='orders')"),
        (dthreading.Condition, "the first argument is its lock; to name it, write Condition(name='orders')"),
        (dthreading.Semaphore, "the first argument is its value; to name it, write Semaphore(name='orders')"),
        (dthreading.BoundedSemaphore, "to name it, write BoundedSemaphore(name='orders')"),
        (dthreading.Event, "to name it, write Event(name='orders')"),
        (dthreading.Barrier, "the first argument is its parties; to name it, write Barrier(parties, name='orders')"),
        (dthreading.queue.Queue, "the first argument is its maxsize; to name it, write Queue(name='orders')"),
        (dthreading.queue.LifoQueue, "to name it, write LifoQueue(name='orders')"),
        (dthreading.queue.PriorityQueue, "to name it, write PriorityQueue(name='orders')"),
        (dthreading.queue.SimpleQueue, "to name it, write SimpleQueue(name='orders')"),
    ],
)
def test_positional_name_error_suggests_keyword(kind, instead):
    """`Lock("orders")` is a common first attempt. The call that the error suggests must give the object that name."""
    with pytest.raises(TypeError) as refused:
        kind("orders")
    assert str(refused.value).startswith(f"{kind.__name__}('orders'): ")
    assert str(refused.value).endswith(instead)
    written = instead.rpartition("write ")[2]
    assert eval(written, {kind.__name__: kind, "parties": 2}).name == "orders"


def test_bad_argument_error_names_public_class():
    for module in (dthreading, dthreading.queue):
        for name in {"Lock", "RLock", "Semaphore", "Event", "Barrier", "Queue", "SimpleQueue"} & {*module.__all__}:
            with pytest.raises(TypeError) as refused:
                getattr(module, name)(lease=3)
            assert str(refused.value).partition(".")[0] in module.__all__


def test_positional_name_from_subclass_without_parameters_suggests_keyword():
    class OrdersLock(dthreading.Lock):
        def __init__(self):
            super().__init__("orders")

    with pytest.raises(TypeError, match="name='orders'"):
        OrdersLock()


@pytest.mark.parametrize("module", [dthreading, asyncio])
def test_count_in_the_place_of_blocking_takes_one_permit_and_is_logged_once(module, placement, caplog, monkeypatch):
    monkeypatch.setattr("dthreading._client.handles.arguments._logged_counts", [])
    memory = module.Semaphore(4, **placement)
    for blocking in 0, 1, 512, 256:
        acquired = memory.acquire(blocking)
        assert asyncio.run(acquired) if module is asyncio else acquired
    (message,) = caplog.messages
    assert "n=512" in message
