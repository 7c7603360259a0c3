# SPDX-License-Identifier: Apache-2.0
"""The client table, compared with a simple model under random operations.

The table stores its mappings in both directions, and a missed update shows only when a connection ends.
"""

from hypothesis import given
from hypothesis import strategies as st

from replicas.replica.clients.client_table import ClientTable
from tests.histories import histories
from tests.replicas.replica.strategies import SMALL, quickly

ACTIONS = ("opening", "judged", "bind", "gone", "ended", "add", "applied")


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
                client_table.record_open(connection, nonce)
                # A connection has one session, so only its last Open counts.
                self.opening = {known: at for known, at in self.opening.items() if at != connection}
                self.opening[nonce] = connection
            case "judged":
                expected = self.opening.pop(nonce, None)
                assert client_table.take_opener(nonce) == expected, (
                    "the reply goes to the sender, if it is still connected"
                )
            case "bind":
                former = self.where.get(session)
                assert client_table.bind(connection, session) == (former if former != connection else None)
                self._is_at(session, connection)
            case "gone":
                client_table.remove_connection(connection)
                self.connections[which], self.next = self.next, self.next + 1
                self.where = {known: at for known, at in self.where.items() if at != connection}
                self.opening = {known: at for known, at in self.opening.items() if at != connection}
            case "ended":
                client_table.unbind_session(session)
                self.where.pop(session, None)
            case "add":
                assert client_table.add(nonce, connection) == (nonce not in self.pending)
                self.pending[nonce] = connection
            case _ if nonce in self.pending:
                sent = self.pending.pop(nonce)
                found, _ = client_table.pop_applied(nonce)
                assert found == (sent if sent in self.connections else None)

    def _is_at(self, session: int, connection: int) -> None:
        self.where = {known: at for known, at in self.where.items() if at != connection and known != session}
        self.where[session] = connection

    def check(self) -> None:
        """Checks that table and model agree, and that nothing is kept of closed connections."""
        client_table = self.client_table
        assert {session: client_table.connection(session) for session in client_table.sessions} == self.where
        assert client_table._connection_of_nonce == self.opening
        assert set(client_table.connections) <= set(self.connections), "a closed connection has reappeared"
        assert list(client_table.pending) == list(self.pending), "in the order they came"
        for connection in client_table.connections:
            assert client_table.link(connection).pending == list(self.pending.values()).count(connection)


@quickly
@given(histories(st.tuples(st.sampled_from(ACTIONS), SMALL, SMALL), 40))
def test_client_table_matches_model(steps: list[tuple[str, int, int]]) -> None:
    clients = Clients()
    for word, which, what in steps:
        clients.do(word, which, what)
        clients.check()
