# SPDX-License-Identifier: Apache-2.0
"""The client table, forwarding streams and snapshot fetch, compared with simple models under random operations.

Each stores some data twice for speed (mappings in both directions, the next deadline). A missed update on one
side shows only when a connection ends, a process restarts, or a peer has moved on to another snapshot.
"""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.forwarding import Forwarding, Streams
from replicas.replica.output import KeepSnapshotPart
from replicas.replica.peer_messages import Forward, SnapshotPart, SnapshotRequest
from replicas.replica.snapshot_policy import PART_RETRY_MS, SnapshotFetch
from tests.histories import histories

quickly = settings(derandomize=True, database=None, max_examples=150, deadline=None)

WORDS = ("opening", "judged", "bind", "gone", "ended", "add", "applied")
SMALL = st.integers(0, 3)


class Clients:
    """A client table, and a simple model of it."""

    def __init__(self) -> None:
        self.client_table = ClientTable()
        self.connections = list(range(1, 5))
        """The open connections. A closed one never sends again."""
        self.where: dict[int, int] = {}
        self.opening: dict[bytes, int] = {}
        self.pending: dict[bytes, int] = {}
        self.next = 5

    def do(self, word: str, which: int, what: int) -> None:
        connection, nonce, session = self.connections[which], b"nonce %d" % what, 100 + what
        client_table = self.client_table
        match word:
            case "opening":
                client_table.opening(connection, nonce)
                # A connection has one session, so only its last Open counts.
                self.opening = {known: at for known, at in self.opening.items() if at != connection}
                self.opening[nonce] = connection
            case "judged":
                expected = self.opening.pop(nonce, None)
                assert client_table.judged(nonce) == expected, "it is said to whoever asked, if that is still there"
            case "bind":
                former = self.where.get(session)
                assert client_table.bind(connection, session) == (former if former != connection else None)
                self._is_at(session, connection)
            case "gone":
                client_table.gone(connection)
                self.connections[which], self.next = self.next, self.next + 1
                self.where = {known: at for known, at in self.where.items() if at != connection}
                self.opening = {known: at for known, at in self.opening.items() if at != connection}
            case "ended":
                client_table.ended(session)
                self.where.pop(session, None)
            case "add":
                assert client_table.add(nonce, connection) == (nonce not in self.pending)
                self.pending[nonce] = connection
            case _ if nonce in self.pending:
                sent = self.pending.pop(nonce)
                found, _ = client_table.applied(nonce)
                assert found == (sent if sent in self.connections else None)

    def _is_at(self, session: int, connection: int) -> None:
        self.where = {known: at for known, at in self.where.items() if at != connection and known != session}
        self.where[session] = connection

    def check(self) -> None:
        """Checks that table and model agree, and that nothing is kept of closed connections."""
        client_table = self.client_table
        assert {session: client_table.connection(session) for session in client_table.sessions} == self.where
        assert client_table._connection_of_nonce == self.opening
        assert set(client_table.connections) <= set(self.connections), "it has come back from the dead"
        assert list(client_table.pending) == list(self.pending), "in the order they came"
        for connection in client_table.connections:
            assert client_table.link(connection).pending == list(self.pending.values()).count(connection)


@quickly
@given(histories(st.tuples(st.sampled_from(WORDS), SMALL, SMALL), 40))
def test_client_table_matches_model(steps: list[tuple[str, int, int]]) -> None:
    clients = Clients()
    for word, which, what in steps:
        clients.do(word, which, what)
        clients.check()


@quickly
@given(histories(st.tuples(st.sampled_from(["say", "say", "begin", "restart", "lose", "apply"]), SMALL), 40))
def test_forwarding_keeps_order_across_loss_and_restarts(steps: list[tuple[str, int]]) -> None:
    streams, now_ms, said = Streams(), 1_000, 0
    client_table = ClientTable()
    forwarding = Forwarding(client_table, now_ms, now_ms)
    forwarding.begin(now_ms)
    born = taken = applied = lost = 0
    for what, number in steps:
        now_ms += 5
        match what:
            case "say":
                said += 1
                client_table.add(b"%d" % said, 1)
                forwarding.add(b"%d" % said)
            case "begin":
                forwarding.begin(now_ms)
            case "restart":
                client_table = ClientTable()
                forwarding = Forwarding(client_table, now_ms, now_ms)
                forwarding.begin(now_ms)
                born = taken = applied = said
            case "lose":
                lost = number
            case _ if taken > applied:
                applied += 1
                forwarding.applied(b"%d" % applied, now_ms)
        for forward in forwarding.take():
            if lost:
                lost -= 1
            elif streams.takes(1, forward):
                words = [int(body) for body in forward.bodies]
                first = words[0] if words else taken + 1
                assert born < first <= taken + 1, f"{words} is taken after {taken} of the life since {born}"
                assert words == list(range(first, first + len(words)))
                taken = max([taken, *words])


def part(slot: int, offset: int) -> SnapshotPart:
    """Three bytes of a nine-byte snapshot."""
    known: dict[str, Any] = {"slot": slot, "offset": offset, "data": b"%03d" % slot, "total": 9, "last": offset == 6}
    return SnapshotPart(**{name: known.get(name, b"") for name in SnapshotPart._fields})


@quickly
@given(histories(st.tuples(st.sampled_from(["want", "answer", "answer", "stray", "newer", "late"]), SMALL), 40))
def test_snapshot_fetch_keeps_contiguous_parts_of_one_snapshot(steps: list[tuple[str, int]]) -> None:
    """Parts may be late, duplicated, or of another snapshot than the requested one."""
    fetching, now_ms, newest = SnapshotFetch(), 0, 10
    asked: list[SnapshotRequest] = []
    kept: tuple[int, int] | None = None
    for what, number in steps:
        now_ms += 10
        incoming: SnapshotPart | None = None
        match what:
            case "want" | "late":
                now_ms += PART_RETRY_MS if what == "late" else 0
                asked += [request for _, request in fetching.want(2, now_ms)]  # type: ignore[misc]
            case "newer":
                newest += 1
            case "stray":
                incoming = part(10 + number, 3 * (number % 3))
            case _ if asked:
                wanted = asked.pop()
                is_there = wanted.slot in {0, newest}
                incoming = part(newest, wanted.offset if is_there or number else 0)
        if incoming is None:
            continue
        work, requests = fetching.on_part(2, incoming, 5, now_ms)
        asked += [request for _, request in requests]  # type: ignore[misc]
        for one in work:
            assert isinstance(one, KeepSnapshotPart)
            if one.part.offset:
                assert kept == (one.part.slot, one.part.offset), f"{one.part} is added to {kept}"
            kept = (one.part.slot, one.part.offset + len(one.part.data))


def test_cleared_streams_reject_forward_in_mid_stream() -> None:
    """The earlier part of the stream may have been dropped with the previous leadership."""
    streams = Streams()
    assert streams.takes(2, Forward(7, 0, (b"a",)))
    streams.clear()
    assert not streams.takes(2, Forward(7, 1, (b"b",)))
    assert streams.takes(2, Forward(8, 0, (b"a", b"b")))
