# SPDX-License-Identifier: Apache-2.0
"""The wait-for graph, and the search for deadlocks in it. It only reads the state.

Objects know whom a parked call waits for. Only its client knows whether it has a timeout, and which threads and tasks
it blocks (`Waits`). So there are three kinds of nodes:

    a thread or task   ->  the calls that block it
    a parked call      ->  the threads that must proceed first, or its wait queue
    a wait queue       ->  the threads that have taken permits or tasks there

A node is stuck when one of its successors is; a semaphore's queue only when all are. A deadlock is a strongly connected
set of nodes that are stuck by themselves. Nodes that merely wait behind it are not part of it.

Long computations are generators that yield after each small step.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Generator, Iterator
from itertools import islice
from typing import Final, NamedTuple, TypeAlias, TypeVar

from dthreading.wire.messages import Wait, Waits
from replicas.machine.state import MachineState
from replicas.objects.base import Blockers, Waiter, WaitQueue

__all__ = ["BlockedCall", "Graph", "Node", "blockers_of", "parked"]

CHECKED_MAX: Final = 200
"""The most nodes of a deadlock that are checked again, in one step, before it is reported."""

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
Party: TypeAlias = tuple[int, int]
"""(session, thread)."""
Node: TypeAlias = Party | Waiter | WaitQueue


class BlockedCall(NamedTuple):
    """A parked call without a timeout. Members sort by age, the youngest last, alike on all replicas."""

    slot: int
    session: int
    wait: Wait


def parked(state: MachineState, session: int, wait: Wait) -> Waiter | None:
    """That call, if it still waits."""
    known = state.sessions.get(session)
    waiter = None if known is None else known.waits.get(wait.call_slot)
    return waiter if waiter is not None and waiter.number == wait.number else None


def blockers_of(waiter: Waiter) -> Blockers:
    queue = waiter.queue
    return Blockers() if queue is None or queue.owner.fault is not None else queue.owner.blockers(waiter)


class Graph:
    """Built from one state and one round of clients' reports."""

    def __init__(self, state: MachineState) -> None:
        self._state = state
        self.members: dict[Waiter, BlockedCall] = {}
        self._calls: dict[Party, list[Waiter]] = {}
        self._takers: dict[int, dict[Party, int]] = {}
        """By the number of the object."""
        self._signalling: dict[Waiter, list[Party]] = {}
        """The threads that wait in that call for something they hold themselves, which another thread may release."""
        self._edges: dict[Node, list[Node]] = {}
        self._needs_all: dict[Node, bool] = {}

    def add(self, reported: Waits, slots: tuple[int, ...]) -> Steps[None]:
        """Adds one client's report. `slots`: the slot in which each of its calls parked."""
        for wait, slot in zip(reported.waits, slots, strict=False):
            if (waiter := parked(self._state, reported.session, wait)) is not None:
                party = reported.session, wait.thread
                self.members[waiter] = BlockedCall(slot, reported.session, wait)
                self._calls.setdefault(party, []).append(waiter)
                if wait.may_signal:
                    self._signalling.setdefault(waiter, []).append(party)
            yield
        for number, thread, count in reported.takers:
            self._takers.setdefault(number, {})[reported.session, thread] = count

    def deadlocks(self) -> Steps[list[list[Node]]]:
        """Finds all deadlocks."""
        nodes: list[Node] = [*self._calls]
        for node in nodes:
            if node not in self._edges:
                self._edges[node] = self._successors(node)
                nodes += self._edges[node]
            yield
        found = []
        parts: list[Collection[Node]] = [self._edges]
        while parts:
            components = yield from self._components((yield from self._stuck(parts.pop())))
            if len(components) == 1:
                found += components
            else:  # each may be stuck only because another one is
                parts += [dict.fromkeys(component) for component in components if len(component) > 1]
        return found

    def persists(self, deadlock: Collection[Node]) -> bool:
        """Whether the deadlock still exists: the state changes during the search and after it."""
        for node in islice(deadlock, CHECKED_MAX):
            successors = dict.fromkeys(self._successors(node))
            if any(old in deadlock and old not in successors for old in self._edges[node]):
                return False
        return True

    def waits_for(self, node: Node) -> Iterator[Waiter]:
        """The nearest parked calls on each path from that node."""
        for successor in self._edges[node]:
            yield from (successor,) if isinstance(successor, Waiter) else self.waits_for(successor)

    def _successors(self, node: Node) -> list[Node]:
        if isinstance(node, tuple):
            return [*self._calls.get(node, ())]
        if isinstance(node, WaitQueue):
            return self._takers_at(node)
        if node.queue is None or parked(self._state, node.session, self.members[node].wait) is not node:
            return []
        blockers = blockers_of(node)
        others = self._takers.get(node.queue.owner.number, {}) if blockers.takers else blockers.threads
        if any(party in others for party in self._signalling.get(node, ())):
            return []
        return [node.queue] if blockers.takers else [*blockers.threads]

    def _takers_at(self, queue: WaitQueue) -> list[Node]:
        blockers = next(map(blockers_of, queue), Blockers())
        taken, reported = blockers.takers or {}, self._takers.get(queue.owner.number, {})
        counts: Counter[int] = Counter()
        for (session, _), count in reported.items():
            counts[session] += count
        self._needs_all[queue] = blockers.one_will_do
        if blockers.one_will_do and counts != Counter(taken):
            return []  # a permit is held by a thread that is not known to wait
        return [party for party in reported if party[0] in taken]

    def _stuck(self, nodes: Collection[Node]) -> Steps[dict[Node, list[Node]]]:
        """The nodes that stay stuck even if all nodes outside the set proceed, each with its predecessors."""
        predecessors: dict[Node, list[Node]] = {}
        left: dict[Node, int] = {}  # how many more of its successors must proceed
        free = []
        for node in nodes:
            inside = [successor for successor in self._edges[node] if successor in nodes]
            predecessors.setdefault(node, [])
            for successor in inside:
                predecessors.setdefault(successor, []).append(node)
            left[node] = len(inside)
            if inside and self._needs_all.get(node):
                left[node] = int(len(inside) == len(self._edges[node]))
            if not left[node]:
                free.append(node)
            yield
        for node in free:
            for predecessor in predecessors.pop(node):
                left[predecessor] -= 1
                if not left[predecessor]:
                    free.append(predecessor)
            yield
        return predecessors

    def _components(self, predecessors: dict[Node, list[Node]]) -> Steps[list[list[Node]]]:
        """The strongly connected components, by Kosaraju's algorithm."""
        finished: list[Node] = []
        unseen = dict.fromkeys(predecessors, True)
        path: list[tuple[Node | None, Iterator[Node]]] = [(None, iter(predecessors))]
        while path:
            node, successors = path[-1]
            if (successor := next(successors, None)) is None:
                path.pop()
                finished += [] if node is None else [node]
            elif unseen.pop(successor, False):
                path.append((successor, iter(self._edges[successor])))
            yield
        components = []
        unseen = dict.fromkeys(predecessors, True)
        for root in reversed(finished):
            if unseen.pop(root, False):
                components.append(component := [root])
                for member in component:
                    component += [one for one in predecessors[member] if unseen.pop(one, False)]
                    yield
        return components
