# SPDX-License-Identifier: Apache-2.0
"""Guessing the order in which items went through a FIFO queue."""

import pytest

from dthreading.testing.history.models.queue_state import order_of_items


def guessed(history):
    """The items of the puts, and the processes of the gets."""
    items = {call.number: call.arguments[0] for call in history.calls if call.operation == "put"}
    got = {call.number: call.value for call in history.calls if call.operation == "get"}
    puts, gets = order_of_items(history.calls, items, got)
    return "".join(items[call.number] for call in puts), "".join(call.process for call in gets)


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_overlapping_puts_are_ordered_by_their_gets(history_of, order):
    history = history_of("Queue")
    for call in [history.begin(item, "put", item) for item in "ab"]:
        history.returned(call)
    for item in order:
        history.call(item.upper(), "get", gives=item)
    assert guessed(history) == (order, order.upper())


def test_overlapping_gets_are_ordered_by_their_puts(history_of):
    history = history_of("Queue")
    history.fill("a", "b")
    for call in [history.begin(process, "get") for process in "BA"]:
        history.returned(call, call.process.lower())
    assert guessed(history) == ("ab", "AB")


def test_item_that_nobody_got_comes_after_overlapping_one(history_of):
    history = history_of("Queue")
    for call in [history.begin(item, "put", item) for item in "ab"]:
        history.returned(call)
    history.call("B", "get", gives="b")
    assert guessed(history) == ("ba", "B")


def test_failed_and_open_puts_are_left_out(history_of):
    history = history_of("Queue")
    history.call("P", "put", "a", raises="Full")
    history.begin("Q", "put", "b")
    history.fill("c")
    assert guessed(history) == ("c", "")
