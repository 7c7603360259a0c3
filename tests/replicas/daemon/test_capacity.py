# SPDX-License-Identifier: Apache-2.0
"""The room that a replica finds in its memory and on its disk, and what it reports and refuses when that is used."""

import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from dthreading.wire.admin.problems import Problem, ProblemKind, problems_of
from dthreading.wire.messages import Keepalive
from replicas.daemon import capacity
from replicas.daemon.capacity import DISKLESS_FACTOR, MB, RESERVED_MB
from replicas.daemon.health_check import CHECK_S
from replicas.daemon.settings.options import parse
from replicas.replica.clients.quota_limits import NO_LIMIT
from tests.replicas.daemon.harness import ManualLoop, Running

Start = Callable[..., Running]


def queue_of(running: Running) -> Callable[..., object]:
    client = running.client()
    client.write(Keepalive(client.session, 1))
    handle = client.attach("SimpleQueue", "jobs")
    return lambda operation, *arguments: client.call(handle, operation, True, *arguments)


def problems(running: Running) -> list[Problem]:
    return list(problems_of(running.operator().query("status"), 0))


@pytest.mark.parametrize(
    ("memory_mb", "disk_mb", "is_single", "options", "room_mb"),
    [
        (1024, 10_000, True, [], 240),
        (1024, 10_000, False, [], 192),
        (1024, 200, False, [], 20),
        (1024, 200, False, ["--memory"], 106),
        (None, 100_000, True, [], 1008),
        (1024, 0, True, [], 240),
        (1024, 110, True, [], capacity.LEAST_MB),
        (1024, 200, True, ["--total-mb-max=500"], 500),
        (1024, 200, True, ["--total-mb-max=0"], NO_LIMIT // MB),
    ],
)
def test_room_fits_memory_and_disk_unless_it_is_given(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    memory_mb: int | None,
    disk_mb: int,
    is_single: bool,
    options: list[str],
    room_mb: int,
) -> None:
    monkeypatch.setattr(capacity, "memory_limit_mb", lambda: memory_mb)
    monkeypatch.setattr(capacity, "machine_mb", lambda: 4096)
    monkeypatch.setattr(capacity, "disk_bytes", lambda _: disk_mb * MB // 2)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=disk_mb * MB, free=disk_mb * MB // 2))
    monkeypatch.setattr(capacity, "file_system_of", lambda _: "ext4")
    place = [] if "--memory" in options else [f"--data-dir={tmp_path}"]
    assert capacity.capacity_bytes(parse([*place, *options], {}), is_single=is_single) == room_mb * MB


@pytest.mark.parametrize(("file_system", "room_mb"), [("ext4", 240), ("tmpfs", 95), ("ramfs", 95)])
def test_directory_in_memory_shares_the_memory_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file_system: str, room_mb: int
) -> None:
    monkeypatch.setattr(capacity, "memory_limit_mb", lambda: 1024)
    monkeypatch.setattr(capacity, "file_system_of", lambda _: file_system)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=2048 * MB, free=2048 * MB))
    assert capacity.capacity_bytes(parse([f"--data-dir={tmp_path}"], {}), is_single=True) == room_mb * MB


def test_limit_that_is_set_on_a_running_replica_is_reported_and_refuses(
    start_daemon: Start, loop: ManualLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = start_daemon()
    running.health.start()
    call = queue_of(running)
    assert [call("put", bytes(MB)) for _ in range(9)] == [None] * 9
    assert not problems(running)
    monkeypatch.setattr(capacity, "memory_limit_mb", lambda: RESERVED_MB + 9 * DISKLESS_FACTOR)
    for _ in range(3):
        loop.advance(CHECK_S / 2)
    code, message, _ = call("put", b"more")
    assert code == "limit"
    assert "more memory or disk space" in message
    (problem,) = problems(running)
    assert problem.kind is ProblemKind.QUOTA_NEARLY_USED
    assert problem.text.endswith("The largest objects in namespace 'test' are 'jobs'")
    for _ in range(3):
        call("get")
    assert not problems(running)
