# SPDX-License-Identifier: Apache-2.0
"""Uploads of snapshots that take long, against a real PostgreSQL."""

import contextlib
from collections.abc import Iterator

import pytest

from tests.replicas.postgres.lock_holder import Holder, Start, waiting
from tests.replicas.postgres.postgres import Postgres, Servers
from tests.replicas.postgres.slow_link import standby_behind_link

pytestmark = pytest.mark.deep

MB = 1_000_000
TERM = "SELECT term FROM dthreading_group"
LAG_BYTES = "SELECT pg_current_wal_lsn() - flush_lsn FROM pg_stat_replication"

# The warnings keep the connection from falling silent, so that no timeout ends the upload.
HOLD_UPLOADS = """
    CREATE SEQUENCE uploads;
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM nextval('uploads');
        WHILE NOT pg_try_advisory_xact_lock(1) LOOP RAISE WARNING 'held'; PERFORM pg_sleep(0.2); END LOOP;
        RETURN NEW;
    END $$;
    CREATE TRIGGER hold BEFORE INSERT ON dthreading_snapshot FOR EACH ROW WHEN (NEW.part = 1) EXECUTE FUNCTION hold();
    SELECT pg_advisory_lock(1)"""

RECORD_DELETES = """
    CREATE TABLE deletes (id bigint);
    CREATE FUNCTION record_delete() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO deletes VALUES (txid_current());
        RETURN NULL;
    END $$;
    CREATE TRIGGER record_delete AFTER DELETE ON dthreading_log FOR EACH ROW EXECUTE FUNCTION record_delete();
    CREATE TRIGGER record_delete AFTER DELETE ON dthreading_snapshot FOR EACH ROW EXECUTE FUNCTION record_delete()"""


def back_up(postgres: Postgres, group: Servers) -> int:
    """Makes the leader write a snapshot, and returns a slot that it includes."""
    slot = postgres.primary.ask("SELECT max(last) FROM dthreading_log")
    result = group.command("backup", group.directory / "backup", servers=group.leader().address)
    assert result.returncode == 0, result.stderr
    return slot


def is_saved(postgres: Postgres, slot: int) -> bool:
    """Whether the group's snapshot includes `slot`, and no part of another snapshot is left."""
    statement = f"SELECT bool_and(slot >= {slot} AND name = snapshot) FROM dthreading_group, dthreading_snapshot"
    return postgres.primary.ask(statement)


@contextlib.contextmanager
def unfinished_upload(postgres: Postgres, group: Servers) -> Iterator[int]:
    """Starts an upload that lasts as long as the block, and yields a slot of its snapshot."""
    with postgres.primary.connect() as connection:
        connection.execute(HOLD_UPLOADS)
        slot = back_up(postgres, group)
        group.until(lambda: waiting(postgres, "PgSleep"))
        yield slot


def test_saving_large_state_does_not_outrun_slow_standby(postgres: Postgres, group: Servers, program: Start) -> None:
    """After a checkpoint, deleting the former snapshot and the log each write as much as the upload does."""
    with standby_behind_link(postgres) as link:
        holder = Holder(program, group)
        group.store(megabytes=20)
        former = back_up(postgres, group)
        group.until(lambda: is_saved(postgres, former))
        holder.puts()
        postgres.primary.ask("CHECKPOINT")
        term, lags = postgres.primary.ask(TERM), []
        link.bytes_per_s = 4 * MB
        slot = back_up(postgres, group)

        def is_log_deleted() -> bool:
            first = postgres.primary.ask("SELECT min(first) FROM dthreading_log")
            lags.append(postgres.primary.ask(LAG_BYTES))
            return first > former

        group.until(is_log_deleted, 120)
        assert max(lags) < 10 * MB  # two steps of the largest size
        assert is_saved(postgres, slot)
        holder.puts()
        assert postgres.primary.ask(TERM) == term
        postgres.fail_over()
        holder.puts()
        assert "has written it back" not in group.logs()
        group.kill()
        group.start()
        holder.has_lost_nothing()


def test_backups_do_not_wait_for_upload_and_only_newest_snapshot_follows(
    postgres: Postgres, group: Servers, program: Start
) -> None:
    holder = Holder(program, group)
    with unfinished_upload(postgres, group):
        for _ in range(3):
            holder.puts()
            slot = back_up(postgres, group)
    group.until(lambda: is_saved(postgres, slot))
    assert postgres.primary.ask("SELECT last_value FROM uploads") == 2


@pytest.mark.parametrize("cause", ["cut", "new standby", "failover"])
def test_next_term_does_not_wait_for_upload_and_repeats_it(postgres: Postgres, program: Start, cause: str) -> None:
    with Servers(postgres.url, 1, options=("--election-ms", "3000")) as group:
        holder = Holder(program, group)
        if cause == "failover":
            postgres.add_standby(synchronous=True)
        with unfinished_upload(postgres, group) as slot:
            term = postgres.primary.ask(TERM)
            if cause == "cut":
                postgres.cut("pid IN (SELECT backend FROM dthreading_server)")
            elif cause == "new standby":
                postgres.add_standby(synchronous=True)
            else:  # the old primary keeps the upload's connection open
                postgres.standby.promote()
                postgres.primary.set("default_transaction_read_only", "on")
                postgres.cut("pid IN (SELECT backend FROM dthreading_server)")
                postgres.primary, postgres.standby = postgres.standby, postgres.primary
            group.until(lambda: postgres.primary.ask(TERM) > term)
            last = postgres.primary.ask("SELECT max(last) FROM dthreading_log")
            holder.does.begin("lock.release(), lock.acquire()")
            group.until(lambda: postgres.primary.ask("SELECT max(last) FROM dthreading_log") > last)
            assert holder.does.result() == (None, True)
        group.until(lambda: is_saved(postgres, slot))
        assert "was not saved" not in group.logs()
        group.restart()
        holder.has_lost_nothing()


def test_without_standby_each_table_is_cleared_by_one_statement(postgres: Postgres) -> None:
    """Where each commit is slow, a statement for each row would not keep up with a busy log."""
    with Servers(postgres.url, 1, options=("--election-ms", "3000")) as group:
        group.store(megabytes=6)
        former = back_up(postgres, group)
        group.until(lambda: is_saved(postgres, former))
        with postgres.primary.connect() as connection:
            connection.execute(RECORD_DELETES)
        group.store(megabytes=1)
        back_up(postgres, group)
        group.until(lambda: postgres.primary.ask("SELECT min(first) FROM dthreading_log") > former)
        assert postgres.primary.ask("SELECT count(DISTINCT id) FROM deletes") == 2


def test_parts_left_by_stopped_leader_are_deleted_before_next_upload(postgres: Postgres) -> None:
    with Servers(postgres.url, 1, options=("--election-ms", "3000")) as group, unfinished_upload(postgres, group):
        group.stop(group.leader())
        group.start()
        back_up(postgres, group)
        group.until(lambda: postgres.primary.ask("SELECT last_value FROM uploads") > 1)
        assert postgres.primary.ask("SELECT count(DISTINCT name) FROM dthreading_snapshot") == 2
