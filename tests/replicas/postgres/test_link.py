# SPDX-License-Identifier: Apache-2.0
"""The connection that carries the log's requests: failures to connect, and requests that hang or break off."""

from unittest.mock import Mock

import psycopg
import pytest

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.postgres.consensus.requests import Answer, ConnectionLost, Read
from replicas.postgres.link import PostgresLink
from tests.replicas.daemon.harness import ManualLoop
from tests.replicas.postgres.lock_holder import Holder, Start, waiting
from tests.replicas.postgres.postgres import Postgres, Servers


def test_failed_connect_loses_request_and_next_request_reconnects(loop: ManualLoop) -> None:
    answers: list[Answer] = []
    errors = [psycopg.OperationalError("no\n\troute"), psycopg.OperationalError("starting up")]
    link = PostgresLink(loop, 1, Mock(side_effect=errors), answers.append, pytest.fail)
    for expected in ("no route", "starting up"):
        link.ask(Read(0))
        assert not answers
        loop.until(lambda: answers)
        assert answers.pop() == ConnectionLost(expected)


def test_connection_whose_socket_cannot_be_duplicated_is_lost(loop: ManualLoop) -> None:
    """This happens when the connection has taken the process's last descriptor."""
    answers: list[Answer] = []
    connection = Mock(fileno=lambda: -1)
    PostgresLink(loop, 1, lambda: (connection, Mock()), answers.append, pytest.fail).ask(Read(0))
    assert loop.until(lambda: answers) == [ConnectionLost("[Errno 9] Bad file descriptor")]
    connection.close.assert_called_once()


def test_fatal_error_is_reported_instead_of_answer(loop: ManualLoop) -> None:
    refusals: list[FatalError] = []
    error = FatalError(ExitCode.FAILED, "another group")
    PostgresLink(loop, 1, Mock(side_effect=error), pytest.fail, refusals.append).ask(Read(0))
    assert loop.until(lambda: refusals) == [error]


@pytest.mark.deep
def test_connection_cut_before_commit(postgres: Postgres, group: Servers, program: Start) -> None:
    holder = Holder(program, group)
    with postgres.holding_appends():
        holder.does.begin("put([5])")
        group.until(lambda: postgres.cut("wait_event = 'relation'"))
    assert holder.does.result() is None
    holder.items.append(5)
    holder.has_lost_nothing()


@pytest.mark.deep
@pytest.mark.parametrize("how", ["pg_cancel_backend", "pg_terminate_backend"])
def test_commit_missing_on_standby_is_not_acknowledged(
    postgres: Postgres, group: Servers, program: Start, how: str
) -> None:
    """PostgreSQL reports success with a warning. Acknowledging that would lose the item with the primary."""
    postgres.add_standby(synchronous=True)
    holder = Holder(program, group)
    postgres.standby.stop()
    holder.does.begin("put([5])")
    (backend,) = group.until(lambda: waiting(postgres, "SyncRep"))
    postgres.primary.ask(f"SELECT {how}({backend})")
    group.until(lambda: "the connection to the database is lost: canceling" in group.logs())
    group.kill()  # a live leader would write the item back, and so hide an early acknowledgement
    postgres.fail_over()
    group.start()
    assert holder.does.result() == "OutcomeUnknown"
    holder.has_lost_its_session()
    assert holder.does("drain()") == holder.items


@pytest.mark.deep
def test_hung_requests_leave_no_backends(postgres: Postgres, short_timeouts: Servers) -> None:
    """Only the backend of a leader that died during a request stays, and it does not count as a heartbeat."""
    postgres.add_standby(synchronous=True)
    leader = short_timeouts.leader()
    postgres.standby.stop()
    seen = set(short_timeouts.until(lambda: waiting(postgres, "SyncRep")))
    short_timeouts.kill(leader)
    short_timeouts.until(lambda: seen.update(waiting(postgres, "SyncRep|transactionid")) or len(seen) >= 4)
    short_timeouts.until(lambda: len(waiting(postgres, "SyncRep|transactionid")) <= 2)
    short_timeouts.until(lambda: "is a synchronous standby down" in short_timeouts.logs())
