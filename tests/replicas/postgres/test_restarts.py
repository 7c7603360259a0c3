# SPDX-License-Identifier: Apache-2.0
"""A real PostgreSQL that is restarted as Patroni does it, and the promotions that must not be mistaken for that."""

import shutil
import signal
import subprocess
from collections.abc import Iterator

import pytest

from replicas.daemon.process.exits import ExitCode
from tests.replicas.postgres.lock_holder import Holder, Start
from tests.replicas.postgres.postgres import Instance, Postgres, Servers

pytestmark = pytest.mark.deep


@pytest.fixture
def server(postgres: Postgres) -> Iterator[Servers]:
    """One server, whose role has no special rights."""
    if int(postgres.primary.ask("SHOW server_version_num")) < 150_000:
        pytest.skip("this PostgreSQL discards its statistics whenever it starts as a standby")
    postgres.primary.ask("CREATE ROLE locks LOGIN; GRANT CREATE ON SCHEMA public TO locks")
    url = f"{postgres.url} user=locks dbname=postgres"
    with Servers(url, 1, options=("--heartbeat-ms", "50", "--election-ms", "200")) as made:
        yield made


def start_as_patroni_does(instance: Instance) -> None:
    (instance.data / "standby.signal").touch()
    instance.start()
    instance.promote()


def wait_for_note(postgres: Postgres, *, has_standbys: bool) -> None:
    """Waits until the server has noted whether the primary has standbys."""
    statement = f"SELECT (process = 'has standbys') = {has_standbys} FROM dthreading_server WHERE id = 0"
    postgres.primary.until(lambda: postgres.primary.ask(statement))


def assert_refuses_to_serve(server: Servers) -> None:
    assert server.nodes[0].start(wait=False).wait() == ExitCode.DATA_GONE
    assert "Patroni" in server.logs().splitlines()[-1]


@pytest.mark.parametrize("first", ["server", "database"])
def test_servers_go_on_after_clean_restarts(postgres: Postgres, server: Servers, program: Start, first: str) -> None:
    """A host that reboots may stop its services in either order, and may do so twice before a server starts."""
    holder = Holder(program, server)
    for restarts in 1, 2:
        if first == "server":
            server.stop()
        for _ in range(restarts):
            postgres.primary.stop(signal.SIGINT)
            server.kill()
            start_as_patroni_does(postgres.primary)
        server.start()
        holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items
    assert "all sessions have ended" in server.logs()


def test_running_leader_keeps_its_sessions(postgres: Postgres, server: Servers, program: Start) -> None:
    holder = Holder(program, server)
    postgres.primary.stop(signal.SIGINT)
    start_as_patroni_does(postgres.primary)
    holder.has_lost_nothing()


@pytest.mark.parametrize("what", ["base backup", "lagging standby", "copy of the files"])
def test_older_copy_from_a_clean_stop_of_the_server_is_refused(
    postgres: Postgres, server: Servers, program: Start, what: str
) -> None:
    """The copy has exactly the rows that a restarted primary would have, and is even shut down cleanly."""
    holder = Holder(program, server)
    server.stop()
    copy = postgres.standby
    if what == "copy of the files":  # a standby that was made from the stopped primary, and has its statistics
        postgres.primary.stop(signal.SIGINT)
        subprocess.run([str(shutil.which("cp")), "-a", postgres.primary.data, copy.data], check=True)
        with (copy.data / "postgresql.auto.conf").open("a") as settings:
            settings.write(f"primary_conninfo = 'host={postgres.primary.data} user=postgres'\n")
        postgres.primary.start()
    else:
        postgres.copy(*["--write-recovery-conf"] * (what == "lagging standby"))
    (copy.data / "standby.signal").touch()
    copy.start()
    copy.stop(signal.SIGINT)
    server.start()
    holder.puts()
    server.stop()
    postgres.fail_over()
    assert_refuses_to_serve(server)


def test_former_primary_is_refused_after_a_switchover(postgres: Postgres, server: Servers, program: Start) -> None:
    """It was shut down cleanly too, but the group has gone on with a standby that joined during the leader's term."""
    holder = Holder(program, server)
    postgres.add_standby(synchronous=False)
    wait_for_note(postgres, has_standbys=True)
    postgres.primary.stop(signal.SIGINT)
    postgres.fail_over()
    holder.puts()
    server.kill()
    postgres.primary.stop()
    start_as_patroni_does(postgres.standby)
    assert_refuses_to_serve(server)


def test_promotion_after_a_crash_is_refused(postgres: Postgres, server: Servers) -> None:
    """A restored snapshot of the running database's volume looks the same."""
    server.stop()
    postgres.primary.stop()
    start_as_patroni_does(postgres.primary)
    assert_refuses_to_serve(server)


def test_only_physical_slots_count_as_standbys(postgres: Postgres, server: Servers) -> None:
    ask = postgres.primary.ask
    ask("ALTER SYSTEM SET wal_level = logical")
    postgres.primary.stop(signal.SIGINT)
    postgres.primary.start()
    ask("SELECT pg_create_logical_replication_slot('changes', 'pgoutput')")
    ask("SELECT pg_create_physical_replication_slot('absent')")
    wait_for_note(postgres, has_standbys=True)
    ask("SELECT pg_drop_replication_slot('absent')")
    wait_for_note(postgres, has_standbys=False)
    assert server.nodes[0].alive


def test_server_works_without_the_right_to_read_statistics(postgres: Postgres, server: Servers, program: Start) -> None:
    holder = Holder(program, server)
    postgres.primary.ask("REVOKE ALL ON pg_stat_archiver FROM PUBLIC")
    server.until(lambda: "permission denied" in server.logs())
    holder.has_lost_nothing()
