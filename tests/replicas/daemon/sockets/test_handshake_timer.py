# SPDX-License-Identifier: Apache-2.0
"""The daemon drops connections that do not authenticate in time."""

import socket

from replicas.daemon.sockets.clients import HANDSHAKE_S, SWEEP_DELAY_S
from replicas.daemon.sockets.streams import Stream
from tests.replicas.daemon.harness import Running
from tests.replicas.daemon.stream_pairs import Recorder


def connect_silently(running: Running) -> Recorder:
    """Connects to the daemon, and sends nothing."""
    visitor = Recorder()
    for end, protocol in zip(socket.socketpair(), (running.daemon.clients.accept(), visitor), strict=True):
        end.setblocking(False)
        Stream(running.loop, end, protocol)
    running.loop.run_ready()
    return visitor


def test_each_silent_connection_is_dropped_at_its_own_deadline(running: Running) -> None:
    for _ in range(2):  # the timer stops when no handshake is pending, and has to start again
        first = connect_silently(running)
        running.loop.advance(HANDSHAKE_S / 2)
        second = connect_silently(running)
        for ended in (False, False), (True, False), (True, True):
            assert (first.ended.is_set(), second.ended.is_set()) == ended
            running.loop.advance(HANDSHAKE_S / 2 + 2 * SWEEP_DELAY_S)


def test_authenticated_connection_has_no_deadline(running: Running) -> None:
    operator = running.operator()
    running.loop.advance(2 * HANDSHAKE_S)
    assert operator.query("status")
