# SPDX-License-Identifier: Apache-2.0
"""Connected pairs of streams that record their callbacks, and a runner for scenarios on the daemon's loop."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any

from replicas.daemon.process.loop import Loop
from replicas.daemon.sockets.streams import Stream

LARGE = bytes(range(256)) * 40_000
"""More than any socket takes at once."""


class Recorder(asyncio.BufferedProtocol):
    """A protocol that records its callbacks and the data that it receives."""

    def __init__(self) -> None:
        self.transport: Any = None
        self.heard = bytearray()
        self.happened: list[str] = []
        self.ended = asyncio.Event()
        self.on_data: Callable[[], None] = lambda: None
        self._buffer = bytearray(65536)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self.happened.append("made")

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.heard += self._buffer[:nbytes]
        self.on_data()

    def pause_writing(self) -> None:
        self.happened.append("pause")

    def resume_writing(self) -> None:
        self.happened.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.happened.append("lost")
        self.ended.set()


class Pair:
    """Two connected streams, with their protocols."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        ours, theirs = socket.socketpair()
        self.ours, self.theirs = Recorder(), Recorder()
        for end, recorder in ((ours, self.ours), (theirs, self.theirs)):
            end.setblocking(False)
            Stream(loop, end, recorder)

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(20):
            while not condition():  # noqa: ASYNC110 - any condition takes a few iterations of the loop
                await asyncio.sleep(0)


def run(scenario: Callable[[Loop], Awaitable[None]]) -> list[BaseException]:
    """Runs the scenario in a new loop, and returns the exceptions that callbacks raised."""
    raised: list[BaseException] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        loop.set_exception_handler(lambda _, context: raised.append(context["exception"]))
        await scenario(loop)

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())
    return raised
