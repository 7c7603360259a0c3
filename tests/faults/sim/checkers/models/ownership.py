# SPDX-License-Identifier: Apache-2.0
"""The model of the rule that keeps two programs apart at an unnamed queue, as docs/names.md states it."""

from dataclasses import dataclass, field
from typing import Any

from dthreading.wire.kinds import queue_rules as wire
from tests.faults.sim.checkers.models.base import Caller, Raises

ROLES = ("PUTS", "FILLS", "TAKES", "WORKS", "WAITS", "SHARES")
"""The roles on the embedded group. No scenario has unnamed queues on servers."""


class AnyObjection:
    """Equals every text but the empty one."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str) and bool(other)

    def __hash__(self) -> int:
        return 0


@dataclass
class Run:
    """A session's use of the queue. Simulated programs are never related to each other."""

    program: str
    roles: set[str] = field(default_factory=set)
    rivals_roles: set[str] = field(default_factory=set)
    is_refused: bool = False
    may_have_strays: bool = False


def owns(roles: set[str]) -> bool:
    return {"FILLS", "WORKS"} <= roles and "SHARES" not in roles


class Owners:
    """The runs that use the model `queue`."""

    def __init__(self, queue: Any) -> None:
        self._queue = queue
        self._reference = queue.reference
        self._runs: dict[int, Run] = {}
        self._has_strays = False
        self._waiting = queue.line()
        self.watched: set[int] = set()
        """The sessions whose end matters to the queue, although they may have no items."""
        self.was_taken_from = False

    def check(self, caller: Caller) -> None:
        """Refuse the call of a refused session, unless it only concerns an item that the session has."""
        run = self._runs.get(caller.session)
        if run is not None and run.is_refused and caller.operation not in {"task_done", "tasks_done", "put_back"}:
            self._saw("a refused run has called again")
            raise Raises("ambiguous_name")

    def declare(self, caller: Caller, lineage: str, flags: int, if_owned: int) -> Any:
        """Admit the caller, refuse it, or let it wait."""
        self._runs = {session: run for session, run in self._runs.items() if session in self._reference.sessions}
        has_items = bool(self._queue._occupied())
        self._has_strays = self._has_strays and has_items
        run = self._runs.get(caller.session, Run(lineage))
        rivals = {at: other for at, other in self._runs.items() if other.program != lineage and not other.is_refused}
        roles = run.roles | {role for role in ROLES if flags & getattr(wire, role)}
        was_robbed = self.was_taken_from and "TAKES" in run.rivals_roles
        if was_robbed and "TAKES" in roles - run.roles and "WAITS" not in roles:
            roles.add("SHARES")

        owners = [session for session, rival in rivals.items() if owns(rival.roles)]
        if owners and "PUTS" not in roles and if_owned != wire.REFUSE:
            if if_owned == wire.REPORT:
                return AnyObjection()
            self._watch(owners[0])
            self._saw("a get has waited for the owner")
            return self._queue.park(caller, self._waiting, data=(lineage, flags, if_owned))
        has_foreign_items = self._has_strays or (has_items and "PUTS" in run.rivals_roles)
        if owners:
            self._refuse(caller.session, run, "the queue has an owner")
        if owns(roles) and (rivals or was_robbed or has_foreign_items):
            self._refuse(caller.session, run, "it has met another run")
        if run.may_have_strays and "PUTS" in roles and "SHARES" not in roles:
            self._refuse(caller.session, run, "it may have had a refused run's items")

        self._runs[caller.session] = run
        run.roles = roles
        for rival in rivals.values():
            rival.rivals_roles |= roles
            run.rivals_roles |= rival.roles
        return ""

    def _refuse(self, session: int, run: Run, why: str) -> None:
        self._saw(f"refused, since {why}")
        self._runs.pop(session, None)
        self._runs[session] = run
        run.is_refused = True
        self._watch(session)
        if "FILLS" in run.roles:
            self._has_strays = bool(self._queue._occupied())
            for other in self._runs.values():
                other.may_have_strays = other.may_have_strays or "TAKES" in other.roles
        for line in self._queue.lines:
            for waiting in [waiting for waiting in line if waiting.caller.session == session]:
                self._saw("a refusal has ended a wait")
                waiting.leave()
                self._queue._turn_away(waiting, "ambiguous_name")
        if owns(run.roles):
            self._wake()
        raise Raises("ambiguous_name")

    def _watch(self, session: int) -> None:
        self.watched.add(session)
        self._reference.has(session, self._queue)

    def ended(self, session: int) -> None:
        """Forget the session, and let the waiting gets try again."""
        self.watched.discard(session)
        self._runs.pop(session, None)
        self._wake()

    def _wake(self) -> None:
        waiting = [*self._waiting]
        for one in waiting:
            one.leave()
        self._queue.replay(waiting)

    def _saw(self, what: str) -> None:
        self._reference.seen.append(f"owners: {what}")
