# SPDX-License-Identifier: Apache-2.0
"""A server that is not a replica, listening where the client expects one."""

import contextlib
import socket
import threading

__all__ = ["SORTS", "ForeignServer"]

SORTS = {
    "a web server": lambda heard: b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n",
    "an encrypted server": lambda heard: b"\x15\x03\x01\x00\x02\x02\x0a",
    "an echo": lambda heard: heard,
    "one that hangs up": lambda heard: b"",
    "zeros": lambda heard: bytes(400),
}


class ForeignServer:
    """Answers each connection as its kind of server would, and disconnects. The kind "silent" never answers."""

    def __init__(self, sort: str) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.connections = 0
        self._held: list[socket.socket] = []
        self._answer = SORTS.get(sort)
        self._greeting = b"SSH-2.0-OpenSSH_9.2\r\n" if sort == "one that speaks first" else b""
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while True:
            connection, _ = self.listener.accept()
            self.connections += 1
            self._held.append(connection)
            with contextlib.suppress(OSError):
                connection.sendall(self._greeting)
                connection.settimeout(5)
                if self._answer is not None:
                    connection.sendall(self._answer(connection.recv(999)))
                    connection.close()
            if self.connections < 0:
                return

    def stop(self) -> None:
        self.connections = -1000
        socket.create_connection(self.listener.getsockname()).close()
        self._thread.join(20)
        for one in (*self._held, self.listener):
            one.close()
