# SPDX-License-Identifier: Apache-2.0
"""Tables of the cases in which a connection's pause begins and ends, with the real limits and without sockets."""

from itertools import count
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from dthreading.wire.codec import encode
from dthreading.wire.messages import Call
from replicas.daemon.sockets import back_pressure
from replicas.machine.log_commands import METHOD_CALL
from replicas.replica.clients.client_table import ClientTable

MIB = 1024 * 1024
COMMAND_BYTES = MIB // 32
START_MS = 100_000
OURS, OTHER = 1, 2
PUT, METHOD = "put", METHOD_CALL


class Case(NamedTuple):
    """The state of a replica when a large command comes on our connection."""

    operation: str
    puts_mib: int = 0  # pending on another connection
    methods_mib: int = 0  # the same
    results_mib: int = 0
    earlier_calls: int = 10  # pending on our connection
    keepalive_in_ms: int = 3000
    resumed_after_election_ms: int | None = None
    has_exited: bool = False
    is_other_paused: bool = False
    limit_mb: int | None = None


class Bench:
    """Sets up a case, and gives the command to a `BackPressure`."""

    def __init__(self, case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(back_pressure, "memory_limit_mb", lambda: case.limit_mb)
        self.now_ms = START_MS
        self.table = ClientTable()
        self.core = SimpleNamespace(clients=self.table, unapplied_result_bytes=case.results_mib * MIB)
        self.is_reading = {OURS: True, OTHER: True}
        self.clients = SimpleNamespace(set_reading=self._set_reading, has_hung_up=lambda _: False)
        self._loop = Mock()
        self._numbers = count()
        self._pressure = back_pressure.BackPressure(self.clients, self._loop, lambda: self.now_ms)
        if case.is_other_paused:
            self.table.link(OTHER).keepalive_due_ms = START_MS + 3000
            while self.is_reading[OTHER]:
                self._send(OTHER, PUT)
            self.apply_until(0)
        for operation, mib in (PUT, case.puts_mib), (METHOD, case.methods_mib):
            for _ in range(mib * MIB // COMMAND_BYTES):
                self._send(OTHER, operation)
        link = self.table.link(OURS)
        link.pending = case.earlier_calls
        link.keepalive_due_ms = START_MS + case.keepalive_in_ms
        link.resumed_ms = case.resumed_after_election_ms
        link.has_exited = case.has_exited
        self.command = self._send(OURS, case.operation)

    def _set_reading(self, connection: int, *, is_reading: bool) -> None:
        self.is_reading[connection] = is_reading

    def _send(self, connection: int, operation: str) -> bytes:
        command = encode(Call(7, next(self._numbers), 1, 1, operation, (), False)).ljust(COMMAND_BYTES)
        self.table.add(command, connection)
        self._pressure.on_large_command(self.core, connection, command)
        return command

    def apply_until(self, pending_mib: int) -> None:
        while len(self.table.pending) * COMMAND_BYTES > pending_mib * MIB:
            self.table.pop_applied(next(iter(self.table.pending)))

    def poll(self) -> None:
        _, callback, *arguments = self._loop.call_later.call_args.args
        callback(*arguments)


PAUSES_MS = {
    "put below the bound": (Case(PUT, puts_mib=7), 0),
    "put above the bound": (Case(PUT, puts_mib=8), 1000),
    "only put of its connection": (Case(PUT, puts_mib=8, earlier_calls=0), 1000),
    "put above half the bound during a pause": (Case(PUT, puts_mib=5, is_other_paused=True), 1000),
    "put beside method calls": (Case(PUT, methods_mib=32, results_mib=5), 0),
    "put shortly before a keepalive": (Case(PUT, puts_mib=8, keepalive_in_ms=200), 200),
    "put with a keepalive due": (Case(PUT, puts_mib=8, keepalive_in_ms=0), 0),
    "put resent after an election": (Case(PUT, puts_mib=8, keepalive_in_ms=0, resumed_after_election_ms=2999), 1000),
    "put resent later": (Case(PUT, puts_mib=8, keepalive_in_ms=0, resumed_after_election_ms=3000), 0),
    "put of a process that has exited": (Case(PUT, puts_mib=8, has_exited=True), 0),
    "method below the bound": (Case(METHOD, methods_mib=31), 0),
    "method above the bound": (Case(METHOD, methods_mib=32), 1000),
    "method above the bound with puts": (Case(METHOD, puts_mib=16, methods_mib=16), 1000),
    "few method calls": (Case(METHOD, methods_mib=32, results_mib=5, earlier_calls=7), 0),
    "method under a memory limit": (Case(METHOD, methods_mib=16, limit_mb=512), 1000),
    "method under a tiny memory limit": (Case(METHOD, methods_mib=7, limit_mb=32), 0),
    "method with few results": (Case(METHOD, methods_mib=5, results_mib=4), 0),
    "method with many results": (Case(METHOD, methods_mib=5, results_mib=5), 1000),
    "method resent": (Case(METHOD, methods_mib=32, keepalive_in_ms=0, resumed_after_election_ms=0), 0),
}


@pytest.mark.parametrize(("case", "pause_ms"), PAUSES_MS.values(), ids=PAUSES_MS)
def test_length_of_a_pause_while_nothing_is_applied(case: Case, pause_ms: int, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(case, monkeypatch)
    while not bench.is_reading[OURS] and bench.now_ms < START_MS + 5000:
        bench.now_ms += 100
        bench.poll()
    assert bench.now_ms - START_MS == pause_ms


PAUSED = {
    "log": Case(PUT, puts_mib=8, methods_mib=1),
    "memory": Case(METHOD, methods_mib=32, results_mib=5),
    "results": Case(METHOD, methods_mib=8, results_mib=5),
}

EVENTS = {
    "6 MiB are left": (lambda bench: bench.apply_until(6), set()),
    "5 MiB are left": (lambda bench: bench.apply_until(5), {"log"}),  # 1 MiB of its case is method calls
    "4 MiB are left": (lambda bench: bench.apply_until(4), set(PAUSED)),
    "most results are applied": (lambda bench: setattr(bench.core, "unapplied_result_bytes", 1), set()),
    "all results are applied": (lambda bench: setattr(bench.core, "unapplied_result_bytes", 0), {"results"}),
    "its command is applied": (lambda bench: bench.table.pop_applied(bench.command), set(PAUSED)),
    "its process exits": (lambda bench: setattr(bench.table.link(OURS), "has_exited", True), set(PAUSED)),
    "its client hangs up": (lambda bench: setattr(bench.clients, "has_hung_up", lambda _: True), set(PAUSED)),
}
"""Each event, and the pauses that it ends."""


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("reason", PAUSED)
def test_pause_ends_early_only_after_certain_events(reason: str, event: str, monkeypatch: pytest.MonkeyPatch) -> None:
    happen, ended = EVENTS[event]
    bench = Bench(PAUSED[reason], monkeypatch)
    assert not bench.is_reading[OURS]
    happen(bench)
    bench.poll()
    assert bench.is_reading[OURS] == (reason in ended)
