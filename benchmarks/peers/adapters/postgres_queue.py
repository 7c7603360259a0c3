# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL, a primary and a synchronous standby.

postgres  a table as a job queue: a worker deletes rows with SKIP LOCKED, and commits when it has finished them;
          a worker without a job waits for a notification
"""

import contextlib
import importlib.metadata
import os
import secrets
import shutil
import subprocess
from pathlib import Path
from typing import Any

from harness.adapter import HOST, Client, System, free_ports, program, wait_until

USER = "peers"
SETTINGS = [
    f"--listen_addresses={HOST}",
    "--unix_socket_directories=",
    "--synchronous_standby_names=*",
    "--enable_seqscan=off",  # a new table has no statistics, so the planner might ignore its index
    "--jit=off",
]


class PostgresClient(Client):
    def __init__(self, url: str):
        self.url = url

    def jobs(self, name: str, batch: int) -> Any:
        return TableJobs(self.url, name)

    def worker_queue(self, name: str) -> Any:
        return TableWorkerQueue(TableJobs(self.url, name))


class TableJobs:
    def __init__(self, url: str, name: str):
        import psycopg

        self.connection = psycopg.connect(url, autocommit=True, prepare_threshold=0)
        self.table = f'"{name}"'
        with self.connection.transaction():
            self.connection.execute("SELECT pg_advisory_xact_lock(0)")  # all clients create the table at once
            self.connection.execute(f"CREATE TABLE IF NOT EXISTS {self.table} (id bigserial PRIMARY KEY, body bytea)")

    def put(self, jobs: list[bytes]) -> None:
        if len(jobs) == 1:
            self.connection.execute(f"INSERT INTO {self.table} (body) VALUES (%b)", jobs)
        else:
            self.connection.execute(f"INSERT INTO {self.table} (body) SELECT unnest(%b::bytea[])", [jobs])

    def take(self, most: int) -> list[tuple[bytes]]:
        """Deletes the oldest jobs, which return unless the caller's transaction commits."""
        oldest = f"SELECT id FROM {self.table} ORDER BY id LIMIT {most} FOR UPDATE SKIP LOCKED"
        delete = f"DELETE FROM {self.table} WHERE id = ANY(ARRAY({oldest})) RETURNING body"
        return self.connection.execute(delete).fetchall()

    def finish(self, most: int) -> int:
        with self.connection.transaction():
            return len(self.take(most))

    def close(self) -> None:
        self.connection.close()


class TableWorkerQueue:
    """Each job's transaction stays open until the next `get`. The first `get` listens on the table's channel."""

    def __init__(self, jobs: TableJobs):
        self.jobs, self.connection = jobs, jobs.connection
        self.transaction = contextlib.ExitStack()
        self.is_listening = False

    def put(self, job: bytes) -> None:
        insert = f"INSERT INTO {self.jobs.table} (body) VALUES (%b) RETURNING pg_notify(%s, '')"
        self.connection.execute(insert, [job, self.jobs.table.strip('"')])

    def get(self) -> bytes:
        if not self.is_listening:
            self.connection.execute(f"LISTEN {self.jobs.table}")
            self.is_listening = True
        self.transaction.close()
        while True:
            self.transaction.enter_context(self.connection.transaction())
            if rows := self.jobs.take(1):
                return rows[0][0]
            self.transaction.close()
            list(self.connection.notifies(stop_after=1))

    def close(self) -> None:
        self.transaction.close()
        self.jobs.close()


class Postgres(System):
    features = frozenset({"jobs", "worker_queue"})
    nodes = 2
    durability = "synced to both disks, also the end of a job"
    failover = False
    notes = "no failover, and deliveries are not counted"

    def start(self) -> None:
        programs = Path(program(self.options, "postgres.initdb", "initdb")).resolve().parent
        primary_port, standby_port = free_ports(2)
        password = secrets.token_hex(16)
        (self.workdir / "password").write_text(password)
        self.url = f"postgresql://{USER}:{password}@{HOST}:{primary_port}/postgres"
        owner = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
        if owner:
            shutil.chown(self.workdir, owner)

        def run(name: str, *arguments: str) -> None:
            subprocess.run([programs / name, *arguments], cwd=self.workdir, user=owner, capture_output=True, check=True)

        def serve(name: str, port: int) -> None:
            self.spawn(name, [str(programs / "postgres"), "-D", name, "-p", str(port), *SETTINGS], user=owner)

        run("initdb", "-D", "primary", "-U", USER, "-E", "UTF8", "--no-locale", "--auth=md5", "--pwfile=password")
        serve("primary", primary_port)
        wait_until(self.versions, self.start_timeout, "the primary")
        run("pg_basebackup", "-D", "standby", "--dbname", self.url, "--write-recovery-conf", "--checkpoint=fast")
        serve("standby", standby_port)
        is_synchronous = "SELECT sync_state = 'sync' FROM pg_stat_replication"
        wait_until(lambda: self.ask(is_synchronous), self.start_timeout, "the standby")

    def ask(self, query: str) -> Any:
        import psycopg

        with psycopg.connect(self.url) as connection:
            return connection.execute(query).fetchone()[0]

    def endpoints(self) -> str:
        return self.url

    def versions(self) -> dict[str, str]:
        return {"postgres": self.ask("SHOW server_version"), "psycopg": importlib.metadata.version("psycopg")}

    @staticmethod
    def connect(endpoints: str, client_id: str) -> Client:
        return PostgresClient(endpoints)


SYSTEMS = {"postgres": Postgres}
