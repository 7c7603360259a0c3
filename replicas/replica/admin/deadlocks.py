# SPDX-License-Identifier: Apache-2.0
"""Finds deadlocks, and reports them to the clients that are caught in them. This needs no log entries, and slows no
call.

The replicated state shows who holds and who waits, but only a client knows what each of its threads is blocked on. So
twice a second each replica *scans* for stalled wait queues on objects that its own clients hold, and asks those clients
what the holders wait for (`Probe`). It forwards their answers to the other members. Each replica thus has the whole
wait-for graph (`machine/reports/wait_graph.py`), finds the same deadlocks in it, and tells its own clients.

Suppose that threads A and B each hold a lock, and wait for the other's. Finding that normally takes three scans:

1. The first notes the first waiter of each lock.
2. The second finds the same waiters still in front, so these wait queues are *stalled*. It probes the holders' clients.
3. The third builds the graph from the clients' answers, finds the cycle, and reports it.

Each scan also probes again the holders that block any call in its graph. That follows longer chains of waits, and
renews the answers for as long as a deadlock lasts. In this file, a "queue" is always an object's wait queue.

A scan is a generator that yields after each small step, so that it can be spread over many iterations of the replica.
The state may change at each yield. Suppose that a scan has found a cycle, and one of its waits times out before the
report is sent. The report would make a call raise `Deadlock` although it could now go on. So a scan iterates over
copies, and **checks that a deadlock persists just before it reports it**.
"""

from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice, repeat
from typing import Final, NamedTuple

from dthreading.wire.admin.deadlocks import ShownDeadlock, ShownWait, format_deadlock, split_name, with_name
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import PLACE_CHARACTERS_MAX, PROBED_MAX
from dthreading.wire.messages import Deadlocked, Probe, Wait, Waits
from replicas.machine.core import Machine
from replicas.machine.reports.wait_graph import Graph, Node, blockers_of, parked
from replicas.objects.base import Replicated, Waiter, WaitQueue
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Blocked

# --- Describing a deadlock

WAITS_SHOWN_MAX: Final = 20
"""The most threads or tasks of one deadlock that are shown."""


class FoundDeadlock:
    """A deadlock that a scan has found: nodes of the wait-for graph of `machine` that wait for each other."""

    def __init__(self, machine: Machine, graph: Graph, nodes: Iterable[Node]) -> None:
        self._machine = machine
        self.graph = graph
        self._nodes = dict.fromkeys(nodes)  # an ordered set
        self.waiters = [node for node in self._nodes if isinstance(node, Waiter)]
        """The waiters among the nodes, the oldest first."""
        # `graph.members` has a `BlockedCall` for each waiter. Those sort by the slot at which the call was parked.
        self.waiters.sort(key=lambda waiter: graph.members[waiter])

    def persists(self) -> bool:
        """Whether the state, which has moved on since the scan, still has this deadlock."""
        return self.graph.persists(self._nodes)

    def shown(self, rights: Rights) -> ShownDeadlock:
        """Describes the deadlock to a reader with these rights. Only the oldest `WAITS_SHOWN_MAX` waits appear."""
        indexes = {waiter: index for index, waiter in enumerate(self.waiters[:WAITS_SHOWN_MAX])}
        waits = []
        for waiter in indexes:
            others = sorted({indexes[other] for other in self.graph.waits_for(waiter) if other in indexes})
            waits.append(self._shown_wait(waiter, others, rights))
        return ShownDeadlock(size=len(self.waiters), waits=waits)

    def _shown_wait(self, waiter: Waiter, others: list[int], rights: Rights) -> ShownWait:
        """Describes one wait, or leaves it blank if its session has ended or the reader may not see it.

        `others` are the positions, in the list of shown waits, of those that block it.
        """
        owner = waiter.owner
        session = self._machine.sessions.get(waiter.session)
        if session is None or rights.forbids_namespace(owner.namespace) or rights.forbids_namespace(session.namespace):
            return ShownWait(
                session=0, label="", thread=0, operation="", kind="", namespace="", name="", places=[], waits_for=others
            )
        places, who = split_name(self.graph.members[waiter].wait.places)
        wait = ShownWait(
            session=session.id,
            label=session.label[:PLACE_CHARACTERS_MAX],
            thread=waiter.thread,
            operation=owner.title(waiter),
            kind=owner.kind,
            namespace=owner.namespace,
            name=owner.name,
            places=list(places),
            waits_for=others,
        )
        if who:
            wait["who"] = who
        if owner.kept:
            wait["kept"] = True
        return wait


# --- Reporting

ALL_RIGHTS: Final = Rights()


class _Report(NamedTuple):
    """A message for a connection. Its text is left empty, so that reports can be compared without formatting them."""

    connection: int
    message: Deadlocked


class _DeadlockedCalls(NamedTuple):
    """The calls that wait in one deadlock."""

    by_session: dict[int, list[tuple[int, int]]]
    """The call slot and number of each call."""
    victim: Waiter | None
    """The youngest call that may raise `Deadlock`. Its client is told to raise, which ends the cycle.

    None if no call may raise.
    """


class DeadlockReporter:
    """Counts the deadlocks that scans find, and reports them to this replica's clients that are part of them.

    Every scan finds a deadlock again while it lasts, but it is counted and reported only once. Reporting is part of a
    scan: `report_all` yields after each step, and the state may change before the next.

    `rights` has the rights of those connections that may not use all namespaces.
    """

    def __init__(self, clients: ClientTable, rights: Mapping[int, Rights]) -> None:
        self._clients = clients
        self._rights = rights
        self.count = 0
        """How many different deadlocks were found."""
        self._counted: set[Waiter] = set()
        """The waiters whose deadlocks are included in `count`."""
        self._sent: set[_Report] = set()
        """The reports of the present deadlocks that were sent already, and are not to be repeated."""

    def forget_waiters(self) -> None:
        """Lets go of the waiters of a state that a snapshot has replaced. A lasting deadlock is counted again."""
        self._counted = set()

    def report_all(
        self, deadlocks: list[FoundDeadlock], send: Callable[[int, Deadlocked], None], *, steps_per_report: int
    ) -> Iterator[None]:
        """Calls `send(connection, message)` for each new report, and forgets the deadlocks that have ended.

        `_sent` is built anew from the reports that this scan finds, so those of ended deadlocks drop out of it. If a
        deadlock turns out to have ended since the search, its remaining reports are skipped. There must be no yield
        between that check and the sending.

        Formatting a report is slow, so it counts as `steps_per_report` steps of the scan.
        """
        sent_earlier, self._sent = self._sent, set()
        self._counted = {waiter for waiter in self._counted if waiter.queue is not None}  # those still waiting
        for deadlock in deadlocks:
            calls = yield from _deadlocked_calls(deadlock)
            self._count_if_new(deadlock)
            for report in self._reports_of(calls):
                if report not in sent_earlier:
                    if not deadlock.persists():
                        break
                    send(report.connection, self._with_text(report, deadlock))
                    yield from repeat(None, steps_per_report)
                self._sent.add(report)

    def _count_if_new(self, deadlock: FoundDeadlock) -> None:
        if deadlock.persists() and not self._counted.issuperset(deadlock.waiters):
            self._counted.update(deadlock.waiters)
            self.count += 1

    def _reports_of(self, calls: _DeadlockedCalls) -> Iterator[_Report]:
        """Yields a report for each of the sessions that is connected to this replica when its turn comes."""
        victim = calls.victim
        for session, own_calls in calls.by_session.items():
            connection = self._clients.connection(session)
            if connection is None:
                continue
            raising = []
            if victim is not None and victim.session == session:
                raising.append((victim.call_slot, victim.number))
            yield _Report(connection, Deadlocked(session, tuple(own_calls), tuple(raising), text=""))

    def _with_text(self, report: _Report, deadlock: FoundDeadlock) -> Deadlocked:
        """Returns the message, with a description of those parts of the deadlock that its receiver may see."""
        shown = deadlock.shown(self._rights.get(report.connection, ALL_RIGHTS))
        return report.message._replace(text="\n".join(format_deadlock(shown)))


def _deadlocked_calls(deadlock: FoundDeadlock) -> Generator[None, None, _DeadlockedCalls]:
    """Groups the deadlock's calls by session, and picks the victim. Each waiter takes one step."""
    by_session: dict[int, list[tuple[int, int]]] = {}
    victim = None
    for waiter in reversed(deadlock.waiters):  # the youngest first
        by_session.setdefault(waiter.session, []).append((waiter.call_slot, waiter.number))
        if victim is None and deadlock.graph.members[waiter].wait.raises:
            victim = waiter
        yield
    return _DeadlockedCalls(by_session, victim)


# --- Scanning

SCAN_MS: Final = 500
"""The time from the end of one scan to the start of the next."""

FRESH_MS: Final = 3000
"""How long a client's answer stays valid, and how long deadlocks are shown without a new scan. Outlasts an election."""

SLICE: Final = 2000
"""How many steps of a scan run in one iteration of the replica. They take a few milliseconds."""

REPORTS_PER_SLICE: Final = 10
"""Formatting this many reports takes as long as a slice."""

LISTED_MAX: Final = 20
"""The most deadlocks that are shown."""


class _ProbeAnswer(NamedTuple):
    """A client's answer to a `Probe`, and the time at which this replica has received it."""

    blocked: Blocked
    received_ms: int


@dataclass
class _ProbeSubjects:
    """The subjects of one client's `Probe`: its threads, and the objects of which it has permits or tasks."""

    threads: dict[int, None] = field(default_factory=dict)  # an ordered set
    objects: list[Replicated] = field(default_factory=list)

    def message(self) -> Probe:
        names = tuple((obj.number, obj.namespace, obj.name) for obj in self.objects[:PROBED_MAX])
        return Probe(tuple(islice(self.threads, PROBED_MAX)), names)


class DeadlockDetector:
    """Runs one replica's scans for deadlocks.

    Args:
        paxos: says who the members are, and whether this one is up to date.
        clients: the replica's clients.
        rights: the rights of those connections that may not use all namespaces.

    """

    def __init__(self, paxos: Consensus, clients: ClientTable, rights: Mapping[int, Rights]) -> None:
        self._paxos = paxos
        self._clients = clients
        self._reporter = DeadlockReporter(clients, rights)
        self.scan: Iterator[None] | None = None
        """The scan in progress."""
        self._machine: Machine | None = None  # kept only to notice when it is replaced
        # A scan spans many ticks, so it takes the output and the time of the latest one from here.
        self._output = ReplicaOutput()
        self._now_ms = 0
        self._next_scan_ms = 0
        self._scan_began_ms = 0
        self._chosen_at_last_scan = 0
        """The last slot that was known to be chosen when the last scan was due.

        The replica counts as up to date once it has applied that slot. Comparing with the newest chosen slot would be
        too strict, since a replica of a busy group is often a few entries behind.
        """
        self._answers: dict[int, _ProbeAnswer] = {}
        """The latest answer of each session."""
        self._first_waiters: dict[WaitQueue, Waiter] = {}
        """The first waiter of each queue at the last scan."""
        self._deadlocks: list[FoundDeadlock] = []
        """The deadlocks that the last scan has found. Some may have ended since."""

    @property
    def count(self) -> int:
        """How many deadlocks were found since this replica was started."""
        return self._reporter.count

    def on_client_message(self, answer: Waits, machine: Machine, output: ReplicaOutput) -> None:
        """Records a client's answer to a `Probe`, and forwards it to the other members.

        Waits that have ended meanwhile are left out, and the rest is cut to size, since clients are not trusted.
        """
        waits = []
        slots = []  # for each wait, the log slot at which it began
        for wait in answer.waits[:PROBED_MAX]:
            waiter = parked(machine, answer.session, wait)
            if waiter is not None:
                waits.append(_shortened(wait))
                slots.append(waiter.since)
        if not waits:
            return
        blocked = Blocked(Waits(answer.session, tuple(waits), answer.takers[:PROBED_MAX]), tuple(slots))
        self.on_peer_message(blocked)
        if self._paxos.has_peers:
            peers = [member for member in self._paxos.configuration.ids if member != self._paxos.replica]
            output.send_now += [(peer, blocked) for peer in peers]

    def on_peer_message(self, blocked: Blocked) -> None:
        """Records a client's answer to a `Probe`, which this replica or another has checked."""
        self._answers[blocked.answer.session] = _ProbeAnswer(blocked, self._now_ms)

    def tick(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """Starts a scan if one is due, and runs one slice of it. Call this again soon while `scan` is not None."""
        self._now_ms = now_ms
        self._output = output
        if machine is not self._machine:  # a snapshot has replaced the state
            self._machine = machine
            self.scan = None
            self._deadlocks = []
            self._reporter.forget_waiters()
        if self.scan is None and now_ms >= self._next_scan_ms:
            self._start_scan(machine)
        if self.scan is not None:
            steps = len(list(islice(self.scan, SLICE)))  # runs the scan up to its next `SLICE` yields
            if steps < SLICE:  # the scan has finished
                self.scan = None
                self._next_scan_ms = now_ms + SCAN_MS

    def shown(self, rights: Rights = ALL_RIGHTS) -> list[ShownDeadlock]:
        """The present deadlocks of which an operator with these rights may see a wait."""
        present = (deadlock.shown(rights) for deadlock in self._deadlocks[:LISTED_MAX] if deadlock.persists())
        return [deadlock for deadlock in present if any(wait["operation"] for wait in deadlock["waits"])]

    def _start_scan(self, machine: Machine) -> None:
        """Starts a scan, unless this replica is cut off or behind.

        The calls that wait in the state of such a replica may have been answered long ago. So it looks for no new
        deadlocks, and after `FRESH_MS` it also stops showing the old ones.
        """
        self._next_scan_ms = self._now_ms + SCAN_MS
        if self._paxos.leader is not None and machine.applied >= self._chosen_at_last_scan:
            self._scan_began_ms = self._now_ms
            self.scan = self._run_scan(machine)
        elif self._now_ms > self._scan_began_ms + FRESH_MS:
            self._deadlocks = []
            self._answers = {}
        self._chosen_at_last_scan = self._paxos.known_chosen

    def _run_scan(self, machine: Machine) -> Iterator[None]:
        """Reports the deadlocks that the present answers show, and sends the probes for the next scan."""
        graph = Graph(machine)
        stale_ms = self._now_ms - FRESH_MS
        self._answers = {session: answer for session, answer in self._answers.items() if answer.received_ms > stale_ms}
        for answer in tuple(self._answers.values()):
            yield from graph.add(*answer.blocked)
        deadlocks = []
        components = yield from graph.deadlocks()
        for nodes in components:
            deadlocks.append(FoundDeadlock(machine, graph, nodes))
            yield
        self._deadlocks = deadlocks
        yield from self._reporter.report_all(deadlocks, self._send, steps_per_report=SLICE // REPORTS_PER_SLICE)
        waiters = yield from self._sample_stalled_waiters(machine)
        yield from self._probe(machine, [*waiters, *graph.members])

    # --- probing

    def _sample_stalled_waiters(self, machine: Machine) -> Generator[None, None, list[Waiter]]:
        """Records the first waiter of each queue, and returns those that were first at the last scan too.

        Only objects that are held by a waiting client of this replica are examined: other holders cannot be in a
        deadlock, or are examined by their own replicas.
        """
        former, self._first_waiters = self._first_waiters, {}
        ours = [machine.sessions[number] for number in self._clients.sessions if number in machine.sessions]
        waiting_holders = [session for session in ours if session.holdings and session.waits]
        for session in waiting_holders:
            for held in tuple(session.holdings.values()):
                self._first_waiters |= {queue: next(iter(queue)) for queue in held.queues if queue}
                yield
        return [first for queue, first in self._first_waiters.items() if former.get(queue) is first]

    def _probe(self, machine: Machine, waiters: list[Waiter]) -> Iterator[None]:
        """Asks our clients about the threads that block these waiters."""
        by_session = yield from _probe_subjects(waiters)
        for number, subjects in by_session.items():
            session = machine.sessions.get(number)
            connection = self._clients.connection(number)
            yield
            if session is None or connection is None:
                continue
            # A client that waits only for items or events cannot be in a cycle, so no probe needs to wake it.
            if (yield from _any_waits_for_holder(tuple(session.waits.values()))):
                self._send(connection, subjects.message())

    def _send(self, connection: int, message: Probe | Deadlocked) -> None:
        self._output.to_clients.append((connection, message))


def _shortened(wait: Wait) -> Wait:
    """Returns the wait with no more places than are shown, each cut to its limit."""
    frames, who = split_name(wait.places)
    places = tuple(place[-PLACE_CHARACTERS_MAX:] for place in with_name(frames, who))
    return wait._replace(places=places)


def _any_waits_for_holder(waiters: tuple[Waiter, ...]) -> Generator[None, None, bool]:
    """Returns whether any of the calls waits for something that a session holds. Each call takes one step."""
    for waiter in waiters:
        blockers = blockers_of(waiter)
        if blockers.threads or blockers.takers:
            return True
        yield
    return False


def _probe_subjects(waiters: list[Waiter]) -> Generator[None, None, dict[int, _ProbeSubjects]]:
    """Collects what blocks these waiters, by the session that can be asked about it."""
    by_session: dict[int, _ProbeSubjects] = defaultdict(_ProbeSubjects)
    visited: set[WaitQueue] = set()  # so that an object is not listed again for each of its waiters
    for waiter in waiters:
        blockers = blockers_of(waiter)
        for session, thread in blockers.threads:
            by_session[session].threads[thread] = None
        if blockers.takers and waiter.queue is not None and waiter.queue not in visited:
            visited.add(waiter.queue)
            for session in blockers.takers:
                by_session[session].objects.append(waiter.queue.owner)
        yield
    return by_session
