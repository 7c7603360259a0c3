# SPDX-License-Identifier: Apache-2.0
"""How much a daemon reads of a burst of large commands while its log makes no progress."""

import pytest

from dthreading._system.platforms import IS_LINUX
from dthreading.wire.messages import Alive, Call, Close, ConnectorRole, Keepalive, Reply, Resume, Resumed, Status
from replicas.daemon import server
from replicas.daemon.sockets import back_pressure
from replicas.machine.log_commands import METHOD_CALL
from tests.replicas.daemon.harness import Client

ITEM_BYTES = 100_000
METHOD_CALL_BYTES = 60_000
PUTS = 20


class Burst:
    """A client sends `PUTS` items at once, to a leader that proposes nothing until `unblock_log`."""

    def __init__(self, running, monkeypatch):
        self.loop, self.daemon, self.core = running.loop, running.daemon, running.daemon.core
        self.client, self.other = running.client(), running.client()
        self.queue = self.client.attach("Queue", "jobs", 0, False)
        assert self.client.call(self.queue, "qsize") == 0
        self._is_blocked = False
        propose = type(self.core._leader.rounds).propose
        monkeypatch.setattr(
            type(self.core._leader.rounds), "propose", lambda *given: self._is_blocked or propose(*given)
        )

    def renew(self, client):
        client.write(Keepalive(client.session, 1))
        return client.take(Alive)

    def reconnect(self):
        session = self.core.machine.sessions[self.client.session]
        self.client = Client(self.loop, self.daemon, ConnectorRole.CLIENT)
        self.client.session = session.id
        self.client.write(Resume(session.id, session.nonce))
        self.client.take(Resumed)

    def send(self, operation="put", item_bytes=ITEM_BYTES, count=PUTS):
        self._is_blocked = True
        for number in range(count):
            item = bytes([number]) * item_bytes
            self.client.write(Call(self.client.session, 100 + number, 1, self.queue, operation, (True, item), False))

    def unblock_log(self):
        self._is_blocked = False

    def pending_after(self, seconds):
        self.loop.advance(seconds)
        for _ in range(5 * PUTS):  # enough iterations to read everything
            self.loop.run_ready()
        return len(self.core.clients.pending)


@pytest.fixture
def burst(running, monkeypatch):
    monkeypatch.setattr(back_pressure, "PENDING_BYTES_MAX", 4 * ITEM_BYTES)
    return Burst(running, monkeypatch)


def test_burst_waits_in_its_client_and_is_then_answered_in_order(burst):
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == burst.pending_after(0.5) == 4
    burst.unblock_log()
    for _ in range(PUTS):
        burst.pending_after(0.01)
    replies = [burst.client.take(Reply) for _ in range(PUTS)]
    assert [(reply.call_slot, reply.status) for reply in replies] == [(100 + n, Status.OK) for n in range(PUTS)]


def test_other_client_is_read_during_a_pause(burst):
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == 4
    burst.other.attach("Lock", "report")
    assert burst.pending_after(0) == 5


def test_pause_ends_although_its_command_stays_pending(burst):
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == 4
    assert burst.pending_after(1.125) == 5


def test_connection_is_read_once_its_keepalive_is_due(burst):
    burst.core.machine.sessions[burst.client.session].ttl_ms = 1500
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == burst.pending_after(0.25) == 4
    assert burst.pending_after(0.25) == PUTS


def test_calls_ahead_of_a_new_sessions_first_keepalive_are_all_read(burst):
    burst.send()
    assert burst.pending_after(0) == PUTS


def test_resent_calls_after_a_mere_reset_are_all_read(burst):
    burst.loop.advance(back_pressure.RESUMING_MS / 1000)
    burst.reconnect()
    burst.send()
    assert burst.pending_after(0) == PUTS


def test_resent_calls_after_an_election_wait_in_their_client(burst):
    """The replica has just elected itself. The calls still wait when the time for resuming is over."""
    burst.reconnect()
    burst.send()
    assert burst.pending_after(0) == 4
    for _ in range(4):
        pending = burst.pending_after(1.125)
    assert pending == 8


def test_resent_method_calls_are_all_read_after_an_election(burst, monkeypatch):
    """The first keepalive is behind them, and a slow method would keep it there for longer than a lease."""
    monkeypatch.setattr(back_pressure, "METHOD_BYTES_MAX", 10 * METHOD_CALL_BYTES)
    burst.reconnect()
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == PUTS


def test_pending_method_calls_leave_room_for_resent_puts(burst):
    """Otherwise one put is read for each sync, and the first keepalive comes too late."""
    burst.reconnect()
    burst.send(count=0)
    for number in range(10):
        burst.other.write(Call(burst.other.session, number, 1, 1, METHOD_CALL, (bytes(METHOD_CALL_BYTES),), False))
    assert burst.pending_after(0) == 10
    burst.send()
    assert burst.pending_after(0) == burst.pending_after(0.5) == 10 + 4


def test_resent_calls_of_the_only_session_are_all_read_after_an_election(burst):
    burst.other.write(Close(burst.other.session))
    burst.loop.until(lambda: len(burst.core.machine.sessions) == 1)
    burst.reconnect()
    burst.send()
    assert burst.pending_after(0) == PUTS


def test_connection_may_end_during_its_pause(burst, running):
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == 4
    running.daemon.clients.disconnect(burst.core.clients.connection(burst.client.session), "")
    burst.unblock_log()
    assert burst.pending_after(0.125) == burst.pending_after(0.125) == 0


def test_method_calls_below_their_own_bound_are_all_read(burst):
    burst.renew(burst.client)
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == PUTS


def test_method_calls_wait_in_their_client_only_while_results_wait_for_the_log(burst):
    burst.renew(burst.client)
    burst.core._leader.class_runner.unapplied_bytes = back_pressure.PENDING_BYTES_MAX
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == burst.pending_after(0.25) == 5
    burst.core._leader.class_runner.unapplied_bytes = 0
    assert burst.pending_after(0.125) == PUTS


def test_method_calls_above_their_own_bound_wait_in_their_client(burst, monkeypatch):
    monkeypatch.setattr(back_pressure, "METHOD_BYTES_MAX", 10 * METHOD_CALL_BYTES)
    burst.renew(burst.client)
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == burst.pending_after(0.5) == 10


@pytest.mark.parametrize(("limit_mb", "pending"), [(1, 7), (18, 10), (1024, PUTS)])
def test_bound_for_method_calls_is_lower_under_a_small_memory_limit(burst, monkeypatch, limit_mb, pending):
    """It is never lower than the bound for other calls."""
    monkeypatch.setattr(back_pressure, "memory_limit_mb", lambda: limit_mb)
    burst.daemon._back_pressure = back_pressure.BackPressure(burst.daemon.clients, burst.loop, server.now_ms)
    burst.renew(burst.client)
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == pending


def test_few_method_calls_are_read_although_another_client_has_reached_the_bound(burst, monkeypatch):
    monkeypatch.setattr(back_pressure, "METHOD_BYTES_MAX", 10 * METHOD_CALL_BYTES)
    burst.renew(burst.client)
    burst.renew(burst.other)
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == 10
    for number in range(3):
        burst.other.write(Call(burst.other.session, number, 1, 1, METHOD_CALL, (bytes(METHOD_CALL_BYTES),), False))
    assert burst.pending_after(0) == 13


def test_few_puts_are_read_while_method_calls_of_another_client_wait(burst, monkeypatch):
    """A pause for each put would cost a look into every pending command."""
    monkeypatch.setattr(back_pressure, "METHOD_BYTES_MAX", 10 * METHOD_CALL_BYTES)
    burst.renew(burst.client)
    burst.renew(burst.other)
    burst.send(METHOD_CALL, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == 10
    for number in range(3):
        burst.other.write(Call(burst.other.session, number, 1, 1, "put", (True, bytes(METHOD_CALL_BYTES)), False))
    assert burst.pending_after(0) == 13


@pytest.mark.parametrize("operation", ["put", METHOD_CALL])
def test_calls_that_cannot_be_paused_cause_no_count(burst, monkeypatch, operation):
    """A count for each of them would take quadratic time."""
    counts = []
    monkeypatch.setattr(back_pressure, "METHOD_BYTES_MAX", 10 * METHOD_CALL_BYTES)
    monkeypatch.setattr(back_pressure._PendingBytes, "count_total", lambda _, table: counts.append(len(table.pending)))
    burst.send(operation, METHOD_CALL_BYTES)
    assert burst.pending_after(0) == PUTS
    assert not counts


def test_connection_of_a_process_that_has_exited_is_read_to_its_end(burst):
    burst.renew(burst.client)
    burst.send()
    assert burst.pending_after(0) == 4
    burst.core.process_ended(burst.client.session)
    assert burst.pending_after(0.125) == PUTS


@pytest.mark.skipif(not IS_LINUX, reason="only Linux reports a hang-up before the data is read")
def test_connection_that_its_client_has_closed_is_read_to_its_end(burst):
    """The process may be on another host, whose replica ends its session."""
    burst.renew(burst.client)
    burst.send(count=5)
    assert burst.pending_after(0) == 4
    burst.client.disconnect()
    for _ in range(3):
        burst.pending_after(0.015625)
    assert burst.pending_after(0) == 5
    assert not burst.core.clients.is_connected(burst.client.session)
