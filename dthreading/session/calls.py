# SPDX-License-Identifier: Apache-2.0
"""What a call is: how it behaves when nothing goes as planned, what it is made to, and what is known of one on its way.

The table of policies says for each operation how it behaves, and in which row of `endings` it stands.
"""

from itertools import count
from typing import Any, Final, NamedTuple, Protocol

from dthreading.session.endings import ACTS, CHANGES, GATHERS, TAKES, USES, Ending
from dthreading.wire.messages import WITHDRAWN, Lifetime, Reply, Status

__all__ = ["Answer", "CallPolicy", "CallSlot", "Carrier", "PendingCall", "Question", "Target", "turns"]

_NONE: Final = -1
_ERROR: Final = int(Status.ERROR)
_PARKED: Final = int(Status.PARKED)

turns: Final = count(1)
"""For `PendingCall.turn`."""


class CallPolicy(NamedTuple):
    """How a call behaves when nothing goes as planned; one constant below for each row of the table."""

    parks: bool
    """It may wait in the replicated state. If not: GroupUnreachable after one lease without an answer."""
    on_lost: Ending
    """What becomes of it when its session ends."""
    patience: bool = False
    """Answers False when nobody said anything for timeout + patience, and leaves an undo behind."""
    interrupt_keeps: bool = False
    """Ctrl-C withdraws it, and is raised only when its verdict is there (the lock is held again)."""
    hands_out: bool = False
    """What it answers is taken back by an undo, which is answered by an error then; all else has nothing to undo."""
    carries_item: bool = False
    """Its answer hands something over, which goes back to where it was unless it is acknowledged."""
    uses_up: bool = False
    """What it carries is the caller's to use up, so the group hears at once that it has arrived: nobody else is to be
    given it if this process ends before its next call."""
    silent: bool = False
    """It has nothing to answer, so a finalizer that the collector runs in our own thread does not wait for it."""
    early: bool = False
    """The leader may answer it before it is chosen. Its caller goes on, and the session keeps it until then."""
    expired: str = ""
    """The error of a timed call that was never sent, or is not asked again as its time is up; "" answers False."""


ACQUIRE: Final = CallPolicy(parks=True, hands_out=True, patience=True, on_lost=TAKES)
TRY_ACQUIRE: Final = CallPolicy(parks=False, hands_out=True, on_lost=TAKES)
REENTER: Final = CallPolicy(parks=True, hands_out=True, patience=True, on_lost=USES)
"""acquire of an RLock by the thread that holds it."""
TRY_REENTER: Final = CallPolicy(parks=False, hands_out=True, on_lost=USES)
RELEASE: Final = CallPolicy(parks=False, on_lost=USES, early=True)
"""release, release_save, notify."""
RESTORE: Final = CallPolicy(parks=True, hands_out=True, on_lost=USES)
"""acquire_restore."""
WAIT_CONDITION: Final = CallPolicy(parks=True, on_lost=USES, interrupt_keeps=True, carries_item=True)
"""What it carries is the notification: unless it arrived, somebody else gets it."""
PUT: Final = CallPolicy(parks=True, on_lost=CHANGES, expired="full")
OFFER: Final = CallPolicy(parks=True, hands_out=True, on_lost=CHANGES)
"""A coroutine's put, which an undo takes back."""
PUT_NOWAIT: Final = CallPolicy(parks=False, on_lost=CHANGES)
PUT_SIMPLE: Final = CallPolicy(parks=False, on_lost=CHANGES, silent=True)
"""Into a queue that is never full."""
CHANGE: Final = CallPolicy(parks=False, on_lost=CHANGES, silent=True)
"""Event.set and clear, task_done, shutdown, set_maxsize."""
RELEASE_PERMITS: Final = CHANGE._replace(early=True)
END_ACTION: Final = CallPolicy(parks=False, on_lost=ACTS, silent=True)
GET: Final = CallPolicy(parks=True, hands_out=True, on_lost=TAKES, carries_item=True, uses_up=True, expired="empty")
GET_NOWAIT: Final = CallPolicy(parks=False, hands_out=True, on_lost=TAKES, carries_item=True, uses_up=True)
WAIT_BARRIER: Final = CallPolicy(parks=True, hands_out=True, on_lost=GATHERS, expired="broken")
WAIT_EVENT: Final = CallPolicy(parks=True, patience=True, on_lost=TAKES)
JOIN: Final = CallPolicy(parks=True, on_lost=TAKES)
READ: Final = CallPolicy(parks=False, on_lost=TAKES)
CALL: Final = CallPolicy(parks=False, on_lost=CHANGES)
"""A method of a user's own class, which does not wait."""
CALL_GUARDED: Final = CallPolicy(parks=True, on_lost=CHANGES)
"""One that may. In vain, it answers False."""


class Target:
    """The replicated object that a proxy stands for. Two targets are two attachments, also when all fields are equal.

    `known` is set once a call on it was answered: a private object is never made anew after that.
    """

    __slots__ = ("__weakref__", "arguments", "create", "kind", "known", "lifetime", "name", "namespace")

    def __init__(
        self, namespace: str, name: str, kind: str, arguments: tuple[Any, ...], lifetime: int, *, create: bool = True
    ) -> None:
        self.namespace = namespace
        self.name = name
        self.kind = kind
        self.arguments = arguments
        self.lifetime = lifetime
        self.create = create
        self.known = False

    def described(self) -> tuple[Any, ...]:
        """As an attachment names it."""
        create = self.create and not (self.known and self.lifetime == Lifetime.PRIVATE)
        return self.namespace, self.name, self.kind, self.arguments, int(self.lifetime), create

    def __repr__(self) -> str:
        return f"{self.kind} {self.name!r}"


class Answer(NamedTuple):
    """What a call gave, and the session it was given to: a hold is valid for that session alone (0: no session)."""

    value: Any
    session: int


class Question(NamedTuple):
    """What is to be asked, in as many sessions as that takes. The fields are the arguments of `Client.call`."""

    target: Target
    operation: str
    arguments: tuple[Any, ...]
    policy: CallPolicy
    others: tuple[Target, ...] = ()
    within: int = 0


class Carrier(Protocol):
    """The session that carries a call, as whoever has the call in his hands may use it."""

    id: int
    why_over: str

    def answered(self, call: "PendingCall", reply: Reply, now: float) -> bool: ...
    def finish(self, call: "PendingCall") -> None: ...
    def received(self, call: "PendingCall") -> bool: ...
    def reclaim(self, call: "PendingCall") -> None: ...
    def withdraw(self, call: "PendingCall", code: str = "") -> None: ...
    def abandon(self, call: "PendingCall") -> None: ...
    def holds(self, now: float) -> bool: ...
    def runs(self, now: float) -> bool: ...
    def in_doubt(self, now: float) -> bool: ...
    def in_flight(self) -> int: ...
    def lent(self) -> int: ...


class PendingCall:
    """One attempt at one call, from its start to its answer. `wake`, `reading`, `taking` and `read_until` are the
    runtime's, and so are `is_long` and `is_deadlocked`; nothing here looks at them.
    """

    __slots__ = (
        "abandoned", "arguments", "call_slot", "due", "error", "finished", "frame", "is_copy", "is_deadlocked",
        "is_long", "lost", "noted", "number", "operation", "others", "parked_at", "policy", "read_until", "reading",
        "sent", "session", "settled", "status", "taking", "target", "tell", "turn", "unconfirmed", "unwaited", "value",
        "wake", "withdrawn", "within",
    )  # fmt: skip

    def __init__(
        self,
        target: Target,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        others: tuple[Target, ...] = (),
        tell: bool = False,
        wake: Any = None,
        within: int = 0,
    ) -> None:
        self.target = target
        self.operation = operation
        self.arguments = arguments
        self.policy = policy
        self.others = others
        self.tell = tell
        self.wake = wake
        self.reading: Any = None
        self.taking = False
        self.read_until = 0.0
        self.is_long = self.is_deadlocked = False
        self.session: Carrier | None = None
        self.call_slot: CallSlot | None = None
        self.number = 0
        self.frame = b""
        self.sent = False
        """It may have left this process. Never False again."""
        self.noted = False
        """There was no connection when it began, and its caller does not wait for an answer."""
        self.abandoned = False
        """Its caller has gone."""
        self.unwaited = False
        """Nobody waits for its end: whoever settles it gives its call slot back."""
        self.turn = 0
        """Its caller may go on to others before it is chosen: they come in the order of these numbers."""
        self.unconfirmed: PendingCall | None = None
        """It was answered early. This copy of it has its call slot until the log has answered, too."""
        self.is_copy = False
        self.due = 0.0
        """Its caller watches no clock: it is withdrawn if it has not been sent by then. 0: never."""
        self.withdrawn = False
        """Its caller waits for the verdict only."""
        self.finished = False
        """Its caller has the answer, and the call slot is free."""
        self.parked_at: float | None = None
        self.settled = False
        """Set last: one of the four below says how."""
        self.status = _NONE
        self.value: Any = None
        self.lost = False
        self.within = within
        """The session that gave what it builds on: it is asked in no other."""
        self.error: Exception | None = None
        """It could not be sent at all."""

    def heard(self, status: int, value: Any, now: float) -> None:
        """A replica's word about it."""
        if status != _ERROR:
            self.target.known = True
        elif self.withdrawn and self.policy is CALL_GUARDED and value == WITHDRAWN:  # while a host had it
            self.status, self.value, self.settled = Status.OK, False, True
            return
        if status != _PARKED:
            self.status = status
            self.value = value
            self.settled = True
        elif self.parked_at is None:
            self.parked_at = now

    def copy(self) -> "PendingCall":
        """The same call on the same call slot, for which nobody waits."""
        copy = PendingCall(self.target, self.operation, self.arguments, self.policy, self.others)
        copy.session, copy.call_slot, copy.number = self.session, self.call_slot, self.number
        copy.frame, copy.turn = self.frame, self.turn
        copy.sent = copy.unwaited = copy.is_copy = True
        return copy

    def undone_by(self, reply: Reply) -> bool:
        """Whether `reply` says that the undo of this call is done, and is not the grant, which was on its way."""
        if reply.number != self.number or reply.status == Status.PARKED:
            return False
        return not (self.policy.hands_out and reply.status == Status.OK and reply.value is not False)


class CallSlot:
    """One call slot."""

    __slots__ = ("acknowledging", "call", "index", "number", "unacknowledged", "undo")

    def __init__(self, index: int) -> None:
        self.index = index
        self.number = 0
        self.call: PendingCall | None = None
        """The last call here; in a free call slot it is finished, or None."""
        self.undo: PendingCall | None = None
        """A call whose undo may not have been applied yet. Until then the call slot is not lent out."""
        self.unacknowledged = 0
        """The number of the last answer, if it carried an item; 0: none."""
        self.acknowledging = False
        """It stands in the list of call slots to look at with the next keepalive."""

    @property
    def pending(self) -> PendingCall | None:
        """The call that waits for an answer here."""
        call = self.call
        if call is not None and call.unconfirmed is not None:
            call = call.unconfirmed
        return None if call is None or call.settled else call
