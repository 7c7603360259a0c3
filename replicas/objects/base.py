# SPDX-License-Identifier: Apache-2.0
"""The base class of replicated objects, and how a call from the wire is dispatched to one. Every primitive comes
through here.

A replicated object is an ordinary Python class:

    class Counter(Replicated):
        kind = "Counter"

        def __init__(self, machine: Services, *arguments: Any) -> None:
            super().__init__(machine, *arguments)
            self.count = 0
            self.waiting = WaitQueue(self)

        @operation
        def add(self, call: Caller, n: int) -> int:         # returns the answer, or raises Refused
            self.count += n
            for waiter in self.waiting.unpark_all():
                waiter.answer(self.count)                   # answers another client's parked call
            return self.count

        @operation
        def wait(self, call: Caller) -> Any:
            return call.park(self.waiting)                  # no answer yet

        def is_initial(self) -> bool: ...
        def dump(self) -> tuple[Any, ...]: ...
        def load(self, state: tuple[Any, ...]) -> None: ...

Only methods marked `@operation` can be called from the wire. Their annotations are enforced by exact type before the
method runs, so a method never meets an argument of a type that it did not ask for. A method must be deterministic: no
clock, no chance, no `hash()`, no iteration over a set. What it raises besides `Refused` is our fault, and puts the
object into quarantine.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from types import UnionType
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Final,
    NamedTuple,
    Protocol,
    TypeVar,
    get_args,
    get_type_hints,
    overload,
)

from dthreading.errors import is_code
from dthreading.wire.messages import Lifetime
from replicas.objects.usage import NOWHERE, Usage
from replicas.objects.wait_queue import Waiter, WaitQueue

if TYPE_CHECKING:
    from replicas.objects.class_catalogue import Catalogue
    from replicas.objects.machine_limits import Limits

__all__ = ["PARKED", "Blockers", "Caller", "Operation", "Refused", "Release", "Replicated", "Services", "operation"]

F = TypeVar("F", bound=Callable[..., Any])


class Refused(Exception):
    """The caller gets this as an exception: a code of `dthreading.errors`, and the details that its class keeps."""

    def __init__(self, code: str, message: str = "", *details: Any) -> None:
        assert is_code(code), code
        super().__init__(message)
        self.code = code
        self.message = message
        self.details = details

    def fresh(self) -> Refused:
        """A copy to raise, of one that is kept: an exception drags the frames of every raise along."""
        return Refused(self.code, self.message, *self.details)

    @property
    def value(self) -> tuple[str, str, tuple[Any, ...]]:
        """As a `Reply` of status ERROR carries it."""
        return (self.code, self.message, self.details)


class _Parked:
    """The type of `PARKED`."""

    def __repr__(self) -> str:
        return "PARKED"


PARKED: Final = _Parked()
"""What an operation returns whose answer comes later."""

FITTING_MAX: Final = 64
"""Of one operation, so many combinations of types are remembered to fit; those of our own clients are a handful."""


class Services(Protocol):
    """What an object may ask of the state around it. The machine is the only one that provides it."""

    limits: Limits
    classes: Catalogue
    """Those that users have written."""
    now_ms: int
    """The time that the log has told last, since 1970."""
    applied: int
    """The slot that is being applied."""
    timed: dict[int, Any]
    """By number, the objects that are to hear of each `Tick`."""

    def next_fence(self) -> int:
        """The next value of the one fence counter: greater than every fence ever taken."""

    def parked(self, waiter: Waiter) -> None:
        """The call waits from now on."""

    def answer(self, waiter: Waiter, value: Any) -> None:
        """The parked call returns `value`."""

    def refuse(self, waiter: Waiter, refusal: Refused) -> None:
        """The parked call raises `refusal`."""

    def add_holder(self, session: int, holding: Replicated) -> None:
        """`session` has something in `holding`, which is to hear of the session's end."""

    def remove_holder(self, session: int, holding: Replicated) -> None:
        """It has nothing there any more."""

    def touch(self, other: Replicated) -> None:
        """The running operation is about to change an object other than its own."""

    def touch_session(self, session: int) -> None:
        """A waiter of `session` is about to change."""

    def pin(self, other: Replicated) -> None:
        """`other` must not be dropped, as if somebody were attached to it."""

    def unpin(self, other: Replicated) -> None:
        """Takes one `pin` back."""

    def attached(self, session: int, handle: int) -> Replicated:
        """The object that `handle` means in `session`; raises Refused where it means none."""

    def numbered(self, number: int) -> Replicated | None:
        """The object of that number, wherever it may have moved, if it exists."""

    def find(self, namespace: str, name: str) -> Replicated | None:
        """The object of that name, if it exists."""

    def tell_parked(self, waiter: Waiter) -> None:
        """Its caller hears that it waits."""

    def recall(self, session: int, token: int) -> None:
        """That session hears that what it keeps is wanted back."""

    def is_alone(self, session: int, other: Replicated) -> bool:
        """Whether all attachments of `other` are that session's, and nothing has pinned it."""

    def notify_host(self, concerned: Replicated, tag: int, about: Any) -> None:
        """Something has happened that the host of a user's object is to hear of."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One name callable from the wire."""

    name: str
    function: Callable[..., Any]
    least: int
    """The fewest arguments, and `most`: those with defaults may be left out from the end."""
    most: int
    allowed: tuple[frozenset[type] | None, ...]
    """For each argument the exact types it may have; None: any plain value."""
    reads: bool
    """Changes nothing, so it may be answered without an entry in the log."""
    undoable: bool
    """Its answer hands something out that `Replicated.undo` can take back."""
    followed: bool
    """Whether its answer has reached the caller is reported by `Replicated.acknowledged`."""
    takes: bool
    """It may take more of what clients share, so it is refused to who has too much. All others always go through."""
    since: int
    """The machine version from which on it is there."""

    fitting: set[tuple[type, ...]] = field(default_factory=set, compare=False)
    """Types of arguments that were found to fit: a short-cut, and no part of any state."""

    def argument_error(self, arguments: tuple[Any, ...]) -> str | None:
        """What is wrong with these arguments, if anything."""
        types = (*map(type, arguments),)
        if types in self.fitting:
            return None
        if not self.least <= len(arguments) <= self.most:
            return f"{self.name}() takes {self.least} to {self.most} arguments, not {len(arguments)}"
        for position, (given, allowed) in enumerate(zip(types, self.allowed, strict=False), 1):
            if allowed is not None and given not in allowed:
                names = " or ".join(sorted(one.__name__ for one in allowed))
                return f"{self.name}(): argument {position} is {given.__name__}, not {names}"
        if len(self.fitting) < FITTING_MAX:
            self.fitting.add(types)
        return None


@overload
def operation(function: F) -> F: ...
@overload
def operation(
    *, reads: bool = False, undo: bool = False, follow: bool = False, takes: bool = False, since: int = 1
) -> Callable[[F], F]: ...
def operation(
    function: F | None = None,
    *,
    reads: bool = False,
    undo: bool = False,
    follow: bool = False,
    takes: bool = False,
    since: int = 1,
) -> F | Callable[[F], F]:
    """Marks a method as callable from the wire.

    Args:
        function: the method, when the decorator is used without arguments.
        reads: it changes nothing and never parks.
        undo: what it hands out can be taken back by `Replicated.undo`, and is reported by `Replicated.acknowledged`.
        follow: it stands, whoever withdraws it, and is reported all the same.
        takes: it may park, or store something; a client beyond its share is refused it (`Operation.takes`).
        since: the machine version that has brought it. Before, it is refused as replicas do that do not know it.

    """

    def mark(marked: F) -> F:
        parameters = list(inspect.signature(marked).parameters.values())[2:]  # after self and call
        hints = get_type_hints(marked)
        vars(marked)["operation"] = Operation(
            name=marked.__name__,
            function=marked,
            least=sum(parameter.default is parameter.empty for parameter in parameters),
            most=len(parameters),
            allowed=tuple(_types_of(hints[parameter.name]) for parameter in parameters),
            reads=reads,
            undoable=undo,
            followed=undo or follow,
            takes=takes,
            since=since,
        )
        return marked

    return mark if function is None else mark(function)


def _types_of(hint: Any) -> frozenset[type] | None:
    if hint is Any:
        return None
    if isinstance(hint, UnionType):
        return frozenset(get_args(hint))
    assert isinstance(hint, type), hint
    return frozenset({hint})


class Release(NamedTuple):
    """The call by which a session ends its hold with that fence."""

    session: int
    fence: int
    operation: str
    arguments: tuple[Any, ...]


class Caller:
    """One call while its operation runs. Not to be kept: what waits is the `Waiter` that `park` makes."""

    __slots__ = ("_operation", "_owner", "call_slot", "number", "session")

    def __init__(self, owner: Replicated, operation: Operation, session: int, call_slot: int, number: int) -> None:
        self._owner = owner
        self._operation = operation
        self.session = session
        self.call_slot = call_slot
        self.number = number

    def park(self, queue: WaitQueue, payload: Any = None, thread: int = 0) -> _Parked:
        """Let the caller wait at the end of `queue`; the operation returns what this returns."""
        waiter = Waiter(self._owner, self._operation, self.session, self.call_slot, self.number, thread, payload)
        queue.park(waiter)
        self._owner.machine.parked(waiter)
        return PARKED


class Blockers(NamedTuple):
    """Whom a waiter waits for: what deadlocks are found by. Nobody, where anybody may let it go on."""

    threads: tuple[tuple[int, int], ...] = ()
    """(session, thread) of each that has to go on first: it holds the object, or stands ahead in its line."""
    takers: Mapping[int, int] | None = None
    """Instead of those: by session, how many it has taken. Which of its threads have them only its client knows."""
    one_will_do: bool = False
    """Whether it is enough that one of the takers goes on."""


class Replicated:
    """An object of the replicated state. See the module's docstring for how to write one."""

    kind: ClassVar[str]
    """What `Attach.kind` calls it."""
    parameters: ClassVar[tuple[type, ...]] = ()
    parameters_text: ClassVar[str] = "no arguments"
    """The exact types of `Attach.arguments`, and how an error describes them."""
    since: ClassVar[int] = 0
    """The machine version that has brought this kind, if it was not always there."""
    excludes: ClassVar[bool] = False
    """Whether its holders keep others out, and hear that they are lost when their sessions end."""
    operations: ClassVar[dict[str, Operation]] = {}
    stored: Mapping[int, int] = {}
    """The bytes that it has added to `usage`, by the session that has put them."""
    tells_parked = True
    """Whether a call that parks here is known to have to wait."""
    kept = 0
    """The token under which its holder keeps it. Only he knows its state then, so each call goes to `defer`."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        members = inspect.getmembers(cls, inspect.isfunction)
        cls.operations = {name: member.operation for name, member in members if hasattr(member, "operation")}

    def __init__(self, machine: Services, *arguments: Any) -> None:
        if tuple(map(type, arguments)) != self.parameters:
            raise Refused("type", f"{self.kind}() takes {self.parameters_text}")
        self.machine = machine
        self.arguments = arguments
        """As the first Attach named them; another Attach must name the same."""
        self.queues: tuple[WaitQueue, ...] = ()
        # The rest belongs to the machine; objects leave it alone.
        self.number = 0
        """Unique in the history of this state, and the object's name in snapshots."""
        self.namespace = ""
        self.name = ""
        self.lifetime = int(Lifetime.NAMED)
        self.usage: Usage = NOWHERE
        """Of its namespace: who parks at it, and what it stores, counts there."""
        self.attached = 0
        """Attachments and pins. While there are any the object is kept."""
        self.fault: Refused | None = None
        """Why every call is refused: the object broke (quarantine), or it is gone."""

    # --- what a class must say

    def is_initial(self) -> bool:
        """Whether it is as it was made, so that dropping it would change nothing. (Waiters are looked for apart.)"""
        raise NotImplementedError

    def dump(self) -> tuple[Any, ...]:
        """All of its state but its arguments, its queues and its rows, as plain values."""
        raise NotImplementedError

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`, on a new object."""
        raise NotImplementedError

    # --- what a class may say

    def admit(self, arguments: tuple[Any, ...]) -> bool:
        """Whether an Attach with these arguments means this object. Raises Refused where its client may not use it."""
        return arguments == self.arguments

    def named(self) -> None:
        """It was just made, and has its name and namespace by now. Raises Refused where it cannot be had."""

    def dropped(self) -> None:
        """It is no more."""

    def restored(self) -> None:
        """All of it, and all else that a snapshot holds, is there."""

    def title(self, waiter: Waiter) -> str:
        """What one of its callers waits in, for people."""
        return f"{self.kind}.{waiter.operation.name}"

    def dump_rows(self) -> Iterable[Any]:
        """What there may be a million of, each a plain value that is never changed in place. Read after the object has
        gone on, so it must be a copy.
        """
        return ()

    def load_row(self, row: Any) -> None:
        """One of `dump_rows`, in order."""
        raise NotImplementedError

    def foresee(self, session: int, operation: str, arguments: tuple[Any, ...]) -> tuple[Any] | None:  # noqa: ARG002
        """(the answer,) to a call that a leader may answer before it is chosen: one that would succeed now, and whose
        loss with its session is as if its process had died just before it. Changes no state.
        """
        return None

    def would_park(self, session: int, arguments: tuple[Any, ...]) -> bool:  # noqa: ARG002 - for those that know
        """Whether an `acquire` would only join the line, also behind a release that was foreseen. A leader is in no
        hurry with that one. Changes no state.
        """
        return False

    def defer(self, call: Caller, operation: Operation, arguments: tuple[Any, ...]) -> Any:
        """In the place of that operation, while it is `kept`."""
        raise NotImplementedError

    def withdrawn(self, waiter: Waiter) -> None:
        """The caller's time is up and it waits for the verdict: answer it, now or later."""
        waiter.leave()
        waiter.answer(False)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        """The caller has gone (its thread, or its session) and was taken out of `queue`. It is not to be answered.
        (None: it was on its way from one queue to another when the other one's object broke.)
        """

    def undo(self, operation: str, session: int, call_slot: int, answer: Any) -> None:
        """The caller has gone before it could use the `answer` of an operation marked `undo`: take it back."""

    def acknowledged(self, session: int, call_slot: int) -> None:
        """The answer of an operation marked `undo` or `follow` has reached its caller, whose own it is from here on."""

    def session_ended(self, session: int) -> None:
        """A session with a stake here has ended. None of its calls waits anywhere any more."""

    def reacquired(self, waiter: Waiter, fence: int) -> None:
        """A lock in whose line a waiter of this object stood is the waiter's now."""
        raise NotImplementedError

    def holders(self) -> Iterable[int]:
        """The sessions with a stake here, each once, in a fixed order."""
        return ()

    def shown_holders(self) -> Iterable[dict[str, Any]]:
        """Each holder as a person who asks should see it: its "session", and the "fence" of a hold that has one."""
        return ({"session": session} for session in self.holders())

    def releases(self, fence: int) -> list[Release]:  # noqa: ARG002 - of a lock
        """What its holders would say to end the holds that an operator has seen, when `summary` had that "fence"."""
        return []

    def blockers(self, waiter: Waiter) -> Blockers:  # noqa: ARG002 - for those that know
        """Of a waiter in one of its queues. Asked by no call, and changes nothing."""
        return Blockers()

    def summary(self) -> dict[str, Any]:
        """What a person who asks should see, besides holders and waiters. Plain values."""
        return {}

    # --- for the machine

    def all_waiters(self) -> Iterator[Waiter]:
        """Everybody who stands in one of its queues."""
        for queue in self.queues:
            yield from queue
