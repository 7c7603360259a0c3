# SPDX-License-Identifier: Apache-2.0
"""When the embedded group's daemon exits, and the queries that only it answers."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading.wire.messages import Close, Ended, Lifetime, Note
from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.embedded.embedded_daemon import IDLE_POLL_S, EmbeddedDaemon
from replicas.daemon.embedded.program_lifetimes import NamespaceUsers
from tests.replicas.daemon.harness import Running

IDLE_POLLS = 4


@pytest.fixture
def embedded(start_daemon: Callable[..., Running], tmp_path: Path) -> Running:
    (tmp_path / "1").touch()  # stands for its socket
    return start_daemon("--embedded", str(tmp_path), "--idle-exit", str(IDLE_POLLS * IDLE_POLL_S), cls=EmbeddedDaemon)


@pytest.fixture
def serving(embedded: Running) -> asyncio.Task[None]:
    task = embedded.loop.create_task(embedded.daemon.run())
    embedded.loop.run_ready()
    return task


def poll(embedded: Running, times: int) -> None:
    for _ in range(times):
        embedded.loop.advance(IDLE_POLL_S)


def test_unused_daemon_exits_after_idle_time(embedded: Running, serving: asyncio.Task[None]) -> None:
    poll(embedded, IDLE_POLLS - 1)
    assert not serving.done()
    poll(embedded, 1)
    assert serving.result() is None


def test_connection_restarts_idle_time(embedded: Running, serving: asyncio.Task[None]) -> None:
    poll(embedded, IDLE_POLLS - 1)
    operator = embedded.operator()
    poll(embedded, IDLE_POLLS)
    operator.abort()
    embedded.loop.until(lambda: not len(embedded.daemon.clients))
    poll(embedded, IDLE_POLLS - 1)
    assert not serving.done()
    poll(embedded, 1)
    assert serving.done()


def test_queued_item_prevents_idle_exit(embedded: Running, serving: asyncio.Task[None]) -> None:
    client = embedded.client()
    client.call(client.attach("Queue", "jobs", 0, False), "put", True, b"item", None)
    client.write(Close(client.session))
    client.take(Ended)
    client.abort()
    poll(embedded, 2 * IDLE_POLLS)
    assert not embedded.daemon.core.machine.sessions
    assert not serving.done()


def test_finished_run_does_not_prevent_idle_exit(
    embedded: Running, serving: asyncio.Task[None], monkeypatch: pytest.MonkeyPatch
) -> None:
    client = embedded.client()
    client.write(Note("process", owner="m").about(client.session, "test", "m.jobs", Lifetime.AUTOMATIC))
    client.call(client.attach("Queue", "m.jobs", 0, False, lifetime=Lifetime.AUTOMATIC), "put", True, b"item", None)
    client.write(Close(client.session))
    client.take(Ended)
    client.abort()
    poll(embedded, 2 * IDLE_POLLS)
    assert not serving.done(), "the process that used it still runs"
    monkeypatch.setattr(NamespaceUsers, "must_keep", lambda *_: False)
    embedded.loop.until(lambda: poll(embedded, 1) or serving.done())
    assert embedded.daemon.core.machine.registry.objects


def test_daemon_in_use_exits_when_socket_is_removed(
    embedded: Running, serving: asyncio.Task[None], tmp_path: Path, logged: list[str]
) -> None:
    embedded.client()
    (tmp_path / "1").unlink()
    poll(embedded, 1)
    assert serving.done()
    assert f"WARNING {tmp_path}/1 was taken away: another replica takes over" in logged


def test_ends_lists_unnamed_queues_with_items(embedded: Running) -> None:
    client = embedded.client()
    for name, lifetime, items in (("full", Lifetime.AUTOMATIC, 2), ("empty", Lifetime.AUTOMATIC, 0), ("named", 0, 1)):
        queue = client.attach("Queue", name, 0, False, lifetime=lifetime)
        for _ in range(items):
            client.call(queue, "put", True, b"item", None)
    assert embedded.operator().query("ends") == (("Queue", "full", 2),)


def test_home_with_invalid_arguments_disconnects(embedded: Running) -> None:
    with pytest.raises(ConnectionError):
        embedded.operator().query("home", "script.py")


def test_group_serves_at_the_newest_machine_version(embedded: Running) -> None:
    embedded.client()
    assert embedded.daemon.core.machine.limits.machine_version == MACHINE_VERSION


def test_close_ends_the_connections_of_clients(embedded: Running) -> None:
    client = embedded.client()
    embedded.loop.call(embedded.daemon.close)
    assert embedded.loop.until(lambda: client.closed)
