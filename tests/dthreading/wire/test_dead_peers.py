# SPDX-License-Identifier: Apache-2.0
"""Dead peer detection tells a vanished machine from one that is distant, busy or idle."""

import errno
import socket
import sys
from typing import Any

import pytest

from dthreading.wire import sockets

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems do not tell")


class Known:
    """A fake socket with the state that the kernel would report."""

    def __init__(self, **fields: int) -> None:
        names = ("retransmits", "probes", "received_ms", "acknowledged_ms", "round_trip_us")
        assert not fields.keys() - set(names)
        self.info = sockets._INFO.pack(*(fields.get(name, 0) for name in names))

    def getsockopt(self, *_: Any) -> bytes:
        return self.info


@pytest.mark.parametrize(
    ("what", "silent"),
    [
        ({"acknowledged_ms": 100_000}, False),  # nothing was said, and nothing asked yet
        ({"acknowledged_ms": 100_000, "retransmits": 1}, False),  # one packet was lost after a long pause
        ({"acknowledged_ms": 1100, "retransmits": 2, "round_trip_us": 100_000}, True),
        ({"acknowledged_ms": 2100, "probes": 2}, True),
        ({"acknowledged_ms": 1490, "probes": 2}, False),  # it has skipped a window probe, and the next is on its way
        ({"acknowledged_ms": 900, "retransmits": 3}, False),
        ({"acknowledged_ms": 3000, "retransmits": 3, "round_trip_us": 600_000}, False),  # by way of a satellite
        ({"acknowledged_ms": 200, "probes": 9}, False),  # its process has not read for long, and its kernel says so
    ],
)
def test_is_silent_only_for_dead_peers(what: dict[str, int], silent: bool) -> None:
    """A peer that is only distant, stopped or idle does not count as dead."""
    assert sockets.is_silent(Known(**what)) is silent  # type: ignore[arg-type]


def test_short_tcp_info_tells_nothing() -> None:
    """QEMU's user mode returns only the first four bytes."""
    emulated: Any = Known(retransmits=3, received_ms=5000, acknowledged_ms=5000)
    emulated.info = emulated.info[:4]
    assert (sockets.is_silent(emulated), sockets.quiet_ms(emulated)) == (False, 0)


def test_unsupported_tcp_info_tells_nothing() -> None:
    class Emulated:
        def getsockopt(self, *_: Any) -> bytes:
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    emulated: Any = Emulated()
    assert (sockets.is_silent(emulated), sockets.quiet_ms(emulated)) == (False, 0)


def test_tcp_info_fields_are_read_correctly() -> None:
    """A wrong offset in the structure would give an implausible number."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as tcp:
        retransmits, probes, received_ms, acknowledged_ms, round_trip_us = sockets._INFO.unpack(
            tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, sockets._INFO.size)
        )
        assert (retransmits, probes) == (0, 0)
        assert max(received_ms, acknowledged_ms) < 60_000
        assert 0 < round_trip_us < 10_000_000
        assert not sockets.is_silent(tcp)


def test_local_sockets_are_not_watched() -> None:
    one, other = socket.socketpair()
    with one, other, socket.create_server(("127.0.0.1", 0)) as server:
        assert not sockets.watch(one)
        with socket.create_connection(server.getsockname()) as tcp:
            assert not sockets.watch(tcp)
