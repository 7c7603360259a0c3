# SPDX-License-Identifier: Apache-2.0
"""Checks heartbeat rounds before an Alive, and that streams of forwarded commands have no gaps.

Both are checked from messages alone. A keepalive is acknowledged, or a read is answered without the log, only
after a quorum has answered a heartbeat sent after it arrived. Within one ballot a leader accepts a follower's
commands only in sequence, and a restarted replica never reuses a stream of an earlier incarnation.
"""

from collections.abc import Callable, Hashable
from typing import Any

from dthreading.wire import messages as wire
from replicas.paxos.messages import Accept, Accepted
from replicas.paxos.values import NO_BALLOT
from replicas.replica.peer_messages import ConfirmKeepalive, Forward, KeepaliveConfirmed
lazy from replicas.replica.core import Replica

__all__ = ["RoundChecker"]


class RoundChecker:
    """The checks for one run of a replica, from start to crash.

    Args:
        core: the replica.
        answered: returns whether the log has answered a call, given as (session, call slot, number).
        former: the streams that it started before its last restart; new ones are added.

    """

    def __init__(self, core: Replica, answered: Callable[[tuple[int, int, int]], bool], former: set[int]) -> None:
        self._core = core
        self._answered = answered
        self._former = frozenset(former)
        self._streams = former
        self._ballot = NO_BALLOT
        self._beat = 0
        """The last heartbeat sent under that ballot. `_beats` has the last that each member has answered."""
        self._beats: dict[int, int] = {}
        self._asked: dict[Hashable, int] = {}
        """For each request under this ballot, the last heartbeat sent before it arrived."""
        self._vouched: set[tuple[int, int]] = set()
        self._taken: dict[int, tuple[int, int]] = {}
        self._overhear()

    def _overhear(self) -> None:
        core = self._core
        on_client_message, on_peer_message, takes = (
            core.on_client_message,
            core.on_peer_message,
            core._leader._streams.try_accept,
        )

        def hears_client(connection: int, message: Any, body: bytes) -> None:
            if type(message) is wire.Keepalive:
                self._asks((message.session, message.beat))
            elif type(message) is wire.Call:
                self._asks((message.session, message.call_slot, message.number))
            on_client_message(connection, message, body)

        def hears_peer(source: int, message: Any) -> None:
            if type(message) is Accepted:
                self._ballots_in_force()
                if message.ballot == self._ballot:
                    self._beats[source] = max(self._beats.get(source, 0), message.heartbeat)
            elif type(message) is ConfirmKeepalive:
                self._asks((message.session, message.beat))
            elif type(message) is KeepaliveConfirmed:
                self._vouched.add((message.session, message.beat))
            on_peer_message(source, message)

        def taken(source: int, forward: Forward) -> bool:
            self._ballots_in_force()
            if not takes(source, forward):
                return False
            before = (forward.stream, forward.number)
            assert not forward.number or self._taken.get(source) == before, (
                f"replica {core.paxos.replica} takes {before} of {source}, and has taken {self._taken.get(source)}"
            )
            self._taken[source] = (forward.stream, forward.number + 1)
            return True

        core.on_client_message, core.on_peer_message = hears_client, hears_peer  # type: ignore[method-assign]
        core._leader._streams.try_accept = taken  # type: ignore[method-assign]

    def _ballots_in_force(self) -> None:
        """Reset the tables if the ballot has changed, since earlier answers no longer count."""
        ballot = self._core.paxos.ballot
        if ballot != self._ballot:
            self._ballot, self._beat = ballot, 0
            for table in (self._beats, self._asked, self._taken):
                table.clear()

    def _asks(self, what: Hashable) -> None:
        self._ballots_in_force()
        if self._core.paxos.leads:
            self._asked.setdefault(what, self._beat)

    def sent(self, message: Any) -> None:
        """Record a message sent to another replica."""
        if type(message) is Accept and message.heartbeat:
            self._ballots_in_force()
            if message.ballot == self._ballot:
                self._beat = max(self._beat, message.heartbeat)
        elif type(message) is Forward:
            assert message.stream not in self._former, (
                f"replica {self._core.paxos.replica} goes on with stream {message.stream} of a former life"
            )
            self._streams.add(message.stream)

    def says(self, to_clients: list[tuple[int, Any]], send_now: list[tuple[int, Any]]) -> None:
        """Check the messages of one loop iteration."""
        self._ballots_in_force()
        for connection, message in to_clients:
            if type(message) is wire.Alive:
                if (message.session, message.beat) not in self._vouched:
                    self._is_confirmed((message.session, message.beat), message)
            elif type(message) is wire.Reply and message.status == wire.Status.OK and self._core.paxos.leads:
                link = self._core.clients._links.get(connection)
                name = (link.session or 0 if link is not None else 0, message.call_slot, message.number)
                if name in self._asked and not self._answered(name):
                    self._is_confirmed(name, message)
        for _, message in send_now:
            if type(message) is KeepaliveConfirmed:
                self._is_confirmed((message.session, message.beat), message)

    def _is_confirmed(self, what: Hashable, message: Any) -> None:
        core = self._core
        before = self._asked.get(what)
        own = f"replica {core.paxos.replica}"
        assert before is not None, f"{own} says {message}, and was not asked while it led under {tuple(self._ballot)}"
        ids, quorum = core.paxos.configuration.ids, core.paxos.configuration.quorum
        have = 1 + sum(self._beats.get(member, 0) > before for member in ids if member != core.paxos.replica)
        assert have >= quorum, f"{own} says {message}, and {have} of {ids} have confirmed it since it was asked"
