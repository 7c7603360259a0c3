# SPDX-License-Identifier: Apache-2.0
"""An acquire gives way to one that a signal handler or finalizer begins in the same thread."""

from unittest import mock

from dthreading._client.process.threads import enter, leave


def test_finished_wait_does_not_give_way_to_the_next():
    first, second = mock.Mock(), mock.Mock()
    for wait in (first, second):
        enter(wait)
        assert leave(wait)
    first.assert_not_called()


def test_outer_wait_gives_way_once():
    outer, inner = mock.Mock(), mock.Mock()
    enter(outer)
    for _ in range(2):
        enter(inner)
        assert not leave(outer)
        assert leave(inner)
    outer.assert_called_once_with()
    inner.assert_not_called()


def test_wait_does_not_give_way_to_another_thread(background):
    ours, theirs = mock.Mock(), mock.Mock()

    def wait():
        enter(theirs)
        return leave(theirs)

    enter(ours)
    assert background(wait).result()
    assert leave(ours)
    ours.assert_not_called()
