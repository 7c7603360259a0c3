# SPDX-License-Identifier: Apache-2.0
"""A replica's words to the clients that are connected to it: what apply brought about for them, and for nobody else.

The layer below core.py: it knows connections, the state and who is a member, and neither time nor what others say.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dthreading.wire import messages as wire
from dthreading.wire.limits import LABEL_BYTES_MAX, NAME_BYTES_MAX, OP_BYTES_MAX
from dthreading.wire.messages import ToClient
from dthreading.wire.rights import Rights
from replicas.machine import refusals
from replicas.machine.core import Effects, Machine
from replicas.paxos.core import Paxos
from replicas.replica.hosting import Hosting
from replicas.replica.neighbours import Neighbours
from replicas.replica.orders import Orders, told
from replicas.replica.output import ReplicaOutput
from replicas.replica.sharing import Sharing

__all__ = ["Hosted"]

FORBIDDEN_MAX = 10_000
"""Objects that one client has asked for and may not use. They are kept here, at 300 bytes each, and nowhere else."""


class Hosted:
    """The clients' side of a replica."""

    def __init__(self, paxos: Paxos, machine: Machine) -> None:
        self.paxos = paxos
        self.machine = machine
        self._hosting = Hosting()
        self._neighbours = Neighbours()
        self.sharing = Sharing()
        self._output = ReplicaOutput()
        self._orders = Orders()
        self._aside = False  # it serves nobody any more
        # Kept until the connection has ended: what is still read from one that was hung up has no more rights.
        self._rights: dict[int, Rights] = {}
        self.replayed = 0
        """The last slot that its disk had when this replica started."""
        self.expired = self.forced = 0
        """Since then: sessions whose lease has run out, and how often operators have used force."""
        self.last_forced = ""

    def lives_in(self, home: bytes, contained: Callable[[bytes], int] | None = None) -> None:
        """Before anything else: what this process has in common with others of its machine; see `Neighbours`."""
        self._neighbours = Neighbours(home, contained)
        self._output.processes |= self._neighbours.exchanged(self.machine)

    def client_may(self, connection: int, rights: Rights) -> None:
        """Before anything is heard of that connection: its client has a grant. Without this word it may do all."""
        self._rights[connection] = rights

    def _objection(self, connection: int, message: wire.Open | wire.Attach) -> str | None:
        """The code of what speaks against it here already, or `too_much`."""
        rights = self._rights.get(connection)
        if rights is not None and rights.forbids_namespace(message.namespace):
            return "not_allowed"
        code = refusals.objection(message)
        if code is None and isinstance(message, wire.Attach) and self._is_too_much(connection, message):
            return "too_much"
        return code

    def _is_too_much(self, connection: int, attach: wire.Attach) -> bool:
        link = self._hosting.link(connection)
        if link.repeats or attach.session != link.session:
            return False
        return bool(self.sharing.refuses_object(self.machine, attach))

    def is_pending(self, body: bytes) -> bool:
        """Whether a command of a client of this replica, with these bytes, is still to be applied."""
        return self._hosting.is_pending(body)

    def connection(self, session: int) -> int | None:
        """Where that session's client is connected here, if it is."""
        return self._hosting.connection(session)

    def session_at(self, connection: int) -> int | None:
        """The session that speaks on that connection, if one does."""
        return self._hosting.link(connection).session if self._hosting.is_here(connection) else None

    @property
    def pending_count(self) -> int:
        """How many of those there are."""
        return self._hosting.pending_count

    @property
    def leader_address(self) -> str:
        """Where the leader listens; "" when nobody is known to lead."""
        for member in self.paxos.configuration.members:
            if member.id == self.paxos.leader:
                return member.address
        return ""

    @property
    def servers(self) -> tuple[str, ...]:
        """Where the members listen: what clients are to know."""
        return tuple(member.address for member in self.paxos.configuration.members)

    def _spread(self, effects: Effects, connection: int | None) -> None:
        """Tells this replica's clients what apply did; `connection` is where the command came from, if from here."""
        self._output.processes |= self._neighbours.applied(effects)
        for session, nonce in effects.opened:
            opener = self._hosting.judged(nonce)
            if opener is not None:
                self._speaks_for(opener, session)
        for nonce, rejection in effects.rejected:
            opener = self._hosting.judged(nonce)
            if opener is not None:
                self.sharing.refused["sessions_max"] += 1
                self._turn_away(opener, rejection)
        self._output.faults += effects.faults
        self._output.to_clients += self._orders.applied(effects, self.machine)
        if effects.expired or effects.forced is not None:
            self._count(effects)
        if connection is not None:
            for session, _ in effects.refused:
                reason = f"session {session} is another client's: its nonce is not the one that was sent"
                self._turn_away(connection, wire.Rejected("wrong_group", reason))
            for session in effects.resumed:
                self._resumed(connection, session)
        self._reply(effects.replies, connection)
        for session in effects.ended:
            self._hosting.ended(session)

    def _count(self, effects: Effects) -> None:
        """What somebody may be woken for. Not once more with each start, nor by a newcomer that learns the past."""
        if self.machine.applied <= self.replayed or self.paxos.replica not in self.machine.roster.members:
            return
        self.expired += effects.expired
        if effects.forced is not None:
            self.forced += 1
            self.last_forced = told(effects.forced, self.machine)
            self._output.notices.append(self.last_forced)

    def _resumed(self, connection: int, session: int) -> None:
        """Its client may have another grant than when it opened the session."""
        rights = self._rights.get(connection)
        used = () if rights is None else self.machine.sessions[session].namespaces
        for namespace in used:
            if rights is not None and (why := rights.forbids_namespace(namespace)):
                self._turn_away(connection, wire.Rejected("not_allowed", why))
                return
        self._speaks_for(connection, session)

    def _speaks_for(self, connection: int, session: int) -> None:
        """A session has one mouth: its client's newest connection, whether opened again there or resumed."""
        self._output.processes |= self._neighbours.look_for(session, self.machine.sessions[session].nonce)
        self._neighbours.came(session, self.machine.sessions[session].epoch)
        former = self._hosting.bind(connection, session)
        if former is not None:
            self._hang_up(former, "its session has come back on another connection")

    def _reply(self, replies: Sequence[tuple[int, ToClient]], connection: int | None) -> None:
        for session, message in replies:
            known = self._hosting.connection(session)
            if connection is not None and type(message) is wire.Ended:
                known = connection
            if known is not None:
                self._output.to_clients.append((known, message))

    def _catch_up_clients(self) -> None:
        """The state has leapt forward. Answers that fell into the gap were never sent from here: each is sent (again);
        clients ignore what they know.
        """
        self._output.processes |= self._neighbours.exchanged(self.machine)
        for session in self._hosting.sessions:
            if session not in self.machine.sessions:
                self._tell(session, wire.Ended(session))
                self._hosting.ended(session)
                continue
            for reply in self.machine.answers(session):
                self._tell(session, reply)

    def _refuse(self, connection: int, message: wire.Call | wire.Attach | wire.Open, code: str) -> None:
        """What apply would refuse on every replica need not be decided; the number stays unused, which is allowed."""
        if code in {"not_allowed", "too_much"} and not isinstance(message, wire.Call):
            self._forbid(connection, message)
            return
        if isinstance(message, wire.Attach):
            self._hang_up(connection, f"a name, namespace or argument above {NAME_BYTES_MAX} bytes (NAME_BYTES_MAX)")
            return
        if isinstance(message, wire.Open):
            reason = f"a namespace above {NAME_BYTES_MAX} bytes (NAME_BYTES_MAX), or a label above {LABEL_BYTES_MAX}"
            self._turn_away(connection, wire.Rejected(code, f"{reason} (LABEL_BYTES_MAX)"))
            return
        operation = message.operation[:OP_BYTES_MAX]
        reason = f"{operation}() with {len(message.arguments)} arguments is nothing that objects do"
        reply = wire.Reply(message.lane, message.number, wire.Status.ERROR, (code, reason, ()))
        self._output.to_clients.append((connection, reply))

    def _forbid(self, connection: int, message: wire.Attach | wire.Open) -> None:
        """One object more that this client may not use is no reason to end its session: each call of it hears why."""
        rights = self._rights.get(connection)
        why = "" if rights is None else rights.forbids_namespace(message.namespace)
        forbidden = self._hosting.link(connection).forbidden
        if isinstance(message, wire.Open):
            self._turn_away(connection, wire.Rejected("not_allowed", why))
        elif not why:
            if len(forbidden) >= FORBIDDEN_MAX:
                del forbidden[next(iter(forbidden))]  # its client has heard of it, and asks by another handle
            forbidden[message.handle] = ("limit", self.sharing.refuses_object(self.machine, message))
        elif len(forbidden) < FORBIDDEN_MAX:
            forbidden[message.handle] = ("not_allowed", why)
        else:
            self._hang_up(connection, f"it may not use FORBIDDEN_MAX = {FORBIDDEN_MAX} objects, and asks for more")

    def _tell(self, session: int, message: ToClient) -> None:
        connection = self._hosting.connection(session)
        if connection is not None:
            self._output.to_clients.append((connection, message))

    def _tell_all(self, message: ToClient) -> None:
        self._output.to_clients += [(connection, message) for connection in self._hosting.connections]

    def _stand_aside(self) -> None:
        """What this replica would answer is not to be believed: all its clients go to another one, and so does the
        leadership.
        """
        if not self._aside:
            self._aside = True
            self._tell_all(wire.MoveOn("this replica is in doubt about its own state"))
            for connection in tuple(self._hosting.connections):
                self._hang_up(connection, "")
            self.paxos.hand_over()

    def _turn_away(self, connection: int | None, rejection: wire.Rejected) -> None:
        if connection is not None:
            self._output.to_clients.append((connection, rejection))
            self._hang_up(connection, rejection.reason)

    def _hang_up(self, connection: int, reason: str) -> None:
        self._output.hang_up.append((connection, reason))
        self._hosting.gone(connection)
