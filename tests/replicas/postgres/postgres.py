# SPDX-License-Identifier: Apache-2.0
"""A real PostgreSQL instance for one test, with an optional standby, and servers that keep their log in it.

They listen on Unix sockets in a temporary folder. `POSTGRES_BIN` selects the binaries of another version.
"""

import contextlib
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Self

import psycopg

from dthreading.testing.groups.group import until
from dthreading.testing.groups.reaper import Reaper
from tests.cluster import ROOT, Cluster

NOBODY = 65534
"""PostgreSQL does not run as root."""

SMALL = "listen_addresses = ''\nshared_buffers = 16MB\nmax_connections = 40\nwal_retrieve_retry_interval = 100ms\n"


def programs() -> Path | None:
    """The folder of `initdb` and the other PostgreSQL programs."""
    named, on_path = os.getenv("POSTGRES_BIN"), shutil.which("initdb")
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return (
        Path(named) if named else Path(on_path).resolve().parent if on_path else debian[-1].parent if debian else None
    )


class Instance:
    """One data directory, which also holds its socket, and its server process if that runs."""

    def __init__(self, keeper: Reaper, name: str) -> None:
        self.name, self.data, self._keeper = name, keeper.folder / name, keeper
        self.process: subprocess.Popen[bytes] | None = None

    def log(self) -> str:
        return self.data.with_suffix(".log").read_text(errors="replace")

    def _start(self, program: str, *words: object) -> subprocess.Popen[bytes]:
        user = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.getuid() == 0 else {}
        with self.data.with_suffix(".log").open("a") as log:
            command = [f"{programs()}/{program}", *map(str, words)]
            return self._keeper.start(command, stdout=log, stderr=log, cwd="/", env={"LC_ALL": "C"}, **user)

    def make(self, program: str, *words: object) -> None:
        """Creates the data directory with that program."""
        self.stop()
        shutil.rmtree(self.data, ignore_errors=True)
        assert self._start(program, "-D", self.data, "-U", "postgres", "--no-sync", *words).wait() == 0, self.log()

    def start(self) -> None:
        self.process = self._start("postgres", "-D", self.data, "-k", self.data)
        self.until(lambda: self.ask("SELECT true"))

    def stop(self, number: int = signal.SIGQUIT) -> None:
        """Stops the server as in a crash, or cleanly with SIGINT."""
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait()
            self.process = None

    def connect(self) -> psycopg.Connection[Any]:
        options = "-c synchronous_commit=local"
        return psycopg.connect(host=str(self.data), user="postgres", autocommit=True, options=options)

    def ask(self, statement: str) -> Any:
        """Runs the statement, and returns the first value of its result, if any."""
        with self.connect() as connection:
            cursor = connection.execute(statement)
            return (cursor.fetchone() or (None,))[0] if cursor.description else None

    def until(self, condition: Any) -> Any:
        def answers() -> Any:
            with contextlib.suppress(psycopg.OperationalError):
                return condition()

        return until(answers, [self])

    def set(self, name: str, value: str) -> None:
        self.ask(f"ALTER SYSTEM SET {name} = '{value}'")
        self.ask("SELECT pg_reload_conf()")
        self.until(lambda: self.ask(f"SHOW {name}") == value)

    def promote(self) -> None:
        assert self.ask("SELECT pg_promote()")


class Postgres:
    """A primary, and a place for its standby. `durable`: its commits wait for the disk."""

    def __init__(self, *, durable: bool = False) -> None:
        self._keeper = Reaper()
        if os.getuid() == 0:
            os.chown(self._keeper.folder, NOBODY, NOBODY)
        self.primary, self.standby = Instance(self._keeper, "one"), Instance(self._keeper, "two")
        self.url = f"host={self.primary.data},{self.standby.data} user=postgres"
        self.primary.make("initdb", "--auth=trust", "--encoding=UTF8")
        with (self.primary.data / "postgresql.conf").open("a") as settings:
            settings.write(f"{SMALL}fsync = {durable}\n")
        self.primary.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.primary.stop()
        self.standby.stop()
        self._keeper.close()

    def copy(self, *words: str, through: Path | None = None) -> None:
        """Replaces the standby's directory with a backup of the primary. `through` is the folder of a proxy."""
        self.standby.make("pg_basebackup", "-h", through or self.primary.data, "--checkpoint=fast", *words)
        (self.standby.data / ".s.PGSQL.5432.lock").unlink()
        with (self.standby.data / "postgresql.auto.conf").open("a") as settings:
            settings.write("synchronous_standby_names = ''\n")

    def add_standby(self, *, synchronous: bool, through: Path | None = None) -> None:
        """Returns once the standby streams and the group's leader has recorded whether it is synchronous."""
        self.primary.set("synchronous_standby_names", "")
        self.copy("--write-recovery-conf", through=through)
        self.standby.start()
        self.primary.set("synchronous_standby_names", "*" if synchronous else "")
        self.primary.until(lambda: self.primary.ask("SELECT state FROM pg_stat_replication") == "streaming")
        noted = f"SELECT synchronous = {synchronous} AND doubt = 0 FROM dthreading_group"
        self.standby.until(lambda: self.standby.ask(noted))

    def fail_over(self) -> None:
        """The primary crashes, and the other directory serves with whatever it has."""
        self.primary.stop()
        self.primary, self.standby = self.standby, self.primary
        if self.primary.process is None:
            self.primary.start()
        if self.primary.ask("SELECT pg_is_in_recovery()"):
            self.primary.promote()

    def cut(self, which: str = "true") -> int:
        """Terminates the replicas' connections, and returns their number."""
        ours = "FROM pg_stat_activity WHERE application_name LIKE 'dthreading-server%'"
        return int(self.primary.ask(f"SELECT count(pg_terminate_backend(pid)) {ours} AND {which}"))

    @contextlib.contextmanager
    def frozen(self, *only: int) -> Iterator[None]:
        """Suspends all processes of the database, or only these. Connections stay open but get no answer."""
        assert self.primary.process is not None
        backends = self.primary.ask("SELECT array_agg(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
        pids = [pid for pid in (self.primary.process.pid, *backends) if not only or pid in only]

        def send(number: int) -> None:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

        send(signal.SIGSTOP)
        try:
            yield
        finally:
            send(signal.SIGCONT)

    @contextlib.contextmanager
    def dumping(self) -> Iterator[None]:
        """A transaction like that of pg_dump stays open."""
        with self.primary.connect() as dump, dump.transaction():
            dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            for table in ("group", "log", "snapshot", "server"):
                dump.execute(f"SELECT FROM dthreading_{table}")
            yield

    @contextlib.contextmanager
    def holding_appends(self) -> Iterator[None]:
        """Blocks appends to the log, but not reads."""
        with self.primary.connect() as connection, connection.transaction():
            connection.execute("LOCK dthreading_log IN SHARE MODE")
            yield


class BlackHole:
    """A proxy to the primary that stops forwarding a connection once it carries `word`."""

    def __init__(self, postgres: Postgres, word: bytes | None) -> None:
        self.word, self._primary = word, postgres.primary.data
        self.host = self._primary.with_name("black_hole")
        self.host.mkdir()
        self._listener = socket.create_server(f"{self.host}/.s.PGSQL.5432", family=socket.AF_UNIX)
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.set()
        self._thread.join()

    def _run(self) -> None:
        others: dict[socket.socket, socket.socket] = {}
        with self._listener, contextlib.ExitStack() as stack:
            while not self._ends.is_set():
                for end in select.select([self._listener, *others], [], [], 0.05)[0]:
                    if end is self._listener:
                        near, far = map(stack.enter_context, (end.accept()[0], socket.socket(socket.AF_UNIX)))
                        far.connect(f"{self._primary}/.s.PGSQL.5432")
                        others |= {near: far, far: near}
                    elif end in others and not self._passes(end, others[end]):
                        del others[others.pop(end)]

    def _passes(self, source: socket.socket, target: socket.socket) -> bool:
        with contextlib.suppress(OSError):
            if not (data := source.recv(1 << 16)):
                target.shutdown(socket.SHUT_RDWR)
            elif self.word is None or self.word not in data:
                target.sendall(data)
                return True
        return False


class Servers(Cluster):
    """A group of servers that keep their log in that database."""

    def __init__(self, url: str, size: int = 2, options: Sequence[str] = (), **more: Any) -> None:
        super().__init__(size, options=options, **more)
        self.terms.database = url

    def leader(self, timeout_s: float = 60.0) -> Any:
        """The leader with the highest ballot. There is no majority to ask."""

        def leading() -> Any:
            leaders = [(status["ballot"], node) for node, status in self.ask("status") if status["role"] == "leader"]
            return max(leaders, key=lambda each: each[0])[1] if leaders else None

        return self.until(leading, timeout_s)

    def follower(self) -> Any:
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader and node.alive)

    def store(self, megabytes: int) -> None:
        """Makes the group's state at least that large."""
        source = (
            f"import dthreading\nfor key in range({2 * megabytes}): dthreading.Dict(name='large')[key] = bytes(500_000)"
        )
        environment = self.client_environment(DTHREADING_NAMESPACE="large", DTHREADING_LEASE="120")
        subprocess.run([sys.executable, "-c", source], env=environment, cwd=ROOT, check=True)

    def logs(self) -> str:
        return "".join(node.log() for node in self.nodes)

    def command(self, *words: object, servers: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the `dthreading` command."""
        environment = self.client_environment(DTHREADING_SERVERS=servers or self.address)
        command = [sys.executable, "-m", "dthreading.commands", *map(str, words)]
        return subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
