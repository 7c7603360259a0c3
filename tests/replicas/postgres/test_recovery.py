# SPDX-License-Identifier: Apache-2.0
"""`--recover-database`: a bug keeps every server from starting, and the printed cure is followed."""

from collections.abc import Iterator

import pytest

from tests.replicas.postgres.postgres import Postgres
from tests.system.damage.host import Host, Result, Server, new_host
from tests.system.damage.planted_bugs import BUGS, FILL, FILLED, MAKE_FAULTY, READ, BuggyHost, refusal_of
from tests.system.damage.test_snapshot_alarm import Operator
from tests.system.programs import until

STATE = """SELECT concat_ws(' ',
    (SELECT id FROM {0}dthreading_group), (SELECT md5(string_agg(entries, '' ORDER BY last)) FROM {0}dthreading_log),
    (SELECT md5(string_agg(contents, '' ORDER BY name, part)) FROM {0}dthreading_snapshot))"""


@pytest.fixture
def host() -> Iterator[Host]:
    with new_host() as made:
        made.prefix = []  # the database's socket is in a folder of its own user
        yield made


def serve(host: Host, *source: object) -> Server:
    return host.serve(*source, "--listen", host.address(1), "--election-ms", 1000)


def recover(host: Host, url: str, told: str = "lose\n") -> Result:
    return host.run(host.python, "-m", "replicas.cli", "--database", url, "--recover-database", told=told)


def stop_servers(host: Host, postgres: Postgres) -> None:
    host.close()
    backends = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'dthreading-server%'"
    until(lambda: not postgres.primary.ask(backends))


def break_state(buggy: BuggyHost, postgres: Postgres, *source: object) -> str:
    """Returns the refusal of a server's next start."""
    server = serve(buggy.host, *source)
    assert server.has_started()
    buggy.break_state([server], buggy.host.address(1))
    if buggy.bug == "load":
        until(lambda: postgres.primary.ask("SELECT slot > 1 FROM dthreading_group"))
    stop_servers(buggy.host, postgres)
    refusal = refusal_of(serve(buggy.host, *source))
    stop_servers(buggy.host, postgres)
    return refusal


@pytest.mark.parametrize("bug", BUGS)
def test_cure_loses_only_the_fault_and_keeps_the_former_rows(host: Host, postgres: Postgres, bug: str) -> None:
    buggy = BuggyHost(host, bug)
    refusal = break_state(buggy, postgres, "--database", postgres.url)
    before = postgres.primary.ask(STATE.format(""))
    assert "nothing was done" in recover(host, postgres.url, told="no\n").output
    assert postgres.primary.ask(STATE.format("")) == before
    assert "damaged_1_dthreading_log" in buggy.follow_cure(refusal)
    assert postgres.primary.ask(STATE.format("damaged_1_")) == before
    assert serve(host, "--database", postgres.url).has_started()
    assert buggy.program(READ, host.address(1)) == FILLED


@pytest.mark.deep
def test_cure_names_the_file_that_has_the_password(host: Host, postgres: Postgres) -> None:
    config = host.home / "server.toml"
    config.write_text(f'database = "{postgres.url} password=hidden"\n')
    buggy = BuggyHost(host, "load")
    refusal = break_state(buggy, postgres, "--config", config)
    assert "hidden" not in refusal
    buggy.follow_cure(refusal)
    assert serve(host, "--config", config).has_started()
    assert buggy.program(READ, host.address(1)) == FILLED


@pytest.mark.deep
def test_role_that_may_create_no_table_changes_nothing(host: Host, postgres: Postgres) -> None:
    break_state(BuggyHost(host, "load"), postgres, "--database", postgres.url)
    postgres.primary.ask(
        "REVOKE CREATE ON SCHEMA public FROM PUBLIC; CREATE ROLE locks LOGIN;"
        " GRANT ALL ON ALL TABLES IN SCHEMA public TO locks"
    )
    before = postgres.primary.ask(STATE.format(""))
    refused = recover(host, f"{postgres.url} user=locks dbname=postgres")
    assert refused.code == 2
    assert "as a role that may create tables" in refused.output
    assert postgres.primary.ask(STATE.format("")) == before


@pytest.mark.deep
def test_server_starts_again_once_a_backup_has_shown_the_cause_to_another(host: Host, postgres: Postgres) -> None:
    """The other server has written no snapshot, so its status names nothing at first."""
    operator = Operator("load", host, host.address(1))
    first = serve(host, "--database", postgres.url)
    assert first.has_started()
    assert host.serve("--database", postgres.url, "--listen", host.address(2), "--election-ms", 1000).has_started()
    operator.program(FILL + MAKE_FAULTY)
    operator.command("backup", "first")
    until(lambda: postgres.primary.ask("SELECT slot > 1 FROM dthreading_group"))
    first.stop()
    assert "make a backup" in refusal_of(serve(host, "--database", postgres.url))

    operator.servers = host.address(2)
    operator.command("backup", "second")
    operator.follow(operator.wait_for_alarm())
    until(lambda: serve(host, "--database", postgres.url).has_started())
    assert operator.program(READ) == FILLED


def test_database_without_a_fault_is_left_alone(host: Host, postgres: Postgres) -> None:
    assert "holds no group" in recover(host, postgres.url).output
    assert not postgres.primary.ask("SELECT count(*) FROM pg_class WHERE relname = 'dthreading_group'")
    assert serve(host, "--database", postgres.url).has_started()
    assert host.run(host.python, "-c", FILL, servers=host.address(1)).code == 0
    assert f"is in use by the server at {host.address(1)}" in recover(host, postgres.url).output
    stop_servers(host, postgres)
    refused = recover(host, postgres.url)
    assert refused.code == 2
    assert "start its servers as before" in refused.output
