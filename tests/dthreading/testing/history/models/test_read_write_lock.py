# SPDX-License-Identifier: Apache-2.0
"""The model of ReadWriteLock rejects invalid histories and accepts the closest valid ones, as in test_locks.py."""

import pytest


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
def test_read_write_lock_writer_is_exclusive(history_of, first, second):
    history = history_of("ReadWriteLock")
    history.call("A", "acquire", True, -1, first, gives=7)
    history.call("B", "acquire", True, -1, second, gives=8)
    assert history.is_valid() is not (first or second)


@pytest.mark.parametrize("second", [6, 7, 8])
def test_read_write_lock_reader_fences_increase(history_of, second):
    history = history_of("ReadWriteLock")
    history.call("A", "acquire", True, -1, False, gives=7)
    history.call("B", "acquire", True, -1, False, gives=second)
    assert history.is_valid() is (second == 8)


@pytest.mark.parametrize("writes", [True, False])
def test_read_write_lock_writer_may_read_but_reader_may_not_write(history_of, writes):
    history = history_of("ReadWriteLock")
    history.call("A", "acquire", True, -1, writes, gives=7)
    history.call("A", "acquire", True, -1, not writes, gives=8)
    assert history.is_valid() is writes


@pytest.mark.parametrize("how", ["stays", "releases", "is lost"])
def test_read_write_lock_reader_is_refused_only_while_held(history_of, how):
    history = history_of("ReadWriteLock")
    history.call("A", "acquire", True, -1, True, gives=7)
    if how == "releases":
        history.call("A", "release", True)
    elif how == "is lost":
        history.session_lost("A")
        history.call("C", "locked", True, gives=False)
    history.call("B", "acquire", False, -1, False, gives=False)
    assert history.is_valid() is (how == "stays")


@pytest.mark.parametrize("gave_up", [True, False])
def test_read_write_lock_abandoned_acquire_is_released(history_of, gave_up):
    history = history_of("ReadWriteLock")
    (history.gave_up if gave_up else history.unknown)(history.begin("A", "acquire", True, 0.1, False))
    history.call("B", "locked", False, gives=True)
    history.call("B", "acquire", True, -1, True, gives=8)
    assert history.is_valid() is gave_up
