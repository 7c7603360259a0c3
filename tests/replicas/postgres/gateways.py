# SPDX-License-Identifier: Apache-2.0
"""What hosting providers put in front of PostgreSQL: a slow link, a gateway, or a pooler."""

import contextlib
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.replicas.postgres.postgres import NOBODY, Instance, Postgres

SOCKET = ".s.PGSQL.5432"
PGBOUNCER = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")


@contextlib.contextmanager
def gateway(postgres: Postgres, *, bytes_per_s: float = float("inf")) -> Iterator[str]:
    """Yields the URL of a gateway. Each connection gets its own backend, that upload rate, and a random cancel key."""
    folder = postgres.primary.data.with_name("gateway")

    def upload(client: socket.socket, backend: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := client.recv(16384):
                backend.sendall(data)
                time.sleep(len(data) / bytes_per_s)
        with contextlib.suppress(OSError):
            backend.shutdown(socket.SHUT_WR)

    def carry(client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.socket(socket.AF_UNIX) as backend:
            backend.connect(f"{postgres.primary.data}/{SOCKET}")
            threading.Thread(target=upload, args=(client, backend), daemon=True).start()
            with backend.makefile("rb") as answers:
                while head := answers.read(5):
                    body = answers.read(int.from_bytes(head[1:]) - 4)
                    client.sendall(head + (os.urandom(len(body)) if head.startswith(b"K") else body))
            client.shutdown(socket.SHUT_RDWR)

    with accepting(folder, carry):
        yield f"host={folder} user=postgres"


@contextlib.contextmanager
def accepting(folder: Path, carry: Callable[[socket.socket], None]) -> Iterator[None]:
    """Listens in `folder` as PostgreSQL would, and passes each connection to `carry` on a new thread."""
    folder.mkdir(exist_ok=True)
    folder.chmod(0o755)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=carry, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server(f"{folder}/{SOCKET}", family=socket.AF_UNIX) as listener:
        thread = threading.Thread(target=accept)
        thread.start()
        try:
            (folder / SOCKET).chmod(0o666)  # a standby may run as another user
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
            (folder / SOCKET).unlink()


@contextlib.contextmanager
def pooler(postgres: Postgres, settings: str, instance: Instance | None = None) -> Iterator[str]:
    """Yields the URL of a PgBouncer with these settings, by default in front of the primary."""
    if PGBOUNCER is None:
        pytest.skip("PgBouncer is not installed")
    folder = (instance or postgres.primary).data
    (folder / "pooler.ini").write_text(
        f"[databases]\npostgres = host={folder} user=postgres\n"
        f"[pgbouncer]\nauth_type = any\nunix_socket_dir = {folder}\nlisten_port = 6432\n{settings}\n"
    )
    user = {"user": NOBODY, "group": NOBODY} if os.getuid() == 0 else {}
    with subprocess.Popen([PGBOUNCER, "-q", folder / "pooler.ini"], **user) as process:
        try:
            with socket.socket(socket.AF_UNIX) as probe:  # the file exists before PgBouncer listens
                postgres.primary.until(lambda: probe.connect_ex(str(folder / ".s.PGSQL.6432")) == 0)
            yield f"host={folder} port=6432 user=postgres"
        finally:
            process.kill()
