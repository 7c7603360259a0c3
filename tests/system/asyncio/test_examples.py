# SPDX-License-Identifier: Apache-2.0
"""The asyncio examples, run as their opening lines instruct."""

import contextlib
import hashlib
import os
import select
import signal
import socket
from pathlib import Path

from tests.cluster import ROOT
from tests.system.programs import PATIENCE_S, Group, Programs, until

EXAMPLES = ROOT / "examples"


def upload(worker: Path, user: str) -> socket.socket:
    """Start an upload that lasts until its one byte is sent."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(PATIENCE_S)
    with contextlib.chdir(worker.parent):  # a socket's path must be short
        until(lambda: connection.connect_ex(worker.name) == 0)
    connection.sendall(f"POST /uploads/{user} HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n".encode())
    return connection


def status(connection: socket.socket, rest: bytes = b"") -> int:
    with connection, connection.makefile("rb") as answer:
        with contextlib.suppress(BrokenPipeError):  # it was refused meanwhile
            connection.sendall(rest)
        return int(answer.readline().split()[1])


def test_job_runs_on_one_worker_and_limit_is_global(group: Group, start: Programs, tmp_path: Path) -> None:
    """The other worker takes over the job when the first is killed."""
    sockets, log = [tmp_path / "a.socket", tmp_path / "b.socket"], tmp_path / "nightly.log"
    command = ["-m", "uvicorn", "--app-dir", str(EXAMPLES), "web_service:app", "--uds"]
    workers = {(one := start.run([*command, path.name], DAY_S=0.05)).pid: one for path in sockets}

    def runners() -> list[int]:
        return [int(line.split()[0]) for line in log.read_text().splitlines()] if log.exists() else []

    group.until_waiting("nightly job", 1)
    until(lambda: len(runners()) >= 3)
    (first,) = set(runners())

    held: list[socket.socket] = []
    for worker in sockets:
        while True:  # on a busy machine an upload may be refused although there is room
            held.append(upload(worker, "ada"))
            until(lambda: is_answered(held[-1]) or group.row("uploads of ada").get("value") == 2 - len(held))
            if not is_answered(held[-1]):
                break
            held.pop().close()
    assert status(upload(sockets[0], "ada")) == 429
    until(lambda: status(upload(sockets[0], "bob"), b"x") == 200)
    assert {status(connection, b"x") for connection in held} <= {200, 429}
    until(lambda: status(upload(sockets[1], "ada"), b"x") == 200)

    workers.pop(first).kill()
    until(lambda: runners()[-1] in workers)


def is_answered(connection: socket.socket) -> bool:
    return bool(select.select([connection], [], [], 0)[0])


def test_pool_redoes_job_of_killed_worker(group: Group, start: Programs, tmp_path: Path) -> None:
    """The first file is a pipe, which blocks its reader until something is written to it."""
    script, pipe, plain = str(EXAMPLES / "worker_pool.py"), tmp_path / "pipe", tmp_path / "plain"
    os.mkfifo(pipe)
    plain.write_bytes(b"plain")
    first, adding = start.run([script, "work"]), start.run([script, "add", "pipe", "plain"])
    first.hears(f"{hashlib.sha256(b'plain').hexdigest()} {plain}")
    group.until(lambda: group.row("files to check").get("unfinished") == 1)
    first.kill()
    second = start.run([script, "work"])
    pipe.write_bytes(b"late")
    second.hears(f"{hashlib.sha256(b'late').hexdigest()} {pipe}")
    adding.ends()
    second.signal(signal.SIGINT)
    second.ends()
