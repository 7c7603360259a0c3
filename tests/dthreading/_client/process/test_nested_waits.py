# SPDX-License-Identifier: Apache-2.0
"""An acquire gives way to one that a signal handler or finalizer begins in the same thread."""

from unittest import mock

from dthreading._client.process.nested_waits import begin_wait, end_wait


def test_finished_wait_does_not_give_way_to_the_next():
    first, second = mock.Mock(), mock.Mock()
    for wait in (first, second):
        begin_wait(wait)
        assert end_wait(wait)
    first.assert_not_called()


def test_outer_wait_gives_way_once():
    outer, inner = mock.Mock(), mock.Mock()
    begin_wait(outer)
    for _ in range(2):
        begin_wait(inner)
        assert not end_wait(outer)
        assert end_wait(inner)
    outer.assert_called_once_with()
    inner.assert_not_called()


def test_wait_does_not_give_way_to_another_thread(background):
    ours, theirs = mock.Mock(), mock.Mock()

    def wait():
        begin_wait(theirs)
        return end_wait(theirs)

    begin_wait(ours)
    assert background(wait).result()
    assert end_wait(ours)
    ours.assert_not_called()
