# SPDX-License-Identifier: Apache-2.0
"""Which runs a restarted replica ends. The tests replace the ids of programs and sessions to imitate a reboot."""

import os
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from dthreading._system.processes import Process, find, own_program, pid_space
from dthreading._system.session_processes import EMBEDDED_PID_SPACE, nonce_of
from dthreading.wire.messages import Close, ConnectorRole, Ended, Lifetime, Note, Open, Opened
from replicas.daemon.embedded.embedded_daemon import EmbeddedDaemon
from tests.replicas.daemon.harness import Client, Running

OURS = find(os.getpid())
GONE = OURS._replace(began=OURS.began - 1000)
"""It began ten seconds before this process, which has its pid now."""

FORMER_BOOT = b"former-boot 1"
QUEUES = {"m.unnamed": Lifetime.AUTOMATIC, "named": Lifetime.NAMED}
FRESH = {"m.unnamed": 0, "named": 1}
KEPT = {"m.unnamed": 1, "named": 1}


@pytest.fixture
def embedded(start_daemon: Callable[..., Running], tmp_path: Path) -> Running:
    return start_daemon("--embedded", str(tmp_path), cls=EmbeddedDaemon)


def attach(client: Client, note: Note | None, name: str) -> int:
    if note is not None:
        client.write(note._replace(owner="m").about(client.session, "project", name, QUEUES[name]))
    return client.attach("Queue", name, 0, False, namespace="project", lifetime=QUEUES[name])


def fill(embedded: Running, process: Process, space: bytes, program: str | None, *, closes: bool = False) -> None:
    """Puts an item into each queue, and disconnects. A client without a `program` sends no notes."""
    client = Client(embedded.loop, embedded.daemon, ConnectorRole.CLIENT)
    client.write(Open(nonce_of(process, space), 600_000, "test", "a test"))
    client.session = client.take(Opened).session
    for name in QUEUES:
        client.call(attach(client, Note("first", program) if program else None, name), "put", True, b"item", None)
    if closes:
        client.write(Close(client.session))
        client.take(Ended)
    client.abort()
    embedded.loop.until(lambda: not len(embedded.daemon.clients))


def sizes_after_restart(embedded: Running, program: str = "new", age_ms: int = 0) -> dict[str, int]:
    embedded.daemon._has_expired_dead_sessions = False
    client = embedded.client()
    return {name: client.call(attach(client, Note("second", program, age_ms), name), "qsize") for name in QUEUES}


@pytest.mark.parametrize("closes", [False, True], ids=["power cut", "shutdown"])
def test_run_ends_with_reboot_on_linux(embedded: Running, closes: bool) -> None:
    """No presence file has reached the disk, and a running process has the same pid and start time."""
    fill(embedded, OURS, FORMER_BOOT, f"{FORMER_BOOT.decode()} {OURS}", closes=closes)
    assert sizes_after_restart(embedded, age_ms=10**9) == FRESH


def test_run_of_client_without_notes_ends_with_reboot(embedded: Running) -> None:
    fill(embedded, GONE, FORMER_BOOT, None)
    assert sizes_after_restart(embedded) == FRESH


def test_run_of_this_boot_survives_restart(embedded: Running) -> None:
    fill(embedded, OURS, pid_space(), own_program(), closes=True)
    assert sizes_after_restart(embedded) == KEPT


@pytest.mark.parametrize("closes", [False, True], ids=["power cut", "shutdown"])
@pytest.mark.parametrize("process", [GONE, OURS._replace(began=OURS.began + 10**6)], ids=["", "clock set back"])
def test_run_ends_with_reboot_on_portable_path(embedded: Running, process: Process, closes: bool) -> None:
    fill(embedded, process, EMBEDDED_PID_SPACE, f" {process}", closes=closes)
    assert sizes_after_restart(embedded, age_ms=5000) == FRESH


@pytest.mark.parametrize("step_s", [-7200, 7200])
@pytest.mark.parametrize(("client", "parent"), [(OURS, GONE), (GONE, OURS)], ids=["client runs", "parent runs"])
def test_run_survives_stepped_clock(
    embedded: Running, monkeypatch: pytest.MonkeyPatch, client: Process, parent: Process, step_s: int
) -> None:
    fill(embedded, client, EMBEDDED_PID_SPACE, f" {parent}")
    for module, name, step in (psutil, "boot_time", step_s), (time, "time", step_s), (time, "time_ns", step_s * 10**9):
        read = getattr(module, name)
        monkeypatch.setattr(module, name, lambda read=read, step=step: read() + step)
    assert sizes_after_restart(embedded) == KEPT


@pytest.mark.parametrize(("program", "age_ms"), [(f" {GONE}", 0), ("other", 10**9)], ids=["fork", "older process"])
def test_run_of_exited_program_is_kept_for_its_own_processes(embedded: Running, program: str, age_ms: int) -> None:
    fill(embedded, GONE, EMBEDDED_PID_SPACE, f" {GONE}")
    assert sizes_after_restart(embedded, program, age_ms) == KEPT
