# SPDX-License-Identifier: Apache-2.0
"""The arguments of a `RateLimiter` are checked when it is made."""

import math
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest

from dthreading.objects import named, replicated
from dthreading.objects.ready import RateLimiter

pytestmark = pytest.mark.usefixtures("group")


@replicated
class Inheriting(RateLimiter):
    pass


@replicated
class Parsing(RateLimiter):
    def __init__(self, calls, seconds):
        super().__init__(int(calls), float(seconds))


@pytest.mark.parametrize("cls", [RateLimiter, Inheriting])
@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        *(("seconds", value, TypeError) for value in ("1", None, Decimal(1))),
        *(("calls", value, TypeError) for value in ("3", None)),
        ("seconds", math.nan, ValueError),
        ("calls", math.nan, ValueError),
    ],
)
def test_unusable_argument_is_refused(cls, name, value, error):
    arguments = {"calls": 3, "seconds": 1, name: value}
    with pytest.raises(error, match=f"{name} must be"):
        named("api", cls, *arguments.values())
    with pytest.raises(error, match=f"{name} must be"):
        cls(**arguments)


@pytest.mark.parametrize("rate", [(Decimal(3), Fraction(1, 2)), (np.int64(3), np.float32(1)), (math.inf, 1)])
def test_other_kinds_of_numbers_are_accepted(rate, caplog):
    assert named("api", RateLimiter, *rate).try_spend()
    assert not caplog.records


def test_subclass_with_its_own_constructor_may_take_text():
    assert named("api", Parsing, "3", "1").resize(4) == (4, 1)


@pytest.mark.parametrize("seconds", [0, timedelta()])
def test_period_that_limits_nothing_is_logged(seconds, caplog):
    named("api", RateLimiter, 1, seconds).take()
    assert "limits nothing" in caplog.text


@pytest.mark.parametrize(("calls", "seconds"), [(-1, 1), (1, -1), (1, timedelta(seconds=-1))])
def test_negative_limit_or_period_is_refused(calls, seconds):
    with pytest.raises(ValueError, match="must be"):
        named("api", RateLimiter, calls, seconds)
