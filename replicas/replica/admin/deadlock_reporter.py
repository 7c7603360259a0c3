# SPDX-License-Identifier: Apache-2.0
"""Counts the deadlocks that scans find, and reports them to the clients of this replica that are part of them.

Every scan finds a deadlock again while it lasts, but it is counted and reported only once. Reporting is part of
a scan (see `deadlock_detector`): `report_all` yields after each step, and the state may change before the next.
"""

from collections.abc import Callable, Generator, Iterator, Mapping
from itertools import repeat
from typing import Final, NamedTuple

from dthreading.wire.admin.deadlocks import format_deadlock
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import Deadlocked
from replicas.objects.base import Waiter
from replicas.replica.admin.found_deadlock import FoundDeadlock
from replicas.replica.clients.client_table import ClientTable

__all__ = ["ALL_RIGHTS", "DeadlockReporter"]

ALL_RIGHTS: Final = Rights()


class _Report(NamedTuple):
    """A message for a connection, without its text."""

    connection: int
    message: Deadlocked


class _Calls(NamedTuple):
    """The calls that wait in one deadlock."""

    by_session: dict[int, list[tuple[int, int]]]
    """The call slot and number of each call."""
    victim: Waiter | None
    """The youngest call that may raise `Deadlock`. Its client is told to raise, which ends the cycle.

    None if no call may raise.
    """


class DeadlockReporter:
    """One replica's reports. `rights` has the rights of those connections that may not use all namespaces."""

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

    def _reports_of(self, calls: _Calls) -> Iterator[_Report]:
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


def _deadlocked_calls(deadlock: FoundDeadlock) -> Generator[None, None, _Calls]:
    """Groups the deadlock's calls by session, and picks the victim. Each waiter takes one step."""
    by_session: dict[int, list[tuple[int, int]]] = {}
    victim = None
    for waiter in reversed(deadlock.waiters):  # the youngest first
        by_session.setdefault(waiter.session, []).append((waiter.call_slot, waiter.number))
        if victim is None and deadlock.graph.members[waiter].wait.raises:
            victim = waiter
        yield
    return _Calls(by_session, victim)
