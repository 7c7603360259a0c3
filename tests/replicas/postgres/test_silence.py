# SPDX-License-Identifier: Apache-2.0
"""Measuring for how long no byte has moved on a socket."""

import socket

from replicas.postgres.connecting import Silence


def test_silence_ends_when_kernel_sends_queued_bytes() -> None:
    near, far = socket.socketpair()
    with near, far:
        silence = Silence(near.fileno(), 0)
        assert silence.seconds(1) == 1
        near.sendall(b"request")
        assert [silence.seconds(2), silence.seconds(5)] == [0, 3]
        far.recv(100)
        assert [silence.seconds(6), silence.seconds(8)] == [0, 2]
        far.sendall(b"answer")
        assert silence.seconds(9) == 0
