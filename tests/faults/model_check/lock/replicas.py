# SPDX-License-Identifier: Apache-2.0
"""The lock model's group: two real replicas (glue and state machine) over an abstract log.

Each entry is chosen in one step, by the leader that the model names. The log replaces consensus and gives only
its guarantees: one order for all, with any replica lagging arbitrarily. A deposed leader's proposal may still be
chosen, after the new leader's LEADS, or may be lost.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any, NamedTuple

from dthreading.wire import codec
from dthreading.wire.messages import SessionStart
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.consensus import Output as PaxosOutput
from replicas.paxos.consensus import Role
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, Member, encode_ballot
from replicas.replica.clients.held_commands import EarlyReleases
from replicas.replica.clients.rounds import Gathering
from replicas.replica.core import Replica
from replicas.replica.leases.leader_tasks import Leases
from replicas.replica.peer_messages import Forward
from tests.faults.model_check.lock.clients import LOG_PLACE, REPLICA_PLACES, ClientProcess, Lapsed, LockScope, Said
from tests.faults.model_check.lock.oracle import Oracle, View
from tests.faults.model_check.process_states import Output, Process

SETTINGS = Limits(machine_version=MACHINE_VERSION).to_settings()
CONFIGURATION = Configuration("scope", 1, (Member(1, "one", b""), Member(2, "two", b"")), SETTINGS)
FIRST = Ballot(1, 1)
SLOT = 1000
"""The slot at which every entry is applied. Slot numbers are irrelevant once the sessions are open."""


class Proposed(NamedTuple):
    """From a replica to the log: a proposal."""

    ballot: Ballot
    value: bytes

    def __str__(self) -> str:
        return f"{log_commands.codec.decode(self.value)!r} at {self.ballot.round}.{self.ballot.replica}"


class BallotsInForce(NamedTuple):
    """From the log to a replica: the owner of this ballot is the leader."""

    ballot: Ballot

    def __str__(self) -> str:
        return f"{self.ballot.round}.{self.ballot.replica} is in force"


class Chosen(NamedTuple):
    """From the log to a replica: the next entry, and the expected state of the lock after it."""

    kind: int
    value: bytes
    view: View

    def __str__(self) -> str:
        what = "LEADS" if self.kind == EntryKind.LEADS else repr(log_commands.codec.decode(self.value))
        return f"chosen {what}"


class Passed(NamedTuple):
    """A message between replicas, sent under this ballot. It is delivered once the receiver knows of the ballot."""

    source: int
    ballot: Ballot
    forward: Forward

    def __str__(self) -> str:
        return f"passed on {[log_commands.codec.decode(body) for body in self.forward.bodies]}"


class Deposed(NamedTuple):
    """An event, not a message: the LEADS entry of a later ballot is now in the log."""

    ballot: Ballot

    def __str__(self) -> str:
        return "(whatever was decided below this ballot is late now)"


class PaxosStub:
    """A stub with the interface of `Paxos` that `Replica` uses, driven by the model."""

    def __init__(self, replica: int) -> None:
        self.replica = replica
        self.configuration = CONFIGURATION
        self.ballot = FIRST
        self.proposals: list[bytes] = []
        self.entries: list[Entry] = []
        self.wake_ms = self.last_proposed = 0
        self.has_peers = True

    @property
    def leader(self) -> int:
        return self.ballot.replica

    @property
    def role(self) -> Role:
        return Role.LEADER if self.leader == self.replica else Role.FOLLOWER

    @property
    def leads(self) -> bool:
        return self.leader == self.replica

    @property
    def follows(self) -> bool:
        return not self.leads

    @property
    def promised(self) -> Ballot:
        return self.ballot

    def propose_all(self, values: deque[bytes]) -> int:
        self.proposals += values
        values.clear()
        return SLOT

    def note_ballot_in_force(self, ballot: Ballot) -> None:
        """Do nothing: the model supplies the ballot in force."""

    def inform(self, replica: int) -> None:
        """Do nothing: all replicas are informed immediately."""

    def take(self) -> PaxosOutput:
        entries, self.entries = self.entries, []
        output = PaxosOutput()
        output.chosen = entries
        return output


class Host:
    """A replica and the model's bookkeeping for it."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.stale = 0


class HostProcess(Process):
    """Replica 1 or 2, at place 2 or 3. Its inbox has a queue per source; None closes a connection's queue."""

    def __init__(self, place: int, scope: LockScope, clients: Sequence[ClientProcess]) -> None:
        self.place = place
        self.name = f"replica {place - REPLICA_PLACES[0] + 1}"
        self.number = place - REPLICA_PLACES[0] + 1
        self.scope = scope
        self.clients = clients

    def start(self) -> Host:
        machine = Machine(CONFIGURATION)
        paxos: Any = PaxosStub(self.number)
        replica = Replica(paxos=paxos, machine=machine, namespace_term_ms=1, now_ms=0, life=0)
        describe = [word for client in self.clients for word in client.opening()]
        describe += [client.attaching() for client in self.clients]
        values = [(EntryKind.COMMAND, codec.encode(word)) for word in describe]
        for slot, (kind, value) in enumerate([*values, (EntryKind.LEADS, encode_ballot(FIRST))], 1):
            paxos.entries.append(Entry(slot, FIRST, int(kind), value))
        replica.take()
        for client in self.clients:
            if self.place == REPLICA_PLACES[0]:
                replica.clients.bind(client.place * 100 + 1, client.id)
        host = Host(replica)
        self._quiet(host)
        return host

    def react(self, live: Host, event: Any) -> list[Output]:
        replica = live.replica
        paxos: Any = replica.paxos
        view: View | None = None
        match event:
            case Said(connection=connection, message=None):
                replica.client_gone(connection)
            case Said(connection=connection, message=message):
                if connection in replica.clients.connections or isinstance(message, SessionStart):
                    replica.on_client_message(connection, message, codec.encode(message))
            case BallotsInForce(ballot=ballot):
                paxos.ballot = ballot
                replica.check_leader()
            case Chosen(kind=kind, value=value):
                paxos.entries.append(Entry(SLOT, FIRST, kind, value))
                view = event.view
            case Passed(source=source, forward=forward):
                replica.on_peer_message(source, forward)
            case ("expires", session, stale):
                live.stale += stale
                self._expire(replica, session)
        outputs = self._take(replica)
        if view is not None:
            assert sight(replica.machine) == view, f"the lock is {sight(replica.machine)}, and should be {view}"
        self._quiet(live)
        return outputs

    def _expire(self, replica: Replica, session: int) -> None:
        """Make the leader find that this session's lease has expired."""
        leadership = replica._context.leadership
        assert leadership is not None
        kept, leadership._sessions = leadership._sessions, Leases()
        leadership._sessions.renew(session, 0, 0)
        replica._leader.queued.extend(leadership.expire_due(0, 0))
        leadership._sessions = kept

    def _take(self, replica: Replica) -> list[Output]:
        paxos: Any = replica.paxos
        outputs = []
        replica._leader.rounds.releases, replica._leader.rounds.gathering = (
            EarlyReleases(),
            Gathering(),
        )  # the model has no time to wait
        taken = replica.take()
        for target, message in taken.send_now:
            outputs.append(Output(REPLICA_PLACES[target - 1], Passed(self.number, paxos.ballot, message)))
        for value in paxos.proposals:
            outputs.append(Output(LOG_PLACE, Proposed(paxos.ballot, value)))
        paxos.proposals.clear()
        for connection, message in taken.to_clients:
            outputs.append(Output(connection // 100, Said(connection, message)))
        for connection, _ in taken.disconnect:
            outputs.append(Output(connection // 100, Said(connection, None)))
        assert not taken.faults, taken.faults
        return outputs

    def _quiet(self, live: Host) -> None:
        """Reset the counters that do not affect behaviour."""
        replica = live.replica
        replica.machine.applied = SLOT - 1
        replica.machine.digest = b""
        replica.machine.effects = None  # type: ignore[assignment]
        replica._snapshots._entries = replica._snapshots._bytes = 0
        replica._leader.rounds.gathering, replica._leader.rounds.is_holding = Gathering(), False

    # --- what may happen

    def empty(self) -> Hashable:
        return ()

    def receive(
        self, live: Host, inbox: tuple[Any, ...], messages: Sequence[Any], idle: Callable[[Hashable], bool]
    ) -> Hashable:
        """Keep all queues in one tuple, sorted by source. Only the order within a source matters."""
        return tuple(sorted((*inbox, *messages), key=_source)) if messages else inbox

    def choices(self, live: Host, inbox: tuple[Any, ...]) -> Iterator[tuple[Hashable, Hashable]]:
        replica = live.replica
        ended = {item.connection for item in inbox if isinstance(item, Said) and item.message is None}
        seen = set()
        for index, item in enumerate(inbox):
            source = _source(item)
            if source in seen or isinstance(item, Lapsed | Deposed):
                continue
            seen.add(source)
            left = inbox[:index] + inbox[index + 1 :]
            if isinstance(item, Passed) and item.ballot > replica.paxos.ballot:
                continue
            yield item, left
            if isinstance(item, Said) and item.connection in ended and item.message is not None:
                yield Said(item.connection, None), tuple(other for other in inbox if _source(other) != source)
        if replica._context.leadership is not None:
            deposed = any(isinstance(item, Deposed) and item.ballot > replica.paxos.ballot for item in inbox)
            lapsed = {item.session for item in inbox if isinstance(item, Lapsed)}
            for session in replica.machine.sessions:
                if session not in replica._context.leadership._expiring and (session in lapsed or deposed):
                    yield ("expires", session, int(session not in lapsed)), inbox

    def spent(self, live: Host) -> tuple[int, ...]:
        return (0, 0, 0, 0, 0, live.stale)

    def facts(self, live: Host) -> bool:
        """Return whether this replica has a pending command that was not applied."""
        return bool(live.replica.clients.pending)

    def is_inevitable(self, event: Any) -> bool:
        return not (event[0] == "expires" and event[2])

    def describe(self, event: Any) -> str:
        if event[0] == "expires":
            return f"takes the lease of session {event[1]} for over"
        return f"hears {event}"


def _source(item: Any) -> tuple[int, int]:
    """Return the queue to which an item belongs. Each event that is not a message has its own."""
    match item:
        case Said(connection=connection):
            return (1, connection)
        case BallotsInForce() | Chosen():
            return (2, 0)
        case Passed():
            return (3, 0)
        case Lapsed(session=session):
            return (4, session)
        case _:
            return (5, item.ballot.round)


def sight(machine: Machine) -> View:
    """Return the state machine's view of the lock."""
    lock: Any = machine.registry.objects.get(("n", "x"))
    epochs = tuple((session.id, session.epoch) for session in machine.sessions.values())
    in_force = (machine.ballot_in_force[0], machine.ballot_in_force[1])
    if lock is None:
        return View(0, 0, (), epochs, in_force)
    line = tuple((waiter.session, waiter.call_slot, waiter.number) for waiter in lock.waiting)
    return View(lock.owner or 0, lock.fence, line, epochs, in_force)


class LogFacts(NamedTuple):
    """What the log has decided."""

    view: View
    holder: tuple[int, int, int] | None
    outcomes: tuple[tuple[tuple[int, int, int], tuple[str, int]], ...]


class Log:
    """The chosen entries, summarized by the oracle."""

    def __init__(self, oracle: Oracle) -> None:
        self.oracle = oracle
        self.ballot = FIRST


class LogProcess(Process):
    """The log, at place 4. Its inbox holds the proposals that are neither chosen nor lost."""

    name = "the log"

    def __init__(self, scope: LockScope, clients: Sequence[ClientProcess]) -> None:
        self.scope = scope
        self.clients = clients

    def start(self) -> Log:
        return Log(Oracle({client.id: 1 for client in self.clients}, tuple(FIRST)))

    def react(self, live: Log, event: Any) -> list[Output]:
        match event:
            case ("chooses", proposed):
                return self._choose(live, int(EntryKind.COMMAND), proposed.value)
            case ("loses", _):
                return []
            case _:
                other = 3 - live.ballot.replica
                live.ballot = Ballot(live.ballot.round + 1, other)
                outputs = [Output(place, BallotsInForce(live.ballot)) for place in REPLICA_PLACES]
                outputs += [Output(place, Deposed(live.ballot)) for place in REPLICA_PLACES]
                return outputs + self._choose(live, int(EntryKind.LEADS), encode_ballot(live.ballot))

    def _choose(self, live: Log, kind: int, value: bytes) -> list[Output]:
        live.oracle.apply(kind, value)
        return [Output(place, Chosen(kind, value, live.oracle.view())) for place in REPLICA_PLACES]

    def empty(self) -> Hashable:
        return ()

    def receive(
        self, live: Log, inbox: tuple[Any, ...], messages: Sequence[Any], idle: Callable[[Hashable], bool]
    ) -> Hashable:
        return tuple(sorted((*inbox, *messages), key=lambda item: item.ballot)) if messages else inbox

    def choices(self, live: Log, inbox: tuple[Proposed, ...]) -> Iterator[tuple[Hashable, Hashable]]:
        seen = set()
        for index, item in enumerate(inbox):
            if item.ballot not in seen:
                seen.add(item.ballot)
                left = inbox[:index] + inbox[index + 1 :]
                yield ("chooses", item), left
                if item.ballot < live.ballot:
                    yield ("loses", item), left
        yield ("changes its leader",), inbox

    def spent(self, live: Log) -> tuple[int, ...]:
        return (0, 0, 0, 0, live.ballot.round, 0)

    def facts(self, live: Log) -> LogFacts:
        oracle = live.oracle
        return LogFacts(oracle.view(), oracle.holder, tuple(sorted(oracle.outcomes.items())))

    def is_inevitable(self, event: Any) -> bool:
        return event[0] != "changes its leader"

    def describe(self, event: Any) -> str:
        return f"{event[0]} {event[1]}" if len(event) > 1 else str(event[0])
