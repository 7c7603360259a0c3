# SPDX-License-Identifier: Apache-2.0
"""Finds deadlocks and reports them to clients. It uses no log entries, and costs calls nothing.

Twice a second each replica scans for stalled wait queues on objects that its own clients hold, and asks those clients
what the holders wait for (`Probe`). It forwards their answers to the other members. So each has the whole wait-for
graph (`machine/reports/wait_graph.py`), finds the same deadlocks in it, and tells its own clients.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from dthreading._system.nonces import is_marked
from dthreading.wire.admin.deadlocks import ShownDeadlock, ShownWait, format_deadlock, split_name, with_name
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import PLACE_CHARACTERS_MAX, PROBED_MAX
from dthreading.wire.messages import Deadlocked, Probe, Waits
from replicas.machine.core import Machine
from replicas.machine.reports.wait_graph import Graph, Node, blockers_of, parked
from replicas.objects.base import Replicated, Waiter, WaitQueue
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Blocked

__all__ = ["DeadlockDetector"]

LOOK_MS: Final = 500
"""From the end of one scan to the next."""

FRESH_MS: Final = 3000
"""How long a client's answer stays valid, and findings after the leader is lost: longer than an election."""

SLICE: Final = 2000
"""Steps of a scan in one iteration: a few milliseconds."""

LISTED_MAX: Final = 20
"""So many deadlocks are shown, and so many threads of each."""

BLOCKED_SINCE: Final = 3
"""The machine version whose replicas all know the message `Blocked`."""

_ALL_RIGHTS: Final = Rights()


class _Found(NamedTuple):
    graph: Graph
    nodes: dict[Node, None]
    waiters: list[Waiter]
    """The oldest first."""


class DeadlockDetector:
    """One replica's detector.

    Args:
        paxos: says who the members are, and whether this one is up to date.
        clients: its clients.
        rights: of those connections that may not use all namespaces.

    """

    def __init__(self, paxos: Consensus, clients: ClientTable, rights: Mapping[int, Rights]) -> None:
        self._paxos = paxos
        self._clients = clients
        self._rights = rights
        self.count = 0
        """How many were found since this replica was started."""
        self.look: Iterator[None] | None = None
        """The scan in progress."""
        self._machine: Machine | None = None
        self._output = ReplicaOutput()
        self._now_ms = self._due_ms = self._current_ms = self._chosen = 0
        self._heard: dict[int, tuple[Blocked, int]] = {}
        """By session, with the time."""
        self._fronts: dict[WaitQueue, Waiter] = {}
        self._found: list[_Found] = []
        self._counted: dict[Waiter, None] = {}
        self._told: dict[tuple[int, Deadlocked], None] = {}

    def on_client_message(self, said: Waits, machine: Machine, output: ReplicaOutput) -> None:
        """A client of this replica answers a `Probe`."""
        waits, slots = [], []
        for wait in said.waits[:PROBED_MAX]:
            if (waiter := parked(machine, said.session, wait)) is not None:
                places = tuple(place[-PLACE_CHARACTERS_MAX:] for place in with_name(*split_name(wait.places)))
                waits.append(wait._replace(places=places))
                slots.append(waiter.since)
        if not waits:
            return
        blocked = Blocked(Waits(said.session, tuple(waits), said.takers[:PROBED_MAX]), tuple(slots))
        self.on_peer_message(blocked)
        if self._paxos.has_peers and machine.limits.machine_version >= BLOCKED_SINCE:
            output.send_now += [(one, blocked) for one in self._paxos.configuration.ids if one != self._paxos.replica]

    def on_peer_message(self, blocked: Blocked) -> None:
        """Records such an answer, from this replica or another."""
        self._heard[blocked.said.session] = blocked, self._now_ms

    def tick(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """To be called often, and soon again while there is a `look`."""
        self._now_ms, self._output = now_ms, output
        if machine is not self._machine:
            self._machine, self.look, self._found, self._counted = machine, None, [], {}
        if self.look is None and now_ms >= self._due_ms:
            self._due_ms = now_ms + LOOK_MS
            # The state of a replica that is cut off or behind has waiters that have long moved on.
            chosen, self._chosen = self._chosen, self._paxos.told
            if self._paxos.leader is not None and machine.applied >= chosen:
                self._current_ms, self.look = now_ms, self._look(machine)
            elif now_ms > self._current_ms + FRESH_MS:
                self._found, self._heard = [], {}
        if self.look is not None and len(list(islice(self.look, SLICE))) < SLICE:
            self.look, self._due_ms = None, now_ms + LOOK_MS

    def shown(self) -> list[ShownDeadlock]:
        """The present deadlocks, for an operator."""
        return [self._shown(one, _ALL_RIGHTS) for one in self._found[:LISTED_MAX] if one.graph.persists(one.nodes)]

    def _look(self, machine: Machine) -> Iterator[None]:
        graph = Graph(machine)
        self._heard = {
            session: (waits, at_ms)
            for session, (waits, at_ms) in self._heard.items()
            if at_ms + FRESH_MS > self._now_ms
        }
        for blocked, _ in tuple(self._heard.values()):
            yield from graph.add(*blocked)
        found = []
        for nodes in (yield from graph.deadlocks()):
            waiters = sorted((node for node in nodes if isinstance(node, Waiter)), key=graph.members.__getitem__)
            found.append(_Found(graph, dict.fromkeys(nodes), waiters))
            yield
        self._found = found
        yield from self._tell()
        waiters = yield from self._stalled_waiters(machine)
        yield from self._probe(machine, [*waiters, *graph.members])

    # --- asking

    def _stalled_waiters(self, machine: Machine) -> Generator[None, None, list[Waiter]]:
        """Waiters first in their queue since the last scan, on objects held by a client of ours that also waits."""
        former, self._fronts = self._fronts, {}
        ours = map(machine.sessions.get, self._clients.sessions)
        for session in [one for one in ours if one is not None and one.holdings and one.waits]:
            for held in tuple(session.holdings.values()):
                self._fronts |= {line: next(iter(line)) for line in held.queues if line}
                yield
        return [first for line, first in self._fronts.items() if former.get(line) is first]

    def _probe(self, machine: Machine, waiters: list[Waiter]) -> Iterator[None]:
        """Asks our clients about the threads that block these waiters."""
        asked: dict[int, tuple[dict[int, None], list[Replicated]]] = {}
        lines: dict[WaitQueue, None] = {}
        for waiter in waiters:
            blockers = blockers_of(waiter)
            for session, thread in blockers.threads:
                threads, _ = asked.setdefault(session, ({}, []))
                threads[thread] = None
            if blockers.takers and waiter.queue is not None and waiter.queue not in lines:
                lines[waiter.queue] = None
                for session in blockers.takers:
                    _, objects = asked.setdefault(session, ({}, []))
                    objects.append(waiter.queue.owner)
            yield
        for session, (threads, objects) in asked.items():
            known, connection = machine.sessions.get(session), self._clients.connection(session)
            yield
            if known is None or connection is None or not is_marked(known.nonce):  # old clients know no Probe
                continue
            for waiter in tuple(known.waits.values()):
                blockers = blockers_of(waiter)
                if blockers.threads or blockers.takers:  # one that only waits for an item, say, is left asleep
                    names = tuple((one.number, one.namespace, one.name) for one in objects[:PROBED_MAX])
                    self._output.to_clients.append((connection, Probe(tuple(islice(threads, PROBED_MAX)), names)))
                    break
                yield

    # --- telling

    def _tell(self) -> Iterator[None]:
        """Counts new deadlocks, and reports each once on each connection."""
        told, self._told = self._told, {}
        self._counted = {waiter: None for waiter in self._counted if waiter.queue is not None}
        for found in self._found:
            members = found.graph.members
            calls: dict[int, list[tuple[int, int]]] = {}
            victim = None
            for waiter in reversed(found.waiters):
                calls.setdefault(waiter.session, []).append((waiter.call_slot, waiter.number))
                if victim is None and members[waiter].wait.raises:
                    victim = waiter
                yield
            if found.graph.persists(found.nodes) and any(waiter not in self._counted for waiter in found.waiters):
                self._counted |= dict.fromkeys(found.waiters)
                self.count += 1
            for session, own in calls.items():
                if (connection := self._clients.connection(session)) is None:
                    continue
                raising = (
                    ((victim.call_slot, victim.number),) if victim is not None and victim.session == session else ()
                )
                message = Deadlocked(session, tuple(own), raising, "")
                if (connection, message) not in told:
                    if not found.graph.persists(found.nodes):
                        break
                    text = "\n".join(format_deadlock(self._shown(found, self._rights.get(connection, _ALL_RIGHTS))))
                    self._output.to_clients.append((connection, message._replace(text=text)))
                    yield from [None] * (SLICE // 10)  # formatting costs as much as so many steps
                self._told[connection, message] = None

    def _shown(self, found: _Found, rights: Rights) -> ShownDeadlock:
        assert self._machine is not None
        listed = {waiter: index for index, waiter in enumerate(found.waiters[:LISTED_MAX])}
        waits: list[ShownWait] = []
        for waiter in listed:
            owner, session = waiter.owner, self._machine.sessions.get(waiter.session)
            others = sorted({listed[other]: None for other in found.graph.waits_for(waiter) if other in listed})
            wait = ShownWait(
                session=0, label="", thread=0, operation="", kind="", namespace="", name="", places=[], waits_for=others
            )
            if session is not None and not any(map(rights.forbids_namespace, (owner.namespace, session.namespace))):
                places, who = split_name(found.graph.members[waiter].wait.places)
                wait |= {
                    "session": session.id,
                    "label": session.label[:PLACE_CHARACTERS_MAX],
                    "thread": waiter.thread,
                    "operation": owner.title(waiter),
                    "kind": owner.kind,
                    "namespace": owner.namespace,
                    "name": owner.name,
                    "places": list(places),
                }
                if who:
                    wait["who"] = who
            waits.append(wait)
        return {"size": len(found.waiters), "waits": waits}
