# SPDX-License-Identifier: Apache-2.0
"""Saving and loading whole states in the database."""

import psycopg
import pytest

from dthreading.wire.identifiers import descends
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration
from replicas.postgres import connecting, snapshots
from replicas.postgres.consensus.requests import Doubt
from replicas.postgres.tables import Tables
from replicas.storage import MemoryStorage, SnapshotHeader
from tests.replicas.machine.harness import Bench, Client, settings_of
from tests.replicas.postgres.postgres import BlackHole, Postgres


class FakeTables:
    """One snapshot and the name of one secret. `set_up` first raises the given errors."""

    name, group, secret, is_exposed = "locks", "", "", False

    def __init__(self, *errors: Exception) -> None:
        self.errors = list(errors)
        self.snapshot: tuple[bytes, bytes] | None = None

    def set_up(self, address: str) -> bool:
        if self.errors:
            raise self.errors.pop(0)
        return self.snapshot is not None

    def create_group(self, header: SnapshotHeader, contents: bytes) -> bool:
        self.snapshot = header.encode(), contents
        return True

    def load(self) -> tuple[bytes, bytes] | None:
        return self.snapshot

    def claim_secret(self, name: str) -> str:
        self.secret = self.secret or name
        return self.secret

    def register(self, address: str) -> int:
        return 7


def enter(tables: FakeTables, *secret_names: str) -> str:
    """Starts a server, and returns the id of its group."""
    storage = MemoryStorage()
    assert snapshots.join_group(tables, storage, "one:7450", list(secret_names)) == 7
    assert storage.snapshot.configuration.cluster == tables.group
    return tables.group


def snapshot_of(bench: Bench) -> MemoryStorage:
    storage, machine = MemoryStorage(), bench.machine
    writer = storage.begin_snapshot(SnapshotHeader(machine.applied, Configuration("g", 1, (), b""), 0, machine.digest))
    writer.write(machine.dump())
    writer.finish()
    return storage


def test_first_server_founds_group_and_second_loads_it() -> None:
    tables = FakeTables()
    assert enter(tables) == enter(tables) != enter(FakeTables())


def test_server_needs_group_secret_among_its_own() -> None:
    tables = FakeTables()
    assert enter(tables, "old") == enter(tables, "new", "old")
    with pytest.raises(FatalError, match="lacks the secret of the group in locks"):
        enter(tables, "new")


def test_unreachable_database_is_awaited_and_each_reason_logged_once(
    logged: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "RETRY_S", 0)
    enter(FakeTables(*map(psycopg.OperationalError, ("refused", "refused", "starting up"))))
    assert logged == [f"WARNING waiting for the database: {reason}" for reason in ("refused", "starting up")]


@pytest.mark.parametrize("reason", ["password authentication failed", 'database "locks" does not exist'])
def test_permanent_error_is_not_retried(reason: str) -> None:
    with pytest.raises(FatalError, match=f"the database cannot be used: {reason}") as raised:
        enter(FakeTables(psycopg.OperationalError(reason)))
    assert raised.value.code is ExitCode.REFUSED


def test_damaged_snapshot_is_refused() -> None:
    tables = FakeTables()
    enter(tables)
    header, contents = tables.snapshot
    tables.snapshot = header, contents[:-1]
    with pytest.raises(FatalError, match="the snapshot in locks is damaged"):
        enter(tables)


@pytest.mark.parametrize("doubt", Doubt)
def test_save_ends_sessions_after_loss_and_renames_copied_group(bench: Bench, ann: Client, doubt: Doubt) -> None:
    tables, loaded = FakeTables(), MemoryStorage()
    header, contents = snapshots.snapshot_to_save(snapshot_of(bench), doubt)
    tables.create_group(header, contents)
    assert snapshots.load(tables, loaded) == header
    assert restore_machine(loaded).sessions.is_open(ann.id) == (doubt is Doubt.NONE)
    assert descends(header.configuration.cluster, "g") == (doubt is Doubt.COPIED)


def test_raise_fence_floor_keeps_other_settings() -> None:
    raised = Limits.from_settings(snapshots.raise_fence_floor(Limits(machine_version=3).to_settings(), 2**52))
    assert raised.fence_floor > 2**52
    assert raised == Limits(machine_version=3, fence_floor=raised.fence_floor)


@pytest.mark.deep
def test_every_database_step_times_out(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    """A starting server retries at the next host; a restore fails with a message."""
    said: list[str] = []
    monkeypatch.setattr(connecting, "SILENCE_S", 1)
    monkeypatch.setattr(snapshots.log, "warning", lambda text, *values: said.append(text % values))
    with BlackHole(postgres, b"INSERT INTO dthreading_snapshot") as black_hole:
        url = f"host={black_hole.host},{postgres.primary.data} user=postgres connect_timeout=60"
        machine = Machine(Configuration("former", 1, (), settings_of()))
        with pytest.raises(FatalError, match="has not answered within 1 s"):
            snapshots.restore(url, machine, "former", 0)
        for word in (b"INTO dthreading_group", b"SET jit", b"SELECT format", b"SELECT contents", b"dthreading_server"):
            black_hole.word = word
            said.clear()
            assert snapshots.join_group(Tables(url), MemoryStorage(), "here:1", [])
            has_retried = "waiting for the database: it has not answered within 1 s" in said
            assert has_retried == (word != b"SET jit")  # while it connects, the dialer itself goes on to the next host
