# SPDX-License-Identifier: Apache-2.0
"""The table of faults in docs/postgres.md, row by row, against a real PostgreSQL."""

import contextlib
import http.client
import re
import shlex
import signal
import subprocess
import sys
from http import HTTPStatus
from typing import Any

import pytest

from replicas.daemon.process.exits import ExitCode
from tests.replicas.postgres.lock_holder import Holder, Start, waiting
from tests.replicas.postgres.postgres import BlackHole, Postgres, Servers, programs

pytestmark = pytest.mark.deep


RENEWED = "all sessions have ended"


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_leader_exit_loses_nothing(group: Servers, program: Start, how: str) -> None:
    """A client that was configured with only the leader's address moves to the other server."""
    leader = group.leader()
    holder = Holder(program, group, DTHREADING_SERVERS=leader.address)
    getattr(group, how)(leader)
    holder.has_lost_nothing()


def test_killing_all_servers_loses_nothing(group: Servers, program: Start) -> None:
    holder = Holder(program, group)
    group.kill()
    group.start()
    holder.has_lost_nothing()


def test_paused_leader_is_replaced(short_timeouts: Servers, program: Start) -> None:
    """When the old leader resumes, it decides nothing from its stale state."""
    leader = short_timeouts.leader()
    holder = Holder(program, short_timeouts)
    short_timeouts.pause(leader)
    other = program(short_timeouts, DTHREADING_SERVERS=short_timeouts.leader().address)
    assert other("put([5])") is None
    holder.items.append(5)
    short_timeouts.resume(leader)
    assert holder.does("jobs.qsize()") == 6
    holder.has_lost_nothing()


def test_leader_partitioned_from_database(postgres: Postgres, short_timeouts: Servers, program: Start) -> None:
    """Its clients can still reach it."""
    with BlackHole(postgres, None) as black_hole:
        short_timeouts.stop()
        short_timeouts.terms.database = f"host={black_hole.host} user=postgres"
        former, other = short_timeouts.nodes
        former.start()
        holder = Holder(program, short_timeouts)
        short_timeouts.terms.database = postgres.url
        other.start()
        black_hole.word = b""
        short_timeouts.until(lambda: other.ask("status")["role"] == "leader")
        holder.has_lost_nothing()


def test_frozen_database_is_reported_and_servers_can_stop(
    postgres: Postgres, short_timeouts: Servers, program: Start
) -> None:
    """A server that starts meanwhile reports it too."""
    holder = Holder(program, short_timeouts)
    leader, follower = short_timeouts.leader(), short_timeouts.follower()
    with postgres.frozen():
        assert leader.stop() == 0
        leader.start(wait=False)
        short_timeouts.until(
            lambda: "has not answered" in follower.log() and "waiting for the database" in leader.log()
        )
    leader.wait_ready()
    holder.has_lost_nothing()


@pytest.mark.parametrize("word", [b"PREPARE", b"dthreading_read\0"], ids=["while it connects", "in a request"])
def test_silent_database_host_is_skipped(postgres: Postgres, program: Start, word: bytes) -> None:
    with (
        BlackHole(postgres, word) as black_hole,
        Servers(f"host={black_hole.host},{postgres.primary.data} user=postgres connect_timeout=60", 1) as group,
    ):
        Holder(program, group).has_lost_nothing()
        assert "has not answered" in group.logs()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGQUIT], ids=["in order", "by a crash"])
def test_database_restart_loses_nothing(postgres: Postgres, group: Servers, program: Start, number: int) -> None:
    holder = Holder(program, group)
    postgres.primary.stop(number)
    postgres.primary.start()
    holder.has_lost_nothing()


def test_database_outage_longer_than_lease(postgres: Postgres, group: Servers, program: Start) -> None:
    """The holder gets LockLost, `status` gives the reason, a starting server waits, and the group recovers."""
    holder = Holder(program, group, DTHREADING_LEASE="10")
    late = group.follower()
    postgres.primary.stop()
    group.kill(late)
    late.start(wait=False)
    # Until the leader has noticed, it would answer a release early.
    group.until(lambda: "cannot use the database" in group.command("status").stderr)
    assert holder.does("lock.release()") == "LockLost"
    group.until(lambda: "waiting for the database" in late.log())
    postgres.primary.start()
    late.wait_ready()
    assert holder.does("lock.acquire()") is True
    assert holder.does("drain()") == holder.items


def probe(log: str, path: str) -> int:
    """Returns the HTTP status of a path at the address that the log names last."""
    address = re.findall(r"metrics at http://(\S+)/metrics", log)[-1]
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def test_server_that_waits_for_its_database_is_healthy_but_not_ready(postgres: Postgres) -> None:
    with Servers(postgres.url, 1, options=("--metrics", "127.0.0.1:0")) as group:
        group.kill()
        postgres.primary.stop()
        (server,) = group.nodes
        server.start(wait=False)
        group.until(lambda: "waiting for the database" in server.log())
        assert probe(server.log(), "/healthz") == HTTPStatus.OK
        assert probe(server.log(), "/readyz") == probe(server.log(), "/metrics") == HTTPStatus.SERVICE_UNAVAILABLE
        postgres.primary.start()
        server.wait_ready()
        assert probe(server.log(), "/healthz") == probe(server.log(), "/metrics") == HTTPStatus.OK
        group.until(lambda: probe(server.log(), "/readyz") == HTTPStatus.OK)


def test_synchronous_failover_with_leader_crash(postgres: Postgres, short_timeouts: Servers, program: Start) -> None:
    """Nothing is lost, but no server can know that."""
    postgres.add_standby(synchronous=True)
    holder = Holder(program, short_timeouts)
    short_timeouts.kill()
    postgres.fail_over()
    short_timeouts.start()
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items


def accept_loss(group: Servers, node: Any) -> None:
    """Checks that the server exits with 5, and runs the command that it names."""
    assert node.wait() == ExitCode.DATA_GONE
    command = node.log().splitlines()[-1].split("`")[1]
    assert "--recover-database" in command
    for answer, code in ("no", ExitCode.REFUSED), ("lose", 0):
        done = subprocess.run(shlex.split(command), input=answer, text=True, capture_output=True, check=False)
        assert done.returncode == code, done.stderr
    group.kill()


def test_point_in_time_recovery_of_a_synchronous_pair_is_accepted_once(
    postgres: Postgres, group: Servers, program: Start
) -> None:
    postgres.add_standby(synchronous=True)
    holder = Holder(program, group)
    postgres.copy("--write-recovery-conf")
    group.kill()
    postgres.fail_over()
    command = [sys.executable, "-m", "replicas.cli", "--database", postgres.url, "--recover-database", "--yes"]
    for code, said in (0, "the loss is accepted"), (ExitCode.REFUSED, "nothing was done"):
        done = subprocess.run(command, text=True, capture_output=True, check=False)
        assert (done.returncode, said in done.stdout + done.stderr) == (code, True), done.stderr
    group.start()
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items


@pytest.mark.parametrize("what", ["standby", "backup", "backup of former servers"])
def test_leader_rewrites_entries_lost_by_database(
    postgres: Postgres, group: Servers, program: Start, what: str
) -> None:
    """The rewritten entries are durable: servers that never saw them find them."""
    if what == "standby":
        postgres.add_standby(synchronous=False)
        postgres.standby.stop(signal.SIGINT)
    elif what == "backup":
        postgres.copy()
    else:
        postgres.copy("--write-recovery-conf")
        group.restart()
    holder = Holder(program, group)
    postgres.fail_over()
    holder.puts()
    assert "this replica has written it back" in group.logs()
    assert all(node.alive for node in group.nodes)
    group.kill()
    group.start()
    holder.has_lost_nothing()


def test_server_started_after_old_backup_does_not_reuse_leader_id(
    postgres: Postgres, group: Servers, program: Start
) -> None:
    postgres.copy("--write-recovery-conf")
    group.stop()
    leader, new_server = group.nodes
    leader.start()
    holder = Holder(program, group)
    replica = leader.ask("status")["replica"]
    group.pause(leader)
    postgres.fail_over()
    is_past = f"SELECT now() > founded + interval '{replica} s' FROM dthreading_group"  # no restore is so fast
    group.until(lambda: postgres.primary.ask(is_past))
    known = postgres.primary.ask("SELECT max(id) FROM dthreading_server")
    new_server.start(wait=False)
    group.until(lambda: postgres.primary.ask("SELECT max(id) FROM dthreading_server") > known)
    assert postgres.primary.ask("SELECT max(id) FROM dthreading_server") > replica
    group.resume(leader)
    holder.has_lost_nothing()


def test_dump_restored_under_open_connections(postgres: Postgres, group: Servers, program: Start) -> None:
    """The leader records that the tables are new; otherwise the next server would take them for a copy."""
    place = ("-h", postgres.primary.data, "-U", "postgres", "-d", "postgres")
    dump = subprocess.check_output([f"{programs()}/pg_dump", *place, "--format=custom"])
    holder = Holder(program, group)
    subprocess.run([f"{programs()}/pg_restore", *place, "--clean", "--single-transaction"], input=dump, check=True)
    holder.puts()
    assert postgres.primary.ask("SELECT system LIKE '%/' || tableoid FROM dthreading_group")
    group.restart()
    holder.has_lost_nothing()


def test_asynchronous_failover_with_leader_crash(postgres: Postgres, short_timeouts: Servers, program: Start) -> None:
    """What the other server has read is kept, and all sessions end. The standby was synchronous at first."""
    postgres.add_standby(synchronous=True)
    postgres.add_standby(synchronous=False)
    postgres.standby.stop(signal.SIGINT)
    holder = Holder(program, short_timeouts)
    leader, slot = short_timeouts.leader(), postgres.primary.ask("SELECT max(last) FROM dthreading_log")
    short_timeouts.until(lambda: all(node.ask("status")["applied"] >= slot for node in short_timeouts.nodes))
    short_timeouts.pause(leader)
    postgres.primary.stop()
    short_timeouts.kill(leader)
    postgres.fail_over()
    (follower,) = (node for node in short_timeouts.nodes if node is not leader)
    accept_loss(short_timeouts, follower)
    short_timeouts.start()
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items


@pytest.mark.parametrize("what", ["standby", "volume"])
def test_database_rollback_with_no_live_server(
    postgres: Postgres, short_timeouts: Servers, program: Start, what: str
) -> None:
    """Later entries are lost, but no fence is repeated. A restored volume must be reported by the operator."""
    holder = Holder(program, short_timeouts)
    if what == "standby":
        postgres.add_standby(synchronous=False)
        postgres.standby.stop(signal.SIGINT)
    else:
        postgres.copy()
    holder.fence = holder.does("[lock.release(), lock.acquire(), lock.fence][-1]")
    holder.puts()
    short_timeouts.kill()
    postgres.fail_over()
    if what == "volume":
        postgres.primary.ask("UPDATE dthreading_group SET system = 'restored', leader = 0")
    else:
        accept_loss(short_timeouts, short_timeouts.nodes[0].start(wait=False))
    short_timeouts.start()
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items[:5]
    assert RENEWED in short_timeouts.logs()


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE dthreading_log SET chain = chain # 1",
        "UPDATE dthreading_log SET entries = substr(entries, 1, 5)",
        "DELETE FROM dthreading_log",
    ],
    ids=["chain", "truncated", "missing"],
)
def test_corrupt_batch_with_no_live_server(
    postgres: Postgres, short_timeouts: Servers, program: Start, damage: str
) -> None:
    """Each start fails with the same message, and its advice works."""
    holder = Holder(program, short_timeouts)
    assert holder.does("jobs.qsize()") == 5
    sound = postgres.primary.ask("SELECT max(last) FROM dthreading_log")
    holder.puts()
    short_timeouts.kill()
    postgres.primary.ask(f"{damage} WHERE first = {sound + 1}")
    node = short_timeouts.nodes[0]
    for _ in range(2):
        short_timeouts.until(
            lambda: node.start(wait=False).wait() == 2
        )  # with 1 if a busy machine has cost it a connection
        message = node.log().splitlines()[-1]
        assert f"is damaged after slot {sound}" in message
    postgres.primary.ask(message.split("`")[1])
    short_timeouts.start()
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items[:5]


def test_replaced_primary_confirms_nothing(postgres: Postgres, group: Servers, program: Start) -> None:
    """Even a read, which writes no row, waits for the standby that has replaced the primary."""
    postgres.add_standby(synchronous=True)
    holder = Holder(program, group)
    postgres.standby.promote()
    postgres.primary.until(lambda: not postgres.primary.ask("SELECT count(*) FROM pg_stat_replication"))
    holder.does.begin("jobs.qsize()")
    group.until(lambda: waiting(postgres, "SyncRep"))
    postgres.fail_over()
    assert holder.does.result() == 5
    holder.has_lost_nothing()


def test_pg_dump_blocks_nothing(postgres: Postgres, group: Servers, program: Start) -> None:
    """Appends, starting servers and snapshots all proceed."""
    with postgres.dumping():
        holder = Holder(program, group)
        group.restart()
        assert group.command("backup", group.directory / "backup").returncode == 0
        group.until(lambda: postgres.primary.ask("SELECT slot > 1 FROM dthreading_group"))
        holder.has_lost_nothing()


def test_failover_that_ends_sessions_is_not_blamed_on_operator(postgres: Postgres) -> None:
    with Servers(postgres.url, 1) as group:
        postgres.add_standby(synchronous=True)
        with group.keeper.start(
            [sys.executable, "-m", "dthreading.commands", "lock", "a", "--", "sh", "-c", "echo has; read line"],
            env=group.client_environment(DTHREADING_LEASE="120"),
            text=True,
            **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        ) as holder:
            assert holder.stdout.readline() == "has\n"
            group.kill()
            postgres.fail_over()
            group.start()
            said = holder.stderr.read()
        assert "operator" not in said
        assert "database has lost entries" in said
        assert "its session is over" in said
        assert group.leader().ask("status")["database_renewed"] == 1
