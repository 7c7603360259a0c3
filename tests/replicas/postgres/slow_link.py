# SPDX-License-Identifier: Apache-2.0
"""A synchronous standby behind a link of limited bandwidth."""

import contextlib
import math
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from tests.replicas.postgres.gateways import SOCKET, accepting
from tests.replicas.postgres.postgres import Postgres


@dataclass
class Link:
    """The bandwidth in each direction, which a test may change at any time."""

    bytes_per_s: float = math.inf

    def carry(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                time.sleep(len(data) / self.bytes_per_s)
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def standby_behind_link(postgres: Postgres) -> Iterator[Link]:
    """Adds a synchronous standby, and yields its link, which is fast at first."""
    link, primary = Link(), postgres.primary.data
    folder = primary.with_name("link")

    def relay(near: socket.socket) -> None:
        with contextlib.suppress(OSError), near, socket.socket(socket.AF_UNIX) as far:
            far.connect(f"{primary}/{SOCKET}")
            replies = threading.Thread(target=link.carry, args=(near, far), daemon=True)
            replies.start()
            link.carry(far, near)
            replies.join()

    with accepting(folder, relay):
        postgres.add_standby(synchronous=True, through=folder)
        yield link
