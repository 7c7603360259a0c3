# SPDX-License-Identifier: Apache-2.0
"""Connecting to the database: connection strings, certificates and poolers."""

import itertools
import os
import socket
import ssl
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest

from replicas.daemon.process.exits import FatalError
from replicas.postgres import connecting
from replicas.postgres.connecting import DatabaseDialer
from replicas.postgres.tables import Tables
from tests.replicas.postgres.gateways import pooler
from tests.replicas.postgres.postgres import BlackHole, Postgres


@pytest.mark.parametrize("password", ["x/hush", "hush/x", "12/hush", "x@hush", "x@y/hush"])
def test_malformed_url_error_hides_password(password: str) -> None:
    """libpq would take parts of it for the host, the port or the database, and name them in its errors."""
    with pytest.raises(FatalError, match="%2F") as refused:
        DatabaseDialer(f"postgresql://me:{password}@db/x")
    assert "hush" not in str(refused.value)


@pytest.mark.parametrize(
    "url", ["postgresql://me%40x:a%2F%40@db/x%40y", "postgresql://db:1/x?user=me@x", "postgresql://", "host=@abstract"]
)
def test_at_sign_outside_password_is_accepted(url: str) -> None:
    assert DatabaseDialer(url).name == ""


@pytest.mark.parametrize(
    ("variable", "known", "expected"), [(None, "python", "python"), (None, None, "usual"), ("own", "python", "own")]
)
def test_libpq_is_told_where_system_certificates_are(
    variable: str | None, known: str | None, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "usual").touch()
    paths = ssl.get_default_verify_paths()._replace(cafile=known, capath=None)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(connecting, "CERTIFICATE_BUNDLES", (tmp_path / "missing", tmp_path / "usual"))
    monkeypatch.setattr(os, "environ", {"SSL_CERT_FILE": variable} if variable else {})
    DatabaseDialer("postgresql://db/locks?sslrootcert=system")
    assert Path(os.environ["SSL_CERT_FILE"]).name == expected


@pytest.mark.deep
@pytest.mark.parametrize("round_robin", [0, 1])
def test_transaction_pooler_is_refused(postgres: Postgres, round_robin: int) -> None:
    with pooler(postgres, f"pool_mode = transaction\nserver_round_robin = {round_robin}") as url:
        with pytest.raises(FatalError, match="is a pooler"):
            Tables(url).set_up()
        assert postgres.primary.ask("SELECT to_regclass('dthreading_group')") is None


@pytest.mark.deep
def test_busy_transaction_pooler_is_refused_and_keeps_no_setting(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another application has the first backend during every second pair of our statements."""
    settings = "SELECT name, setting FROM pg_settings"
    turns = itertools.cycle(["", "", "BEGIN", "", "COMMIT", "", "BEGIN", "", "COMMIT"])
    first_row = connecting.first_row

    def after_application(connection: connecting.DatabaseConnection, statement: str) -> object:
        if turn := next(turns):
            application.execute(turn)
        return first_row(connection, statement)

    monkeypatch.setattr(connecting, "first_row", after_application)
    with (
        pooler(postgres, "pool_mode = transaction\ndefault_pool_size = 2") as url,
        psycopg.connect(url, autocommit=True, prepare_threshold=None) as application,
    ):
        before = application.execute(settings).fetchall()
        with pytest.raises(FatalError, match="is a pooler"):
            DatabaseDialer(url).connect().close()
        application.rollback()
        with psycopg.connect(url) as one, psycopg.connect(url) as two:  # their transactions take both backends
            assert one.execute(settings).fetchall() == two.execute(settings).fetchall() == before


@pytest.mark.deep
def test_pooler_restarted_in_transaction_mode_is_refused(postgres: Postgres) -> None:
    with pooler(postgres, "pool_mode = session") as url:
        tables = Tables(url)
        tables.set_up()
    with pooler(postgres, "pool_mode = transaction"), pytest.raises(FatalError, match="is a pooler"):
        tables.connect_log(1, "here:1")[0].close()


@pytest.mark.parametrize(
    ("variable", "url", "seconds"), [("", "", "2"), ("20", "", "20"), ("20", "connect_timeout=5", "5")]
)
def test_connect_timeout_comes_from_url_then_variable(
    monkeypatch: pytest.MonkeyPatch, variable: str, url: str, seconds: str
) -> None:
    monkeypatch.setenv("PGCONNECT_TIMEOUT", variable)
    assert DatabaseDialer(f"host=db {url}")._parameters["connect_timeout"] == seconds


@pytest.mark.parametrize(
    ("url", "mistake"),
    [
        ("postgresql://me:hush@db/x?schema=a", 'invalid URI query parameter: "schema"'),
        ("postgresql://me:hush@db/x?options=-ca=b", 'separator "=" in URI query parameter: "options"'),
        ("postgresql://me:hushpass@db/compass?schema=a", '"schema"'),
        ("host=db password=hush ssl_mode=require", '"ssl_mode"'),
        ("hots=db password=hush", 'invalid connection option "hots"'),
        ("postgresql://me:50%hush@db/x", "percent-encoded"),
        ('postgresql://me:="hush"%\nhush@db/x', "percent-encoded"),
        ("postgresql://me:hush@[::1/x", 'matching "]"'),
        ("postgresql://me:hush@[::1]x/x", "unexpected character"),
        ("postgresql://me:a/b?hush=c@db/x", "invalid URI query parameter"),
        ("postgresql://db/x?password=a&hush=b", "invalid URI query parameter"),
        ("postgresql+psycopg://me:hush@db/x?a=b", "invalid connection option"),
        ("password=a hush", 'missing "="'),
        ("password=a hush=b", "invalid connection option"),
        ("password='hush", "unterminated"),
    ],
)
def test_malformed_url_error_names_the_mistake(url: str, mistake: str) -> None:
    with pytest.raises(FatalError) as refused:
        DatabaseDialer(url)
    assert mistake in str(refused.value)
    assert "hush" not in str(refused.value)


def host_reached(dialer: DatabaseDialer) -> Path:
    with dialer.connect() as connection:
        return Path(connection.info.host)


@pytest.mark.deep
def test_failover_behind_poolers_is_followed_only_after_the_promotion(postgres: Postgres) -> None:
    old, new = postgres.primary, postgres.standby
    postgres.copy("--write-recovery-conf")
    new.start()
    with pooler(postgres, "query_wait_timeout = 3"), pooler(postgres, "", new):
        dialer = DatabaseDialer(f"host={new.data},{old.data} port=6432 user=postgres connect_timeout=60")
        assert host_reached(dialer) == old.data
        old.stop()
        with pytest.raises(psycopg.OperationalError, match="read-only"):
            host_reached(dialer)
        new.promote()
        assert host_reached(dialer) == new.data


@pytest.mark.deep
def test_timeouts_of_the_role_are_turned_off(postgres: Postgres) -> None:
    """`transaction_timeout` exists only from PostgreSQL 17 on."""
    timeouts = "FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout')"
    names = postgres.primary.ask(f"SELECT array_agg(name) {timeouts}")
    for name in names:
        postgres.primary.ask(f"ALTER ROLE postgres SET {name} = '1h'")
    with DatabaseDialer(postgres.url).connect() as connection:
        assert dict(connection.execute(f"SELECT name, setting {timeouts}")) == dict.fromkeys(names, "0")


@pytest.mark.deep
def test_read_only_primary_is_not_used(postgres: Postgres) -> None:
    with pytest.raises(psycopg.OperationalError, match="read-only"):
        host_reached(DatabaseDialer(f"{postgres.url} options=-cdefault_transaction_read_only=on"))


@pytest.mark.deep
@pytest.mark.parametrize("source", ["service", "PGSERVICE", "PGHOST"])
def test_silent_host_outside_the_url_is_tried_last(
    postgres: Postgres, source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with BlackHole(postgres, None) as first:
        hosts = f"{first.host},{postgres.primary.data}"
        (tmp_path / "services").write_text(f"[locks]\nhost={hosts}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        url = "user=postgres connect_timeout=60"
        if source == "service":
            url += " service=locks"
        else:
            monkeypatch.setenv(source, hosts if source == "PGHOST" else "locks")
        dialer = DatabaseDialer(url)
        with dialer.connect() as one, dialer.connect() as two:
            assert one.info.host == two.info.host == str(first.host)
            one.fell_silent()
            two.fell_silent()
        assert host_reached(dialer) == postgres.primary.data


def test_each_address_of_a_name_is_tried_and_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*, hostaddr: str = "", **_: object) -> None:
        raise psycopg.OperationalError(f"{hostaddr} refuses")

    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (f"127.0.0.{last}", 1)) for last in (1, 2)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    monkeypatch.setattr(connecting.DatabaseConnection, "connect", refuse)
    with pytest.raises(psycopg.OperationalError, match=r"0\.1 refuses.*0\.2 refuses"):
        DatabaseDialer("host=db").connect()


class DialedError(Exception):
    """Takes the place of a connection, so that nothing is sent."""


@pytest.fixture
def no_network(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The name `near` has a loopback address, and the service `safe` has an sslmode."""

    def resolve(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.1.1" if host == "near" else "192.0.2.1", port))]

    (tmp_path / "services").write_text("[plain]\nhost=far\n[safe]\nhost=far\nsslmode=verify-full\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.delenv("PGSSLMODE", raising=False)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(DatabaseDialer, "_open", Mock(side_effect=DialedError))


@pytest.mark.usefixtures("no_network")
@pytest.mark.parametrize(
    "url",
    ["postgresql://far/x", "host=near,far", "hostaddr=192.0.2.1", "host=near hostaddr=192.0.2.1", "service=plain"],
)
def test_remote_host_is_refused_without_an_sslmode(url: str) -> None:
    with pytest.raises(FatalError, match=r"is on another host.*sslmode=verify-full"):
        DatabaseDialer(url).connect()


@pytest.mark.usefixtures("no_network")
@pytest.mark.parametrize(
    "url",
    ["host=far sslmode=disable", "host=far sslmode=prefer", "service=safe", "host=near", "host=::1", "host=/run", ""],
)
def test_local_host_or_chosen_sslmode_is_accepted(url: str) -> None:
    with pytest.raises(DialedError):
        DatabaseDialer(url).connect()


@pytest.mark.usefixtures("no_network")
def test_environment_may_name_the_host_and_the_sslmode(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGHOST", "far")
    with pytest.raises(FatalError, match="the database at far is on another host"):
        DatabaseDialer("dbname=x").connect()
    monkeypatch.setenv("PGSSLMODE", "require")
    with pytest.raises(DialedError):
        DatabaseDialer("dbname=x").connect()
