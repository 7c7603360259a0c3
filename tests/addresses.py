# SPDX-License-Identifier: Apache-2.0
"""Addresses at which nothing listens. A port that was free a moment ago is not safe: other tests may take it."""

import contextlib
import socket
import sys
from collections.abc import Iterator

__all__ = ["reserved"]


@contextlib.contextmanager
def reserved() -> Iterator[str]:
    """Reserve a loopback address.

    Its port is bound but not listening, so connections are refused, no other test is given it, and a server with
    SO_REUSEADDR can still bind it. macOS would not refuse them.
    """
    if sys.platform != "linux":
        from dthreading.testing.groups.replicas import PortableLoopback

        with contextlib.closing(PortableLoopback("nobody")) as site:
            yield site.address
        return
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("127.0.0.1", 0))
        yield "{}:{}".format(*sock.getsockname())
