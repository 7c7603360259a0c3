# SPDX-License-Identifier: Apache-2.0
"""The thread that answers probes while a server waits for its database. Windows has another default event loop."""

import signal
import socket

from replicas.daemon.metrics.endpoints import StartupProbes


def test_probes_leave_no_closed_socket_to_receive_signals():
    former = signal.set_wakeup_fd(-1)
    try:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            probes = StartupProbes()
            probes.start(listening)
            probes.stop()
    finally:
        left = signal.set_wakeup_fd(former)
    assert left == -1
