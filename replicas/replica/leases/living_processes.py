# SPDX-License-Identifier: Apache-2.0
"""What the embedded group does instead of ending the session of a silent process that is known to be alive.

Such a process is stopped, or in a long C call. It keeps all that it has received, and those who wait for that are told.
What it has not received is taken back, and its client asks again when it runs. `wire/session_marks.py` says how the
leader tells the two apart.

The result of a class's method cannot be taken back. So a session ends after all if such a result, like a leadership,
is unreceived and is all that the session has. The class's `@left` method then passes it on.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from dthreading._system.advice import command_line
from dthreading.wire.kinds.elections import LEADING_SUFFIX
from dthreading.wire.messages import Status
from dthreading.wire.session_marks import GRANT, GUARDED, HAS_ENTRIES, ONLY_WAITS, Marks
from replicas.machine.sessions import CallRecord, Session
from replicas.machine.take_backs import is_grant
from replicas.objects.base import Replicated, Waiter
from replicas.objects.kinds.barrier import Barrier
from replicas.objects.kinds.condition import Condition
from replicas.objects.kinds.containers.turns import ContainerTurns
from replicas.objects.kinds.keepable import Keepable
from replicas.objects.kinds.queues.queue import Queue
from replicas.objects.kinds.user_object import UserObject

__all__ = ["LivingProcesses", "MarksOf", "no_marks"]

MarksOf = Callable[[Session], Marks | None]
"""Reads a session's marks. Returns None unless its process is known to be alive, and writes them."""

RECHECK_MS: Final = 200
"""How often a silent session is checked again, for new grants and new waiters."""

CHECKED_PER_MS: Final = 20
"""A session with many holds and calls is checked less often, so that the checks take a few percent of the time."""


def no_marks(_: object) -> None:
    """The `MarksOf` of a server, which sees no client's process."""


class LivingProcesses:
    """The silent sessions that one leader keeps."""

    def __init__(self, marks_of: MarksOf) -> None:
        self.marks_of = marks_of
        self.notices: list[tuple[int, str]] = []
        """The warnings to send, each with its session. The replica empties the list."""
        self._told: dict[int, set[tuple[int, int]]] = {}
        """By silent session, the sessions that were told that they wait for it, each with the object's number."""

    def forget(self, session: int) -> None:
        """The session was heard from, or has ended."""
        self._told.pop(session, None)

    @staticmethod
    def recheck_ms(session: Session) -> int:
        """When to check a silent session again."""
        return RECHECK_MS + (len(session.holdings) + len(session.call_slots)) // CHECKED_PER_MS

    @staticmethod
    def unreceived_calls(session: Session, marks: Marks) -> tuple[tuple[int, int], ...]:
        """The call slot and number of each call to take back."""
        records = session.call_slots.items()
        return tuple(
            (index, each.number) for index, each in records if _may_block(each, marks.kind_of(index, each.number))
        )

    @staticmethod
    def unused_locks(session: Session, marks: Marks) -> tuple[int, ...]:
        """The tokens of the kept locks that no thread is inside."""
        return tuple(each.kept for each in _intact_holdings(session) if each.kept and marks.is_outside(each.kept))

    @staticmethod
    def delays_in_vain(session: Session) -> bool:
        """Whether calls wait for the session although their outcome does not depend on it."""
        return any(
            (isinstance(each, ContainerTurns) and each.rewriter == session.id)
            or (isinstance(each, Keepable) and each.has_deferred_attempts())
            for each in _intact_holdings(session)
        )

    @staticmethod
    def has_only_unreceived_results(session: Session, marks: Marks) -> bool:
        """Whether the session has to end, since a class keeps something for it that it has not received."""
        holdings = session.holdings.values()
        if not holdings or marks.flags[HAS_ENTRIES] or not all(isinstance(each, UserObject) for each in holdings):
            return False
        kinds = {
            marks.kind_of(index, record.number)
            for index, record in session.call_slots.items()
            if record.reply is not None and record.reply.status == Status.OK and record.reply.value is not False
        }
        return GUARDED in kinds or (ONLY_WAITS in kinds and any(map(session.holds, holdings)))

    def tell_waiters(self, session: Session) -> None:
        """Tells each session that waits for a silent one, once for each object."""
        told = self._told.setdefault(session.id, set())
        for holding in _intact_holdings(session):
            for waiter in _held_up(holding, session):
                if (waiter.session, holding.number) not in told:
                    told.add((waiter.session, holding.number))
                    self.notices.append((waiter.session, _notice(holding, session)))


def _may_block(record: CallRecord, kind: int) -> bool:
    """Whether a call with that kind of mark has obtained something that others need, or waits for it."""
    waiter = record.waiter
    if waiter is None:
        return kind == GRANT and is_grant(record)
    if isinstance(waiter.owner, Condition) and waiter.queue is waiter.owner.waiting:
        return False  # it would miss its notification
    return kind in {GRANT, ONLY_WAITS}


def _intact_holdings(session: Session) -> Iterator[Replicated]:
    return (holding for holding in session.holdings.values() if holding.fault is None)


def _held_up(holding: Replicated, session: Session) -> Iterator[Waiter]:
    """The calls of other sessions that wait for what the session has of this object."""
    waiters: Iterable[Waiter] = ()
    if isinstance(holding, Queue):
        waiters = holding.joiners
    elif isinstance(holding, UserObject):
        waiters = holding.waiting if session.holds(holding) else ()
    elif holding.excludes or isinstance(holding, Barrier):
        waiters = holding.all_waiters()
    return (waiter for waiter in waiters if waiter.session != session.id)


def _notice(holding: Replicated, session: Session) -> str:
    what = f"{holding.kind} {holding.name!r}"
    if isinstance(holding, UserObject) or holding.name.endswith(LEADING_SUFFIX):
        what = f"the leadership of {holding.name.removesuffix(LEADING_SUFFIX)!r}"
    elif isinstance(holding, Queue):
        what = f"a task of {what}"
    command = command_line("release --force", options=[("--session", str(session.id))])
    return (
        f"{what} is held by {session.label}, which is stopped or in a long C call. Continue or kill that process, or"
        f" run `{command}`"
    )
