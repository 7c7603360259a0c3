# SPDX-License-Identifier: Apache-2.0
"""The loggers for the console and for a `logdaemon`, and this machine's address."""

import socket
import sys
import time
from typing import Final

PATIENCE_S: Final = 1.0
"""The timeout for sending a line to a log daemon."""

AGAIN_S: Final = 5.0
"""The delay before an unreachable log daemon is tried again."""


def own_address() -> str:
    """Returns the address of this machine's host name."""
    return socket.gethostbyname(socket.gethostname())


class ConsoleLogger:
    """Writes to standard error."""

    def __init__(self, name: str) -> None:
        self.name = name

    def write(self, kind: str, text: str) -> None:
        print(f"[{self.name}] {kind}: {text}", file=sys.stderr, flush=True)

    def close(self) -> None:
        """Does nothing, since nothing is open."""


class NetworkLogger(ConsoleLogger):
    """Writes to the log daemon at `HOST:PORT`, or to standard error while that is unreachable."""

    def __init__(self, name: str, lognode: str) -> None:
        super().__init__(name)
        host, _, port = lognode.rpartition(":")
        if not host or not port.isdecimal() or int(port) > 65535:
            raise ValueError(f"the address of a logger is HOST:PORT, not {lognode!r}")
        self._address = host.strip("[]"), int(port)
        self._socket: socket.socket | None = None
        self._again_at = 0.0

    def write(self, kind: str, text: str) -> None:
        if not self.send(f"{kind}: {text}"):
            super().write(kind, text)

    def send(self, line: str) -> bool:
        """Sends a line, and returns whether that succeeded."""
        if time.monotonic() < self._again_at:
            return False
        try:
            self._socket = self._socket or socket.create_connection(self._address, PATIENCE_S)
            self._socket.sendall(f"[{self.name}] {line}\n".encode(errors="backslashreplace"))
        except OSError:
            self.close()
            self._again_at = time.monotonic() + AGAIN_S
            return False
        return True

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
