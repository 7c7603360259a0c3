# SPDX-License-Identifier: Apache-2.0
"""The order in which the model of a PriorityQueue expects items, and which items it expects to be refused."""

import math
from dataclasses import dataclass, field

import pytest


@dataclass(order=True, frozen=True)
class Job:
    urgency: int
    text: str = field(compare=False)


@pytest.mark.parametrize(
    ("less", "more"),
    [
        (9, 10),
        (-1, False),
        (b"a", b"b"),
        ((1, "x"), (1, "y")),
        ([1, 2], (1, 3)),  # a list is compared as a tuple is
        ((1, {"z": 0}), (2, {"a": 0})),
        ((1, [2, {"z": 0}]), (1, [3, {"a": 0}])),
        (Job(1, "z"), Job(2, "a")),
        ([], [0]),
    ],
)
def test_priority_queue_orders_as_python_does(history_of, less, more):
    for first in (less, more):
        history = history_of("PriorityQueue")
        history.fill(more, less)
        history.call("A", "get", gives=first)
        assert history.is_valid() is (first is less)


@pytest.mark.parametrize(
    ("item", "error"),
    [
        ("text", "TypeError"),  # beside a number
        ((1, 2), "TypeError"),
        ({"a": 1}, "TypeError"),  # it has nothing to be ordered by
        (None, "TypeError"),
        (({"a": 1}, 1), "TypeError"),
        (math.nan, "ValueError"),
        ((1, math.nan), "ValueError"),
        (2.5, ""),
    ],
)
def test_priority_queue_put_of_incomparable_item_must_raise(history_of, item, error):
    for said in ("", error or "TypeError"):
        history = history_of("PriorityQueue")
        history.fill(1)
        history.call("P", "put", item, raises=said)
        history.call("A", "qsize", gives=1 if said else 2)
        history.call("A", "get", gives=1)
        assert history.is_valid() is (said == error)


def test_emptied_priority_queue_accepts_previously_incomparable_item(history_of):
    for taken in (True, False):
        history = history_of("PriorityQueue")
        history.fill(1)
        if taken:
            history.call("A", "get", gives=1)
        history.call("P", "put", "text")
        assert history.is_valid() is taken


def test_priority_queue_ties_are_fifo(history_of):
    for first, right in (("a", True), ("b", False)):
        history = history_of("PriorityQueue")
        history.fill((1, {"job": "a"}), (1, {"job": "b"}), (0, None))
        history.call("A", "get", gives=(0, None))
        history.call("A", "get", gives=(1, {"job": first}))
        assert history.is_valid() is right
