# SPDX-License-Identifier: Apache-2.0
"""Base of the sequential object models, written from the standard library's documentation plus lease semantics.

The models know nothing of `replicas.objects`. A call returns, raises `Raises`, or waits in a queue. The reference
replies to or refuses each call that leaves a queue. Fences are not predicted: a grant promises one, and the
reference accepts whatever the group gave if it is greater than all earlier ones.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.reference import Reference


class Raises(Exception):
    """The call raises the error of this code."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Waits:
    """What a call that waits returns."""


WAITS = Waits()


class Caller(NamedTuple):
    """One call's name, and what it called."""

    session: int
    call_slot: int
    number: int
    operation: str


@dataclass(eq=False, slots=True)
class Waiting:
    """A call that waits."""

    caller: Caller
    owner: Model
    line: list[Waiting] | None
    thread: int = 0
    data: Any = None
    ballot_in_force: tuple[int, ...] = ()
    """Who led when it began to wait."""

    def leave(self) -> None:
        """Out of its line."""
        assert self.line is not None
        self.line.remove(self)
        self.line = None


class Model:
    """One object."""

    kind: ClassVar[str]
    reads: ClassVar[tuple[str, ...]] = ()
    """Operations that change nothing, in the order of `view`."""
    read_with: ClassVar[tuple[Any, ...]] = ()
    """What they are asked with."""
    undoable: ClassVar[frozenset[str]] = frozenset()
    """Operations whose answer hands out something that can be taken back."""
    followed: ClassVar[frozenset[str]] = frozenset()
    """Operations that stand, and whose answer's arrival matters all the same."""

    has_limit: ClassVar[bool] = False

    def __init__(self, reference: Reference, key: tuple[str, str], arguments: tuple[Any, ...], lifetime: int) -> None:
        self.reference = reference
        self.key = key
        self.arguments = arguments
        self.lifetime = lifetime
        self.attached = 0
        self.given: list[int] = []
        """The limits that a semaphore or queue has had since it was made, beside its first."""
        self.gone = False
        """It was deleted, though somebody may be attached to it."""
        self.lines: list[list[Waiting]] = []
        self.made()

    def made(self) -> None:
        """Its first state."""
        raise NotImplementedError

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        """Answers, or WAITS; raises Raises."""
        if caller.operation in self.reads:
            return self.view()[self.reads.index(caller.operation)]
        method: Callable[..., Any] = getattr(self, f"do_{caller.operation}")
        return method(caller, *arguments)

    def line(self) -> list[Waiting]:
        """A new line at this object."""
        self.lines.append([])
        return self.lines[-1]

    def park(self, caller: Caller, line: list[Waiting], thread: int = 0, data: Any = None) -> Waits:
        """The call waits at the end of that line."""
        for waits in [waits for other in self.lines for waits in other if thread and waits.thread == thread]:
            again = self.reference.invented or waits.caller.session == caller.session
            assert again, f"thread {thread} waits at {self.key}, and also in its former session {waits.caller.session}"
        waiting = Waiting(caller, self, line, thread, data)
        line.append(waiting)
        self.reference.waits(waiting)
        return WAITS

    def first(self, line: list[Waiting]) -> Waiting | None:
        """The head of the line, out of it."""
        if not line:
            return None
        waiting = line.pop(0)
        waiting.line = None
        return waiting

    def told(self, waiting: Waiting, value: Any) -> None:
        """It returns `value`."""
        self.reference.settle(waiting, 0, value)

    def refused(self, waiting: Waiting, code: str) -> None:
        """It raises."""
        self.reference.settle(waiting, 1, code)

    # --- what time and death do

    def timed_out(self, waiting: Waiting) -> None:
        """Its caller waits no longer, and wants to hear how it ended."""
        waiting.leave()
        self.told(waiting, False)

    def left(self, waiting: Waiting, line: list[Waiting]) -> None:
        """Its caller is gone, and it was taken out of `line`."""

    def taken_back(self, caller: Caller, value: Any) -> None:
        """The caller has gone before it could use the answer."""

    def heard(self, caller: Caller) -> None:
        """The answer has reached the caller."""

    def ended(self, session: int) -> None:
        """That session is no more; all its waits are gone already."""

    def initial(self) -> bool:
        """As new, but for whoever waits."""
        raise NotImplementedError

    def views(self) -> list[tuple[Any, ...]]:
        """Each `view` that it had in the last entry."""
        return [self.view()]

    def view(self) -> tuple[Any, ...]:
        """What its reads answer."""
        return ()

    def shown(self, shown: Any) -> tuple[Any, ...]:
        """The same as the replicas' object has it."""
        return tuple([getattr(shown, read)(None) for read in self.reads])

    def admits(self, arguments: tuple[Any, ...]) -> bool:
        """Whether who says so means this object."""
        return arguments == self.arguments

    def admits_limit(self, arguments: tuple[Any, ...], *, at_once: bool) -> bool:
        """Whether a program may use it with another limit, which then takes effect unless `resize` has allowed it."""
        if not self.has_limit or self.reference.machine_version < 4:
            return False
        if not arguments:
            return True
        if arguments[1:] != self.arguments[1:] or (self.attached and not at_once and arguments[0] not in self.given):
            return False
        if arguments[0] not in self.given:
            self.reference.touched.add(self.key)
            self.reference.seen.append("limit taken over")
            self.taken_over(arguments[0])
            self.arguments, self.given = arguments, [arguments[0]]
            self.limit_changed(arguments[0])
        return True

    def do_resize(self, caller: Caller, limit: int) -> None:
        """For those that have a limit."""
        self.given = [*[other for other in self.given if other != limit][-15:], limit]
        self.limit_changed(limit)

    def taken_over(self, limit: int) -> None:
        """A program is about to bring its own limit."""

    def limit_changed(self, limit: int) -> None:
        """Puts that limit in force."""
        raise NotImplementedError

    def kept(self) -> bool:
        """Whether anybody waits here."""
        return any(self.lines)


class Keepable(Model):
    """A lock or semaphore. While a session keeps it, calls wait, and happen in their order when it is back."""

    waiting: list[Waiting]
    pins = 0

    @property
    def is_local(self) -> bool:
        """Its holder keeps it, and nobody else knows whether a thread is inside."""
        raise NotImplementedError

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        if self.is_local and caller.operation not in {"keep", "give_back"}:
            return self.park(caller, self.waiting, 0, arguments)
        return super().call(caller, arguments)

    def is_known_to(self, session: int) -> bool:
        """And to nobody else."""
        others = [known for id, known in self.reference.sessions.items() if id != session]
        return not self.pins and not any(self in known.handles.values() for known in others)

    def deferred(self) -> list[Waiting]:
        """All who wait, out of the line."""
        deferred = [*self.waiting]
        for waiting in deferred:
            waiting.leave()
        return deferred

    def replay(self, deferred: list[Waiting]) -> None:
        """As if they came now."""
        for waiting in deferred:
            try:
                answer = self.call(waiting.caller, waiting.data)
            except Raises as error:
                self.refused(waiting, error.code)
            else:
                if answer is not WAITS:
                    self.told(waiting, answer)

    def timed_out(self, waiting: Waiting) -> None:
        if not self.is_local:
            super().timed_out(waiting)
        elif waiting.caller.operation == "acquire":
            waiting.data = (False, *waiting.data[1:])
