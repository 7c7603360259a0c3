# SPDX-License-Identifier: Apache-2.0
"""The models of Dict and List reject invalid histories and accept the closest valid ones, as in test_locks.py."""

import pytest


@pytest.mark.parametrize("overlaps", [True, False])
def test_read_returns_old_value_only_if_it_overlaps_write(history_of, overlaps):
    history = history_of("Dict", {"a": [1]})
    writing = history.begin("A", "setitem", "a", [2])
    if not overlaps:
        history.returned(writing)
    history.call("B", "getitem", "a", gives=[1])
    assert history.is_valid() is overlaps


@pytest.mark.parametrize("key", ["a", "b"])
def test_key_error_needs_missing_key(history_of, key):
    history = history_of("Dict", {"a": 1})
    history.call("A", "delitem", key, raises="KeyError")
    assert history.is_valid() is (key == "b")


@pytest.mark.parametrize("seen", [0, 1])
def test_replace_detects_lost_update(history_of, seen):
    history = history_of("Dict")
    history.call("A", "replace", "count", 0, 1, 0)
    history.call("B", "replace", "count", seen, seen + 1, 0)
    assert history.is_valid() is (seen == 1)


@pytest.mark.parametrize("value", [1, 2])
def test_wait_for_returns_present_value_or_times_out(history_of, value):
    history = history_of("Dict", {"a": 1})
    history.call("A", "wait_for", "a", raises="TimeoutError")
    history.call("A", "wait_for", "a", gives=value)
    assert history.is_valid() is (value == 1)


@pytest.mark.parametrize("popped", ["a", "b"])
def test_list_keeps_order_of_appends(history_of, popped):
    history = history_of("List")
    history.call("A", "append", "a")
    history.call("B", "append", "b")
    history.call("C", "pop", gives=popped)
    assert history.is_valid() is (popped == "b")
