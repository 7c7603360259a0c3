# SPDX-License-Identifier: Apache-2.0
"""A deadlock that a scan has found, and its description for a reader who may see only some namespaces."""

from collections.abc import Iterable
from typing import Final

from dthreading.wire.admin.deadlocks import ShownDeadlock, ShownWait, split_name
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from replicas.machine.core import Machine
from replicas.machine.reports.wait_graph import Graph, Node
from replicas.objects.base import Waiter

__all__ = ["FoundDeadlock"]

WAITS_SHOWN_MAX: Final = 20
"""The most threads or tasks of one deadlock that are shown."""


class FoundDeadlock:
    """The nodes of the wait-for graph of `machine` that wait for each other."""

    def __init__(self, machine: Machine, graph: Graph, nodes: Iterable[Node]) -> None:
        self._machine = machine
        self.graph = graph
        self._nodes = dict.fromkeys(nodes)  # an ordered set
        self.waiters = [node for node in self._nodes if isinstance(node, Waiter)]
        """The waiters among the nodes, the oldest first."""
        self.waiters.sort(key=lambda waiter: graph.members[waiter])  # `BlockedCall`s sort by age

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
