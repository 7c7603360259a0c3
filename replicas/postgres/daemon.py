# SPDX-License-Identifier: Apache-2.0
"""Runs a replica whose log is in a database.

`DatabaseLog` makes the decisions, and does no I/O. It leaves its next request and its next snapshot task in attributes,
which `DatabaseDaemon` takes and clears after each iteration. Requests go over `PostgresLink`, and snapshot tasks go to
`SnapshotTasks`.

Two small helpers use connections of their own: `Heartbeats` and `SecretRecorder`. A server's *capacity* is the
number of bytes of data that it can hold.
"""

import asyncio
import contextlib
import re
import threading
from collections.abc import Iterable
from functools import partial
from typing import Final

import psycopg

from dthreading.wire.admin.status import ReplicaStatus
from replicas.daemon.capacity import capacity_bytes
from replicas.daemon.disk.damage_advice import database_command
from replicas.daemon.disk.io_thread import JobThread
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.server import HAND_OVER_POLL_S, HAND_OVER_S, Daemon, now_ms
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.credentials import Credentials
from replicas.postgres import snapshots
from replicas.postgres.connecting import SILENCE_S, reason
from replicas.postgres.consensus.database_log import DatabaseLog
from replicas.postgres.consensus.requests import Answer, Append, ConnectionLost, DatabaseView, are_related
from replicas.postgres.link import PostgresLink
from replicas.postgres.snapshots import SnapshotTasks
from replicas.postgres.tables import Tables
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import Admission
from replicas.storage import MemoryStorage

LINGER_S: Final = 20.0
"""How long the connection is kept after the last heartbeat: less than the database's `idle_session_timeout`."""


class Heartbeats:
    """Sends a leader's heartbeats over a second connection, while a large batch occupies the first.

    Otherwise a follower would take over, be sent the same large call, and lose its term in the same way.

    A thread sends the heartbeats, and ends when none has been requested for a while. The daemon's loop requests each
    one, so a leader whose loop has stalled falls silent and is replaced.
    """

    def __init__(self, tables: Tables, replica: int) -> None:
        self._tables = tables
        self._replica = replica
        self._wanted = threading.Event()
        self._thread: threading.Thread | None = None

    def send(self) -> None:
        """Asks the thread to send one heartbeat. Does not block.

        Call it periodically: if the thread is just ending or its connection fails, only the next call starts a new one.
        """
        self._wanted.set()
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="dthreading-heartbeats", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        # The log's own connection reports what is wrong with the database.
        with contextlib.suppress(psycopg.Error, FatalError), self._tables.connect() as connection:
            while self._wanted.wait(LINGER_S):
                self._wanted.clear()
                self._tables.send_heartbeat(connection, self._replica)


class SecretRecorder:
    """Keeps the public name of the leader's secret in the database, so that a server without that secret does not
    start.

    The name is recorded when it changes, and again in each term, since a failover may have lost it.
    """

    def __init__(self, tables: Tables, thread: JobThread, loop: Loop) -> None:
        self._tables = tables
        self._thread = thread
        self._loop = loop
        self._recorded: tuple[int, str] | None = None  # the term and name that were last sent to the database

    def record_if_new(self, term: int, secret_names: list[str]) -> None:
        """Has the thread record the current secret's name, which is the first; "" if there is no secret.

        The leader calls this periodically. A failed write is repeated by the first call after SILENCE_S.
        """
        name = secret_names[0] if secret_names else ""
        if self._recorded != (term, name):
            self._recorded = term, name
            self._thread.run_then(partial(self._write, term, name), self._on_written)

    def _write(self, term: int, name: str) -> bool:
        """Records the name unless the term is over. Returns False after an error. Runs on the thread."""
        try:
            self._tables.record_secret(term, name)
        except (psycopg.Error, FatalError) as error:
            log.info("the name of the group's secret was not recorded in the database: %s", reason(error))
            return False
        return True

    def _on_written(self, has_succeeded: bool) -> None:
        if not has_succeeded:
            self._loop.call_later(SILENCE_S, self._allow_retry)

    def _allow_retry(self) -> None:
        self._recorded = None


TIMEOUT_ELECTIONS: Final = 5
"""After this many election timeouts of silence, a request is abandoned and its connection is closed."""

POLL_S: Final = 0.25
"""The longest interval between two checks of a request's timeout."""

ABSENT_CAPACITY_S: Final = 60.0
"""How long a server's capacity still counts after it has disconnected, so that the data fits it after a restart."""

_REFUSED_LOGIN: Final = re.compile("password|authentication")
"""Matches the refusals of PostgreSQL and PgBouncer. libpq gives connection errors no codes."""


def _secret_names(credentials: Credentials) -> list[str]:
    """Returns the public names of this server's secrets, the current one first."""
    if credentials.keys is None:
        return []
    return [key.group for key in credentials.keys.all]


def _on_writer_failed(error: Exception) -> None:
    """Ends the process, as a bug in the loop does. The thread's jobs handle the errors of the database."""
    raise RuntimeError("writing to the database failed") from error


class DatabaseDaemon(Daemon):
    """A daemon over a `DatabaseLog`. Its storage is in memory, and holds the snapshot that it has loaded."""

    storage: MemoryStorage

    def __init__(self, options: Options, storage: MemoryStorage, credentials: Credentials, loop: Loop) -> None:
        # The base constructor uses the tables, through `_start_mode`.
        self._tables = Tables(options.database, options.database_config)
        super().__init__(options, storage, credentials, loop)
        address = str(options.address)
        snapshot = storage.snapshot
        assert snapshot is not None
        self._database_log = DatabaseLog(
            replica=self.replica,
            address=address,
            slot=snapshot.slot,
            chain=snapshot.chain,
            configuration=snapshot.configuration,
            promised=snapshot.promised,
            raise_fence_floor=self._raise_fence_floor,
            timing=options.timing,
            rng=self.rng,
            now_ms=now_ms(),
        )
        connect = partial(self._tables.connect_log, self.replica, address)
        self._link = PostgresLink(self.loop, self.replica, connect, self._on_answer, self._give_up)
        self._heartbeats = Heartbeats(self._tables, self.replica)
        self._appending_bytes = 0  # the size of the pending request's batch; 0 unless that is an `Append`
        self._connection_error = ""  # why the connection was lost, until this replica leads or follows again
        self._is_synchronous = False  # whether commits wait for a standby, as the group's row last said
        self._capacities: dict[
            str, tuple[int, float]
        ] = {}  # by address: another server's capacity, and when it was last read
        self._writer = JobThread("dthreading-uploads", loop, _on_writer_failed)
        self._snapshot_tasks = SnapshotTasks(
            self, storage, self._tables, self._database_log, writer=self._writer, on_fatal_error=self._give_up
        )
        self._secret_recorder = SecretRecorder(self._tables, self._writer, loop)

    def _start_mode(self) -> Admission:
        """Loads the group's snapshot, and registers this replica in the database."""
        secret_names = _secret_names(self.credentials)
        replica = snapshots.join_group(self._tables, self.storage, str(self.options.address), secret_names)
        assert self.storage.snapshot is not None
        return Admission(replica, self.storage.snapshot.configuration, seeds=())

    def _consensus(self, admission: Admission) -> DatabaseLog:
        del admission
        return self._database_log

    def _raise_fence_floor(self, settings: bytes) -> bytes:
        last_fence = 0 if self.core is None else self.core.machine.fence
        return snapshots.raise_fence_floor(settings, last_fence)

    def start(self) -> None:
        super().start()
        self._poll()

    def measure_capacity(self, core: Replica) -> None:
        """Measures this server's capacity, which its link reports to the other servers."""
        self._link.capacity_bytes = capacity_bytes(self.options, is_single=False)
        self._uploads.set_capacity(self._link.capacity_bytes)
        self._update_capacity(core, reported=())

    def _update_capacity(self, core: Replica, reported: Iterable[tuple[str, int]]) -> None:
        """Records the capacities that a read has returned, and bounds the group's data and log by the smallest.

        Capacities are kept by address, since a server has a new id after each start. So one that returns with more
        memory raises the bound at once.
        """
        now_s = self.loop.time()
        self._capacities |= {
            address: (capacity, now_s) for address, capacity in reported if address != str(self.options.address)
        }
        self._capacities = {
            address: seen for address, seen in self._capacities.items() if now_s - seen[1] < ABSENT_CAPACITY_S
        }
        core.set_capacity(min([self._link.capacity_bytes, *(capacity for capacity, _ in self._capacities.values())]))

    def database_status(self) -> ReplicaStatus:
        return {
            "database": self._tables.name,
            "database_trouble": self._connection_error,
            "database_snapshot_error": self._snapshot_tasks.error,
            "database_synchronous": self._is_synchronous,
            "database_given_back": self._snapshot_tasks.times_given_back,
            "database_renewed": self._snapshot_tasks.times_renewed,
        }

    async def hand_over(self) -> None:
        """Also waits until `DatabaseLog` has finished its own hand-over, for another `HAND_OVER_S` at most."""
        await super().hand_over()
        deadline_s = self.loop.time() + HAND_OVER_S
        while self._database_log.hands_over and self.loop.time() < deadline_s:  # noqa: ASYNC110 - the core has no events
            await asyncio.sleep(HAND_OVER_POLL_S)

    def close(self) -> None:
        super().close()
        self._link.close()
        self._snapshot_tasks.close()
        self._writer.close()

    # --- requests

    def _run_once(self) -> None:
        """Runs one iteration of the replica, and then starts the I/O that `DatabaseLog` has asked for."""
        super()._run_once()
        database_log = self._database_log
        if self._halted or self.core is None:
            return
        if database_log.exit_reason:
            self._give_up(self._fatal_error())
        self._send_request()
        if database_log.wants_snapshot:
            database_log.wants_snapshot = False
            self._wake()
            self.core.request_snapshot()
        if database_log.snapshot_task is not None:
            task, database_log.snapshot_task = database_log.snapshot_task, None
            self._snapshot_tasks.start(task, is_synchronous=self._is_synchronous)

    def _fatal_error(self) -> FatalError:
        """Explains to the operator why `DatabaseLog` cannot continue."""
        database_log = self._database_log
        if database_log.has_lost_commits:
            message = (
                f"{self._tables.name} may have lost calls that were answered: {database_log.exit_reason}. A restart"
                " under Patroni can look the same, as after a crash. If a former primary still has its data, go back to"
                " that. Otherwise accept the loss with"
                f" `{database_command(self.options)}`, and start the servers again"
            )
            return FatalError(ExitCode.DATA_GONE, message)
        if not database_log.is_damaged:
            return FatalError(ExitCode.FAILED, f"{database_log.exit_reason}: start this replica again")
        message = (
            f"the log in {self._tables.name} is damaged after slot {database_log.chosen}: a row of dthreading_log is"  # noqa: S608 - a sentence
            " missing or was changed. A server that still runs repairs it. If none does, restore a backup, or give"
            f" up the slots from {database_log.chosen + 1} to {database_log.known_chosen}, which ends all sessions:"
            f" `DELETE FROM dthreading_log WHERE last > {database_log.chosen};"
            " UPDATE dthreading_group SET system = 'restored', leader = 0`"
        )
        return FatalError(ExitCode.REFUSED, message)

    def _send_request(self) -> None:
        request, self._database_log.request = self._database_log.request, None
        if request is not None:
            self._appending_bytes = len(request.batch.entries) if type(request) is Append else 0
            self._link.ask(request)

    def _on_answer(self, answer: Answer) -> None:
        """Passes the database's answer to `DatabaseLog`, updates the status, and sends the next request."""
        core = self.wake_core()
        database_log = self._database_log
        if core is None:
            return
        database_log.on_answer(answer)
        self._snapshot_tasks.abandon_if_term_is_over()
        if type(answer) is ConnectionLost:
            self._on_connection_lost(answer.why)
        elif self._appending_bytes:
            took_s = self.loop.time() - self._link.asked_s
            self.log.took.add(took_s)  # the metrics show a commit as a sync
            self._snapshot_tasks.note_append(self._appending_bytes, took_s)
        elif type(answer) is DatabaseView:
            self._on_read(core, answer)
        # A successful read alone does not end the trouble, since a leader's commits may still hang.
        if self._connection_error and (database_log.ready or database_log.follows):
            self._connection_error = ""
        self._send_request()
        core.check_leader()

    def _on_connection_lost(self, why: str) -> None:
        """Logs the first error of an outage, and also a refused login, since that does not end by itself."""
        if _REFUSED_LOGIN.search(why) and not _REFUSED_LOGIN.search(self._connection_error):
            log.warning("the database refuses the login: %s", why)
        elif not self._connection_error:
            log.info("the connection to the database is lost: %s", why)
        self._connection_error = why

    def _on_read(self, core: Replica, answer: DatabaseView) -> None:
        """Learns the group's id and its servers' versions and capacities, and drops an obsolete snapshot error."""
        self._is_synchronous = answer.synchronous
        if are_related(answer.group, self._tables.group):
            self._tables.group = answer.group
        for member, version in answer.servers:
            core.upgrading.record_report(member.id, version)
        self._update_capacity(core, answer.capacities)
        self._snapshot_tasks.on_read(answer)

    def _poll(self) -> None:
        """Does the periodic work: the request's timeout, heartbeats during an upload, and retries."""
        if self._halted:
            return
        self._link.check_timeout(TIMEOUT_ELECTIONS * self.options.election_ms / 1000)
        heartbeat_s = self.options.timing.heartbeat_ms / 1000
        delay_s = POLL_S
        if self._link.is_uploading(heartbeat_s):
            self._heartbeats.send()
            delay_s = min(heartbeat_s, POLL_S)
        if self._database_log.ready:
            self._secret_recorder.record_if_new(self._database_log.ballot.round, _secret_names(self.credentials))
        self._snapshot_tasks.retry_save_if_due()
        self.loop.call_later(delay_s, self._poll)

    def _give_up(self, error: FatalError) -> None:
        """Sends the clients to other replicas, and ends this one with the error."""
        self.clients.move_on("this replica is stopping")
        self.halt()
        self.fail(error.code, str(error))
