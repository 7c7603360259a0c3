# SPDX-License-Identifier: Apache-2.0
"""Addresses at which nothing listens. A port that was free a moment ago is not safe: other tests may take it."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

__all__ = ["reserved"]


@contextlib.contextmanager
def reserved() -> Iterator[str]:
    """One that nobody else is given. Its port is bound and not listening, so that whoever connects is refused, and a
    server that may share it can have it.
    """
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("127.0.0.1", 0))
        yield "{}:{}".format(*sock.getsockname())
