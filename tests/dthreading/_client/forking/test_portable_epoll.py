# SPDX-License-Identifier: Apache-2.0
"""What `PortableEpoll` does as epoll does, and `poll` does not."""

import contextlib
import os
import socket
import sys

import pytest

from dthreading._client.forking.parent_socket import PortableEpoll
from dthreading._system.platforms import POLLIN

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs to poll a pipe")


@pytest.fixture
def poller():
    with contextlib.closing(PortableEpoll()) as poller:
        yield poller


@pytest.fixture
def readable():
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.send(b"x")
        yield reader.fileno()


def test_wait_sees_descriptor_that_another_thread_registers(poller, readable, background):
    wait = background(poller.poll, None)
    poller.register(readable, POLLIN)
    assert wait.result() == [(readable, POLLIN)]


def test_number_that_the_program_has_reused_is_not_reported(poller, readable):
    with socket.socket(socket.AF_UNIX) as watched:
        poller.register(watched.fileno(), POLLIN)
        os.dup2(readable, watched.fileno())
        assert poller.poll(0) == []
