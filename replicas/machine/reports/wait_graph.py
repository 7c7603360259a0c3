# SPDX-License-Identifier: Apache-2.0
"""Builds the wait-for graph of the state, and searches it for deadlocks. It only reads the state.

Objects know whom a parked call waits for. Only its client knows whether it has a timeout, and which threads and tasks
it blocks (`Waits`). So there are three kinds of nodes:

    a thread or task   ->  the calls that block it
    a parked call      ->  the threads that must proceed first, or its wait queue
    a wait queue       ->  the threads that have taken permits or tasks there

A node is stuck when one of its successors is; a semaphore's queue only when all are. A deadlock is a strongly connected
set of nodes that are stuck by themselves. Nodes that merely wait behind it are not part of it.

Long computations are generators that yield after each small step.
"""

from collections import Counter
from collections.abc import Collection, Generator, Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from dthreading.wire.messages import Wait, Waits
from replicas.machine.state import MachineState
from replicas.objects.base import Blockers, Waiter, WaitQueue

# --- The strongly connected components of a directed graph

type Steps[T] = Generator[None, None, T]
"""A computation that yields after each small step, so that the replica can serve in between, and returns a T."""


def strong_components[Node](
    successors: Mapping[Node, list[Node]], predecessors: Mapping[Node, list[Node]]
) -> Steps[list[list[Node]]]:
    """Returns the components of the subgraph whose nodes are the keys of `predecessors`, by Kosaraju's algorithm.

    Each of those nodes must also be a key of `successors`, and none may be None. Edges to other nodes are ignored.
    """
    finished = yield from _postorder(nodes=predecessors.keys(), edges=successors)
    components = []
    unseen = set(predecessors)
    for root in reversed(finished):
        if root not in unseen:
            continue
        unseen.remove(root)
        component = [root]
        for member in component:  # the list grows meanwhile
            for predecessor in predecessors[member]:
                if predecessor in unseen:
                    unseen.remove(predecessor)
                    component.append(predecessor)
            yield
        components.append(component)
    return components


def _postorder[Node](nodes: Collection[Node], edges: Mapping[Node, list[Node]]) -> Steps[list[Node]]:
    """Returns the nodes in the order in which a depth-first search among them finishes each."""
    finished: list[Node] = []
    unseen = set(nodes)
    # None stands for a root that has an edge to every node.
    path: list[tuple[Node | None, Iterator[Node]]] = [(None, iter(nodes))]
    while path:
        node, successors = path[-1]
        successor = next(successors, None)
        if successor is None:
            path.pop()
            if node is not None:
                finished.append(node)
        elif successor in unseen:
            unseen.remove(successor)
            path.append((successor, iter(edges[successor])))
        yield
    return finished


# --- The wait-for graph

CHECKED_MAX: Final = 200
"""The most nodes of a deadlock that are checked again, in one step, before it is reported."""

type Party = tuple[int, int]
"""A thread or task, as (session, thread)."""
type Node = Party | Waiter | WaitQueue


class BlockedCall(NamedTuple):
    """A parked call without a timeout. Such calls sort by age, the youngest last, alike on all replicas."""

    slot: int
    """The slot of the log in which it parked."""
    session: int
    wait: Wait


def parked(state: MachineState, session: int, wait: Wait) -> Waiter | None:
    """Returns the waiter of the call that a client has reported as `wait`, or None if the call no longer waits."""
    if session not in state.sessions:
        return None
    waiter = state.sessions[session].waits.get(wait.call_slot)
    if waiter is None or waiter.number != wait.number:
        return None
    return waiter


def blockers_of(waiter: Waiter) -> Blockers:
    """Returns the blockers of a call. There are none if it was answered, or if its object is broken."""
    queue = waiter.queue
    if queue is None or queue.owner.fault is not None:
        return Blockers()
    return queue.owner.blockers(waiter)


def _blockers_at(queue: WaitQueue) -> Blockers:
    """Returns the blockers of the waiters in this queue. The first waiter stands for all."""
    return next(map(blockers_of, queue), Blockers())


class Graph:
    """The wait-for graph of one state. `add` each client's report, and then search it with `deadlocks`."""

    def __init__(self, state: MachineState) -> None:
        self._state = state

        # What clients have reported. Only `add` changes these.
        self.members: dict[Waiter, BlockedCall] = {}
        """The reported calls that were still parked when they were added."""
        self._calls: dict[Party, list[Waiter]] = {}
        """The calls that block each thread or task."""
        self._takers: dict[int, dict[Party, int]] = {}
        """For each object's number, how many of its permits or tasks each thread has taken."""
        self._signalling: dict[Waiter, list[Party]] = {}
        """For each call, the callers that may expect another thread to release their hold (`Wait.may_signal`)."""

        # The graph as `deadlocks` has found it. The state may have changed since.
        self._edges: dict[Node, list[Node]] = {}
        """The successors of each node."""
        self._one_will_do: dict[Node, bool] = {}
        """Whether a wait queue is stuck only when all its successors are, since any one of them can free it."""

    def add(self, reported: Waits, slots: tuple[int, ...]) -> Steps[None]:
        """Adds one client's report. `slots`: the slot in which each of its calls parked."""
        for wait, slot in zip(reported.waits, slots, strict=False):
            waiter = parked(self._state, reported.session, wait)
            if waiter is not None:
                party = reported.session, wait.thread
                self.members[waiter] = BlockedCall(slot, reported.session, wait)
                self._calls.setdefault(party, []).append(waiter)
                if wait.may_signal:
                    self._signalling.setdefault(waiter, []).append(party)
            yield
        for number, thread, count in reported.takers:
            self._takers.setdefault(number, {})[reported.session, thread] = count

    def deadlocks(self) -> Steps[list[list[Node]]]:
        """Returns the nodes of each deadlock.

        It first collects the edges. Then it removes the nodes that can proceed, splits the rest into strongly connected
        components, and repeats both steps on each component until that no longer splits.
        """
        yield from self._collect_edges()
        deadlocks = []
        candidates: list[Collection[Node]] = [self._edges]
        while candidates:
            stuck = yield from self._stuck(candidates.pop())
            components = yield from strong_components(self._edges, stuck)
            if len(components) == 1:
                deadlocks += components
            else:  # each may be stuck only because another one is
                candidates += [dict.fromkeys(component) for component in components if len(component) > 1]
        return deadlocks

    def persists(self, deadlock: Collection[Node]) -> bool:
        """Whether the deadlock still exists: the state changes during the search and after it.

        It checks that the first CHECKED_MAX nodes have kept their edges within the deadlock.
        """
        for node in islice(deadlock, CHECKED_MAX):
            successors = dict.fromkeys(self._successors(node))
            if any(old in deadlock and old not in successors for old in self._edges[node]):
                return False
        return True

    def waits_for(self, node: Node) -> Iterator[Waiter]:
        """Yields the nearest parked calls on each path from this node."""
        for successor in self._edges[node]:
            if isinstance(successor, Waiter):
                yield successor
            else:
                yield from self.waits_for(successor)

    def _collect_edges(self) -> Steps[None]:
        """Records the successors of every node that can be reached from a blocked thread or task."""
        nodes: list[Node] = [*self._calls]
        for node in nodes:  # the list grows meanwhile
            if node not in self._edges:
                self._edges[node] = self._successors(node)
                nodes += self._edges[node]
                if isinstance(node, WaitQueue):
                    self._one_will_do[node] = _blockers_at(node).one_will_do
            yield

    def _successors(self, node: Node) -> list[Node]:
        """The nodes that this node waits for, according to the current state."""
        if isinstance(node, tuple):  # a `Party`
            return [*self._calls.get(node, ())]
        if isinstance(node, WaitQueue):
            return self._takers_at(node)
        return self._successors_of_call(node)

    def _successors_of_call(self, waiter: Waiter) -> list[Node]:
        if waiter.queue is None or parked(self._state, waiter.session, self.members[waiter].wait) is not waiter:
            return []  # the call has ended since it was added
        blockers = blockers_of(waiter)
        holders: Collection[Party]
        successors: list[Node]
        if blockers.takers:
            holders = self._takers.get(waiter.queue.owner.number, {})
            successors = [waiter.queue]
        else:
            holders = blockers.threads
            successors = [*blockers.threads]
        if any(party in holders for party in self._signalling.get(waiter, ())):
            return []  # the caller waits for its own hold, which any other thread may release
        return successors

    def _takers_at(self, queue: WaitQueue) -> list[Node]:
        """The waiting threads that have taken permits or tasks of the queue's object."""
        blockers = _blockers_at(queue)
        taken_by_session = blockers.takers or {}
        reported = self._takers.get(queue.owner.number, {})
        reported_by_session: Counter[int] = Counter()
        for (session, _), count in reported.items():
            reported_by_session[session] += count
        if blockers.one_will_do and reported_by_session != Counter(taken_by_session):
            return []  # a permit is held by a thread that is not known to wait
        return [(session, thread) for session, thread in reported if session in taken_by_session]

    def _stuck(self, nodes: Collection[Node]) -> Steps[dict[Node, list[Node]]]:
        """Returns the nodes that stay stuck even if all nodes outside the set proceed, each with its predecessors.

        As in a topological sort, it removes each node that waits for nothing, which may free its predecessors in turn.
        """
        predecessors: dict[Node, list[Node]] = {}
        remaining: dict[Node, int] = {}  # how many more of its successors must proceed
        free = []
        for node in nodes:
            inside = [successor for successor in self._edges[node] if successor in nodes]
            predecessors.setdefault(node, [])
            for successor in inside:
                predecessors.setdefault(successor, []).append(node)
            remaining[node] = self._needed_to_free(node, len(inside))
            if not remaining[node]:
                free.append(node)
            yield
        for node in free:  # the list grows meanwhile
            for predecessor in predecessors.pop(node):
                remaining[predecessor] -= 1
                if not remaining[predecessor]:
                    free.append(predecessor)
            yield
        return predecessors

    def _needed_to_free(self, node: Node, inside_count: int) -> int:
        """How many successors inside the set of `_stuck` must proceed before the node can.

        The node has `inside_count` successors there. Those outside are assumed to proceed.
        """
        if not inside_count or not self._one_will_do.get(node):
            return inside_count
        has_outside = inside_count < len(self._edges[node])
        return 0 if has_outside else 1
