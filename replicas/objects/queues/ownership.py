# SPDX-License-Identifier: Apache-2.0
"""Keeps two programs apart if one of them both fills an unnamed queue and gets from it.

A threaded script with a queue at its top expects to get the jobs that it has put. If two runs of it overlap, they share
that queue, take each other's jobs, and print wrong totals. A producer and its workers do want to share their queue, but
each of them only puts or only gets. So a program that does both *owns* the queue until it ends:

1. The puts and gets of other programs are refused. A get without a timeout waits until the owner has ended.
2. A program is refused instead of becoming the owner if it has been mixed up with another one already.
3. A refusal lasts for the rest of the session, and ends its waiting calls. Otherwise a program whose worker thread has
   died of the error would go on putting, and then wait in `join` for ever.
4. A program that may have received the items of a refused program is refused at its first put.

Each process *declares* its roles (see `kinds.queue_rules`) before it acts in them, and the rule looks only at these
declarations. So puts and gets check nothing, and the rule need not see each of them.

A *user* is a process that has declared roles. Its *lineage* is the id of its program, followed by the ids of the
programs that started it. Two users are *related* if one's program is in the other's lineage.

Invariant: on the embedded group, all users besides an owner are related to it, or have been refused.
"""

from collections.abc import Iterable
from dataclasses import astuple, dataclass
from typing import Any, Final

from dthreading.wire.kinds.queue_rules import (
    ALL_ROLES,
    CURE,
    FILLS,
    LINEAGE_CHARS_MAX,
    ON_SERVERS,
    PUTS,
    REFUSE,
    REPORT,
    SHARES,
    TAKES,
    WAIT,
    WAITS,
    WORKS,
)
from replicas.objects.base import Caller, Parked, Refused, WaitQueue
from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.putters import Putters

ALLOWED_AFTER_REFUSAL: Final = frozenset({
    "arrived", "attempt", "block_job", "end_block", "fail_block", "finish_block", "give_up", "part", "postpone_block",
    "put_back", "reject_block", "task_done", "tasks_done", "why_stopped",
})  # fmt: skip
"""The operations that a refused session may still call, since they concern the items that it has already."""

ADVISED_USERS_MAX: Final = 64
"""The most processes on servers whose roles are recorded. Each declaration is compared with all records, and thousands
of workers may share a queue there.
"""

USER_BYTES: Final = 600
"""The memory of a user's record, besides the characters of its texts."""

_AMBIGUOUS: Final = "ambiguous_name"


@dataclass(slots=True)
class User:
    """A process that has declared its roles."""

    lineage: str
    roles: int = 0
    others_roles: int = 0
    """The roles that unrelated programs have had while this process was a user."""
    may_have_foreign_items: bool = False
    """Whether the process may have received items of a program that was then refused."""
    refusal: str = ""
    """The message with which the process was refused, or ""."""

    @property
    def footprint(self) -> int:
        """The memory that is counted for this record. A character takes up to four bytes."""
        return USER_BYTES + 4 * (len(self.lineage) + len(self.refusal))

    def is_related_to(self, other: User) -> bool:
        """Whether both belong to one program, or one's program has started the other, as a reloader does."""
        own, others = self.lineage.split(" "), other.lineage.split(" ")
        return own[0] in others or others[0] in own


def _is_owner(roles: int) -> bool:
    """Returns whether a process with these roles both fills the queue and works on it, without meaning to share it."""
    return roles & (FILLS | WORKS | SHARES) == FILLS | WORKS


class Ownership:
    """The users of one unnamed queue, and the rule that admits or refuses them.

    `waiters` is the wait queue for the declarations that wait until an owner has ended.
    """

    def __init__(self, contents: QueueContents, putters: Putters, waiters: WaitQueue) -> None:
        self._contents = contents
        self._putters = putters
        self._waiters = waiters
        self._queue = contents.owner
        self._machine = contents.machine
        self._users: dict[int, User] = {}
        """The users by session. The next declaration removes the users whose sessions have ended."""
        self._has_refused_items = False
        """Whether items of a refused program may be in the queue."""

    # --- declarations

    def declare(self, call: Caller, lineage: str, roles: int, if_owned: int) -> str | Parked:
        """Adds to the caller's roles. Returns the objection if it is not raised, or "" if there is none."""
        if len(lineage) > LINEAGE_CHARS_MAX or not 0 <= roles <= ALL_ROLES or if_owned not in {REFUSE, REPORT, WAIT}:
            raise Refused("value", "that is not a valid declaration")
        self.check(call.session)
        # First forget what no longer matters: ended sessions, and refused programs' items once the queue is empty.
        for session in [session for session in self._users if not self._machine.has_session(session)]:
            self._remove(session)
        self._has_refused_items &= self._contents.occupied > 0
        user = self._users.get(call.session) or User(lineage)
        strangers = {
            session: other for session, other in self._users.items() if not (other.refusal or other.is_related_to(user))
        }
        roles |= user.roles
        is_first_get = roles & TAKES and not user.roles & TAKES
        if is_first_get and not roles & WAITS and self._has_lost_items(user):
            roles |= SHARES  # a producer takes back what its workers have left, or drops the oldest item
        # Then apply the rule. A process on servers only gets the objection as advice.
        owner = next((session for session, other in strangers.items() if _is_owner(other.roles)), 0)
        objection = self._objection(user, roles, owner, strangers)

        if objection and not roles & ON_SERVERS:
            if not owner or roles & PUTS or if_owned == REFUSE:
                raise self._refuse(call.session, user, objection)
            if if_owned == REPORT:
                return objection
            self._watch(owner)
            return call.park(self._waiters, (lineage, roles, if_owned))

        # The caller is admitted. Record its roles, also in the other users, whose later declarations depend on them.
        was_owner = _is_owner(user.roles)
        if call.session not in self._users and (not roles & ON_SERVERS or len(self._users) < ADVISED_USERS_MAX):
            self._add(call.session, user)
        user.roles = roles
        for stranger in strangers.values():
            stranger.others_roles |= roles
            user.others_roles |= stranger.roles
        if was_owner and not _is_owner(roles):
            self._admit_waiters()
        return objection

    def _has_lost_items(self, user: User) -> bool:
        """Whether another program may have taken one of the user's items."""
        return bool(user.others_roles & TAKES) and any(self._contents.latest_takers)

    def _objection(self, user: User, roles: int, owner: int, strangers: dict[int, User]) -> str:
        """Returns why the user may not have these roles, or "". `owner` is the session of an unrelated owner, or 0."""
        queue, label_of = self._queue, self._machine.label_of
        has_foreign_items = self._has_refused_items or (user.others_roles & PUTS and self._contents.occupied)
        if owner:
            reason = f"belongs to another program, {label_of(owner)}, which puts into it and gets from it"
        elif _is_owner(roles) and strangers:
            reason = f"is used by another program, {label_of(min(strangers))}, and this one both puts and gets"
        elif _is_owner(roles) and (has_foreign_items or self._has_lost_items(user)):
            reason = "was used by another program meanwhile, and this one both puts and gets"
        elif user.may_have_foreign_items and roles & PUTS and not roles & SHARES:
            reason = "may have given this program the jobs of another run"
        else:
            return ""
        return f"the unnamed {queue.kind} {queue.name!r} {reason}. {CURE}"

    def _admit_waiters(self) -> None:
        """Repeats the waiting declarations, since an owner has gone."""
        for waiter in list(self._waiters.unpark_all()):  # all leave first, since one may wait again
            waiter.run_deferred()

    # --- refusals

    def _refuse(self, session: int, user: User, objection: str) -> Refused:
        """Refuses the session for good, and ends its waiting calls. Returns the error for its declaration."""
        self._remove(session)
        user.refusal = objection
        self._add(session, user)
        self._watch(session)  # so that the queue stops checking each call once it has ended
        if user.roles & FILLS:
            self._has_refused_items = self._contents.occupied > 0
            for other in self._users.values():
                other.may_have_foreign_items |= bool(other.roles & TAKES)
        for waiters in self._queue.queues:
            for waiter in [waiter for waiter in waiters if waiter.session == session]:
                if waiters is self._putters:
                    self._putters.refuse(waiter, _AMBIGUOUS)
                else:
                    waiter.leave()
                    waiter.refuse(Refused(_AMBIGUOUS, objection))
        self._putters.admit()  # a putter with a higher `maxsize` may have stood behind those
        if _is_owner(user.roles):
            self._admit_waiters()
        return Refused(_AMBIGUOUS, objection)

    def check(self, session: int) -> None:
        """Raises Refused if the session has been refused."""
        user = self._users.get(session)
        if user is not None and user.refusal:
            raise Refused(_AMBIGUOUS, user.refusal)

    # --- the records of users

    def _add(self, session: int, user: User) -> None:
        self._users[session] = user
        self._contents.users_bytes += user.footprint
        self._queue.add_footprint(user.footprint)
        self._queue.may_defer |= bool(user.refusal)  # the queue then calls `check` before each operation

    def _remove(self, session: int) -> None:
        if (user := self._users.pop(session, None)) is not None:
            self._contents.users_bytes -= user.footprint
            self._queue.add_footprint(-user.footprint)
            if user.refusal:
                self._queue.may_defer = any(other.refusal for other in self._users.values())

    def _watch(self, session: int) -> None:
        """Makes the machine call `end_session` when that session ends."""
        if session not in self._contents.watched_sessions:
            self._contents.watched_sessions += (session,)
        self._machine.add_holder(session, self._queue)

    def end_session(self, session: int) -> None:
        """Forgets a session that is ending, and admits the programs that have waited for that."""
        self._contents.watched_sessions = tuple(other for other in self._contents.watched_sessions if other != session)
        self._remove(session)
        self._admit_waiters()

    def summary(self) -> dict[str, str]:
        """Returns the owner's label for operators, if the queue has an owner that keeps others out."""
        for session, user in self._users.items():
            is_enforced = not (user.refusal or user.roles & ON_SERVERS)
            if is_enforced and _is_owner(user.roles) and self._machine.has_session(session):
                return {"owner": self._machine.label_of(session)}
        return {}

    def dump_rows(self) -> Iterable[tuple[object, ...]]:
        """Returns a row for the queue, and one for each user. No row depends on another."""
        users = [(session, *astuple(user)) for session, user in self._users.items()]
        return [(self._has_refused_items, self._contents.watched_sessions), *users]

    def load_row(self, row: tuple[Any, ...]) -> None:
        """Loads one of `dump_rows`."""
        match row:
            case bool(has_refused_items), watched_sessions:
                self._has_refused_items, self._contents.watched_sessions = has_refused_items, watched_sessions
            case session, *fields:
                self._add(session, User(*fields))
