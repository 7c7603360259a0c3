# SPDX-License-Identifier: Apache-2.0
"""Rebinding the listening socket after the machine loses its address.

The system tests with several machines cover a machine that gets a new address.
"""

import asyncio
import logging
import socket
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets import listener


def look_three_times(monkeypatch: pytest.MonkeyPatch, find: Callable[[], socket.socket]) -> None:
    """Runs a listener that has lost its address, lets it try three times to rebind, and closes it."""
    tries: list[int] = []
    looked: list[asyncio.Future[None]] = []

    def listen(_: Any) -> socket.socket:
        tries.append(0)
        if len(tries) == 3:
            looked[0].get_loop().call_soon_threadsafe(looked[0].set_result, None)
        return find()

    monkeypatch.setattr(listener, "ADDRESS_POLL_S", 0.0)
    monkeypatch.setattr(listener, "_machine_has_address", lambda _: False)
    monkeypatch.setattr(listener, "listen", listen)
    options: Any = SimpleNamespace(listen_fd=None, listen=Address("locks.example", 7450))

    async def scenario() -> None:
        loop: Any = asyncio.get_running_loop()
        looked.append(loop.create_future())
        with socket.create_server(("127.0.0.1", 0)) as first:
            staying = listener.Listener(options, first, asyncio.BufferedProtocol, loop)
            await looked[0]
            staying.close()
            assert first.fileno() != -1

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(scenario())


def test_rebind_failure_is_logged_once(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def find() -> socket.socket:
        raise BadOptions("cannot listen on locks.example:7450: another process listens there")

    monkeypatch.setattr(logging.getLogger("dthreading"), "propagate", True)
    look_three_times(monkeypatch, find)
    [said] = caplog.messages
    assert said.endswith("its address is gone: cannot listen on locks.example:7450: another process listens there")


def test_rebind_rejects_loopback_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine without an address may resolve its own name to 127.0.0.2, where the replica would stay for ever."""
    found: list[socket.socket] = []

    def find() -> socket.socket:
        found.append(socket.create_server(("127.0.0.2", 0)))
        return found[-1]

    look_three_times(monkeypatch, find)
    assert [one.fileno() for one in found[:2]] == [-1, -1]


def test_socket_bound_after_shutdown_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    found: list[socket.socket] = []
    ended = threading.Event()
    join = Loop.shutdown_default_executor

    async def all_tasks_are_over(loop: Loop, *timeout: Any) -> None:
        ended.set()
        await join(loop, *timeout)

    def find() -> socket.socket:
        if len(found) == 2:
            ended.wait()
        found.append(socket.create_server(("127.0.0.2", 0)))
        return found[-1]

    monkeypatch.setattr(Loop, "shutdown_default_executor", all_tasks_are_over)
    look_three_times(monkeypatch, find)
    assert [one.fileno() for one in found] == [-1, -1, -1]
