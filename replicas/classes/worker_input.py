# SPDX-License-Identifier: Apache-2.0
"""Reads a leader's messages from a worker's pipe, without ever holding a large one twice.

Each message is an array that begins with its tag and the id of a *run*, which is one object's stay in the worker (see
`worker_messages`). The message `LOAD` begins a run, and has the object's whole state.

In a loaded object, each entry of a large dict takes about twice its size: it is live, and pickled. If reading the
message took more, an object could grow within the worker's memory limit until it could never be loaded again. So a
large message is decoded while it arrives.
"""

import os
from collections.abc import Callable
from typing import Any, Final

from replicas.classes.worker_messages import READ_BYTES, Tag, frames, take_beginning, unpacker

__all__ = ["InputEnded", "WorkerInput"]

BUFFERED_BYTES_MAX: Final = 1024 * 1024
"""The largest message that is collected before it is decoded. That is quicker, but takes three times its size."""


class InputEnded(Exception):
    """The replica has closed the pipe."""


class WorkerInput:
    """The messages in the pipe `descriptor`.

    Each is passed to `on_message`. `on_loading` is called with a run as soon as its large `LOAD` begins, so that a
    failure can be blamed on that run.
    """

    def __init__(
        self, descriptor: int, on_message: Callable[[tuple[Any, ...]], None], on_loading: Callable[[int], None]
    ) -> None:
        self._descriptor = descriptor
        self._on_message = on_message
        self._on_loading = on_loading
        self._buffer = bytearray()

    def read(self) -> None:
        """Waits for input, and passes on the messages that it completes. If it begins a large one, waits for that.

        Raises:
            InputEnded: the replica has closed the pipe.

        """
        self._buffer += _read_some(self._descriptor, READ_BYTES)
        for message in frames(self._buffer):
            self._on_message(message)
        if beginning := take_beginning(self._buffer, longer_than=BUFFERED_BYTES_MAX):
            self._on_message(self._read_large(*beginning))

    def _read_large(self, size: int, arrived: bytes) -> tuple[Any, ...]:
        decoder = unpacker(_ArrivingMessage(self._descriptor, size, arrived), size)
        length = decoder.read_array_header()
        tag, run = decoder.unpack(), decoder.unpack()
        if tag == Tag.LOAD:
            self._on_loading(run)
        return tag, run, *(decoder.unpack() for _ in range(length - 2))


class _ArrivingMessage:
    """A file with the `size` bytes of one message: those that have `arrived`, and then the rest from the pipe."""

    def __init__(self, descriptor: int, size: int, arrived: bytes) -> None:
        self._descriptor = descriptor
        self._arrived = arrived
        self._missing_bytes = size - len(arrived)

    def read(self, count: int) -> bytes:
        if self._arrived:
            data, self._arrived = self._arrived[:count], self._arrived[count:]
            return data
        if not self._missing_bytes:
            return b""
        data = _read_some(self._descriptor, min(count, self._missing_bytes, READ_BYTES))
        self._missing_bytes -= len(data)
        return data


def _read_some(descriptor: int, count: int) -> bytes:
    data = os.read(descriptor, count)
    if not data:
        raise InputEnded
    return data
