# SPDX-License-Identifier: Apache-2.0
"""Waking a thread from its poll, with a pipe and with the socket pair that replaces it on Windows."""

import errno
import os
import select

import pytest

from dthreading._client.transport import waker as module
from dthreading._client.transport.waker import Waker
from dthreading.errors import GroupUnreachable


@pytest.fixture(params=[True, False], ids=["pipe", "socket pair"])
def waker(request, monkeypatch):
    monkeypatch.setattr(module, "IS_POSIX", request.param)
    return Waker()


def is_woken(waker):
    """Polls without waiting, and drains the pipe."""
    poll = select.poll()
    waker.listen(poll)
    return any(waker.drain_if_own(descriptor) for descriptor, _ in poll.poll(0))


def test_wake_before_begin_does_nothing(waker):
    waker.wake()
    waker.begin()
    assert not is_woken(waker)


def test_wake_is_reported_once_per_iteration(waker):
    for _ in range(2):
        waker.begin()
        waker.wake()
        assert is_woken(waker)
        waker.wake()
        assert not is_woken(waker)


def test_woke_ignores_other_descriptors(waker):
    waker.begin()
    waker.wake()
    assert not waker.drain_if_own(-1)
    assert is_woken(waker)


def test_closed_pipe_is_replaced(waker):
    waker.begin()
    waker._pipe.close()
    waker.wake()
    waker.begin()
    waker.wake()
    assert is_woken(waker)


def test_begin_without_free_descriptor_raises_and_can_be_repeated(monkeypatch):
    def pipe():
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    waker = Waker()
    with monkeypatch.context() as patch:
        patch.setattr(module, "Pipe", pipe)
        with pytest.raises(GroupUnreachable, match="Too many open files"):
            waker.begin()
    waker.begin()
    waker.wake()
    assert is_woken(waker)
