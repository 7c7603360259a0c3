# SPDX-License-Identifier: Apache-2.0
"""The imitation of `select.poll`."""

import select
import socket

from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.poller import Poller


def test_poll_fallback_reports_registered_events():
    one, other = socket.socketpair()
    with one, other:
        poll = Poller(select.select)
        poll.register(one, POLLIN | POLLOUT)
        assert poll.poll(0) == [(one.fileno(), POLLOUT)]
        other.send(b"x")
        assert poll.poll(0) == [(one.fileno(), POLLIN | POLLOUT)]
