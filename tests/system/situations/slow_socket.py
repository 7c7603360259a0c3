# SPDX-License-Identifier: Apache-2.0
"""Imitates a slow link inside a process that keeps uploading.

The socket accepts everything at once, as the kernel does. What follows an upload leaves late, and is lost if the
process exits before that.
"""

import socket
import threading
import time
from collections import deque
from typing import Any

import dthreading
from dthreading._client.transport import runtime

UPLOAD_BYTES = 4000
UPLOAD_S = 0.01
"""How long each upload takes."""
UPLOADERS = 3


class SlowSocket:
    """Wraps a connection's socket."""

    def __init__(self, wrapped: socket.socket) -> None:
        self._wrapped = wrapped
        self._buffered: deque[bytes] = deque()
        self._count = threading.Semaphore(0)
        self.has_upload = threading.Event()
        threading.Thread(target=self._transmit, daemon=True).start()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped, name)

    def send(self, data: bytes, flags: int) -> int:
        if len(data) < UPLOAD_BYTES and not self._buffered:
            return self._wrapped.send(data, flags)
        self._buffered.append(data)
        self._count.release()
        self.has_upload.set()
        return len(data)

    def _transmit(self) -> None:
        while self._count.acquire():
            data = self._buffered[0]
            time.sleep(UPLOAD_S * (len(data) // UPLOAD_BYTES))
            self._wrapped.sendall(data)
            self._buffered.popleft()


def begin_uploads() -> None:
    """Slow the process's connection down, and start daemon threads that upload until the process exits."""
    pictures = dthreading.Dict(name="uploaded pictures")
    pictures.clear()

    def upload() -> None:
        while True:
            pictures["latest"] = bytes(UPLOAD_BYTES)

    link = runtime.client().service.dialer.link
    link.socket = slow = SlowSocket(link.socket)
    for _ in range(UPLOADERS):
        threading.Thread(target=upload, daemon=True).start()
    slow.has_upload.wait()
