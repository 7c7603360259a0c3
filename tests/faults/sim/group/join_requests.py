# SPDX-License-Identifier: Apache-2.0
"""Membership queries over simulated connections, and the learner that asks to join.

Reimplements `JoinRequest` without tasks and sockets; the request, its replies and the admission are the real
ones.
"""

from collections.abc import Callable
from typing import Any

from dthreading.wire import codec
from dthreading.wire.messages import Query, QueryAnswer
from replicas.replica.members.known_peers import Admission
from replicas.replica.output import ReplicaOutput
from tests.faults.sim.core.host import Gone
from tests.faults.sim.group.replica import ConnectionEnded, ToClient, ToReplica

__all__ = ["ENDED", "Asking", "JoinRequest", "Queries", "node_of"]

ENDED = "ended"
"""The result when the other side disconnects instead of answering."""

AGAIN_MS = 100
PAUSE_MS = 500
ANSWER_MS = 1_000
"""Like the daemon's timeout, but shorter, because a simulated replica that is down does not refuse connections."""


def node_of(address: str) -> int:
    """Return the network node of an address."""
    return int(address[1:])


class Queries:
    """Sends one query at a time, each on its own connection, as the commands do.

    Args:
        fresh: returns a new connection number.
        send: sends a message to a node.

    """

    def __init__(self, fresh: Callable[[], int], send: Callable[[int, Any], None]) -> None:
        self._fresh = fresh
        self._send = send
        self._connection = 0
        self._node = 0

    @property
    def waits(self) -> bool:
        """Whether an answer is outstanding."""
        return self._connection != 0

    def ask(self, server: str, query_name: str, arguments: tuple[Any, ...]) -> None:
        """Connect to a server and send a query."""
        self.disconnect()
        self._connection, self._node = self._fresh(), node_of(server)
        self._send(self._node, ToReplica(self._connection, 1, codec.encode(Query(1, query_name, arguments))))

    def disconnect(self) -> None:
        """Close the connection and stop waiting for an answer."""
        if self._connection:
            self._send(self._node, ConnectionEnded(self._connection))
            self._connection = 0

    def owns(self, message: Any) -> bool:
        """Return whether a message belongs to the current connection."""
        return isinstance(message, ToClient | ConnectionEnded) and message.connection == self._connection != 0

    def heard(self, message: ToClient | ConnectionEnded) -> Any:
        """Return the answer or `ENDED`, or None for any other message."""
        if isinstance(message, ConnectionEnded):
            self._connection = 0
            return ENDED
        said = codec.decode(message.body)
        if not isinstance(said, QueryAnswer):
            return None
        self.disconnect()
        return said.value


class JoinRequest:
    """Asks each address in rotation until it is admitted, like `daemon.join_request.JoinRequest`.

    Args:
        servers: the addresses to ask first.
        arguments: the arguments of `members.join`.

    """

    def __init__(self, queries: Queries, servers: tuple[str, ...], arguments: tuple[Any, ...], now_ms: int) -> None:
        self.over = False
        self._queries = queries
        self.servers = [*servers]
        self._arguments = arguments
        self._at = 0
        self._due_ms = now_ms

    def tick(self, now_ms: int) -> None:
        """Send the next request if it is due."""
        if self.over or now_ms < self._due_ms:
            return
        self._queries.ask(self.servers[self._at % len(self.servers)], "members.join", self._arguments)
        self._at += 1
        self._due_ms = now_ms + ANSWER_MS

    def heard(self, message: ToClient | ConnectionEnded, now_ms: int) -> Admission | None:
        """Return the admission once it arrives. Raise Gone where the daemon would exit."""
        answer = self._queries.heard(message)
        if answer is None:
            return None
        self._due_ms = now_ms + PAUSE_MS // len(self.servers)
        if answer == ENDED:
            return None
        if answer.get("refused"):
            raise Gone(str(answer["say"]))
        self.servers += [server for server in answer.get("servers", ()) if server not in self.servers]
        if answer.get("done"):
            self.over = True
            return Admission.decode(answer["admission"])
        if not answer.get("elsewhere"):
            self._at -= 1
            self._due_ms = now_ms + AGAIN_MS
        return None


class Asking:
    """What a host runs instead of a replica while it is waiting to be admitted."""

    due = True
    """Whether `take` may have something to do."""

    def __init__(self, join_request: JoinRequest, now_ms: int) -> None:
        self._join_request = join_request
        self._now_ms = now_ms

    @property
    def wake_ms(self) -> int:
        return self._now_ms + AGAIN_MS

    def tick(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._join_request.tick(now_ms)

    def take(self) -> ReplicaOutput:
        return ReplicaOutput()

    def status(self) -> dict[str, str]:
        """Return the status shown in a failure message."""
        return {"role": "asking to be let in"}
