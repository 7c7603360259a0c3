# SPDX-License-Identifier: Apache-2.0
"""Base of the sequential object models, written from the standard library's documentation plus lease semantics.

The models know nothing of `replicas.objects`. A call returns, raises `Raises`, or waits in a queue. The reference
replies to or refuses each call that leaves a queue. Fences are not predicted: a grant promises one, and the
reference accepts whatever the group gave if it is greater than all earlier ones.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from dthreading.wire import identifiers
from dthreading.wire.messages import Attach, Lifetime

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.reference import Reference

RETRY_OPTIONS = (2, 3, 4)
"""The positions of `max_deliveries`, `retry_delay` and `retry_delay_max`, which are a queue's last arguments."""


def all_arguments(arguments: tuple[Any, ...]) -> list[Any]:
    """Return as many arguments as a queue may have, with None for the missing ones."""
    return [*arguments, *[None] * (RETRY_OPTIONS[-1] + 1 - len(arguments))]


class Raises(Exception):
    """The call raises the error with this code."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Waits:
    """The type of the result of a call that has to wait."""


WAITS = Waits()


class Caller(NamedTuple):
    """A call's identity and its operation."""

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
    """The ballot in force when it began to wait."""
    further_lines: tuple[list[Waiting], ...] = ()
    """The wait queues of other objects in which it also stands."""

    def leave(self) -> None:
        """Remove it from its wait queues."""
        assert self.line is not None
        for line in (self.line, *self.further_lines):
            line.remove(self)
        self.line = None


class Model:
    """The model of one object."""

    kind: ClassVar[str]
    reads: ClassVar[tuple[str, ...]] = ()
    """The read-only operations, in the order of `view`."""
    read_with: ClassVar[tuple[Any, ...]] = ()
    """The arguments of the read-only operations."""
    undoable: ClassVar[frozenset[str]] = frozenset()
    """The operations that grant something that can be undone."""
    followed: ClassVar[frozenset[str]] = frozenset()
    """The operations that cannot be undone, but for which the delivery of the answer still matters."""

    has_limit: ClassVar[bool] = False

    def __init__(self, reference: Reference, key: tuple[str, str], arguments: tuple[Any, ...], lifetime: int) -> None:
        self.reference = reference
        self.key = key
        self.arguments = arguments
        self.lifetime = lifetime
        self.is_temporary = False
        self.attached = 0
        self.given: list[int] = []
        """The limits that a semaphore or queue has had, besides its first."""
        self.programs: dict[tuple[int, int], dict[int, Any]] = {}
        """By session and handle, the arguments that each attachment gives, by their position."""
        self.goes_by_programs = False
        """Whether each call has the limit of its own program, because these have differed since the last `resize`."""
        self.known_limits: set[int] = set()
        """The limits that it had or was given while programs differed."""
        self.gone = False
        """Whether it was deleted. Sessions may still be attached to it."""
        self.lines: list[list[Waiting]] = []
        self.made()

    def made(self) -> None:
        """Set up the initial state."""
        raise NotImplementedError

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        """Run a call, and return its answer or WAITS, or raise `Raises`."""
        if caller.operation in self.reads:
            return self.view_of(caller.session)[self.reads.index(caller.operation)]
        method: Callable[..., Any] = getattr(self, f"do_{caller.operation}")
        return method(caller, *arguments)

    def line(self) -> list[Waiting]:
        """Create a wait queue for this object."""
        self.lines.append([])
        return self.lines[-1]

    def park(self, caller: Caller, line: list[Waiting], thread: int = 0, data: Any = None) -> Waits:
        """Append a call to a wait queue."""
        for waits in [waits for other in self.lines for waits in other if thread and waits.thread == thread]:
            again = self.reference.invented or waits.caller.session == caller.session
            assert again, f"thread {thread} waits at {self.key}, and also in its former session {waits.caller.session}"
        waiting = Waiting(caller, self, line, thread, data)
        line.append(waiting)
        self.reference.waits(waiting)
        return WAITS

    def first(self, line: list[Waiting]) -> Waiting | None:
        """Remove and return the first waiter, if there is one."""
        if not line:
            return None
        waiting = line.pop(0)
        waiting.line = None
        return waiting

    def told(self, waiting: Waiting, value: Any) -> None:
        """Complete a waiting call with `value`."""
        self.reference.settle(waiting, 0, value)

    def refused(self, waiting: Waiting, code: str) -> None:
        """Complete a waiting call with an error."""
        self.reference.settle(waiting, 1, code)

    def replay(self, deferred: list[Waiting]) -> None:
        """Run deferred calls as if they had just arrived."""
        for waiting in deferred:
            try:
                answer = self.call(waiting.caller, waiting.data)
            except Raises as error:
                self.refused(waiting, error.code)
            else:
                if answer is not WAITS:
                    self.told(waiting, answer)

    # --- timeouts and ended sessions

    def starts_timeout(self, waiting: Waiting) -> bool:
        """Return whether the call may be reported as parked, which starts its caller's timeout."""
        return True

    def timed_out(self, waiting: Waiting) -> None:
        """Handle the timeout of a waiting call, whose caller expects the outcome."""
        waiting.leave()
        self.told(waiting, False)

    def left(self, waiting: Waiting, line: list[Waiting]) -> None:
        """Handle a waiter that was removed from `line` because its caller has gone."""

    def taken_back(self, caller: Caller, value: Any) -> None:
        """Undo a grant whose caller has gone before using it."""

    def heard(self, caller: Caller) -> None:
        """Handle the confirmation that an answer has reached its caller."""

    def never_heard(self, caller: Caller, value: Any) -> None:
        """Handle an answer whose session ends without that confirmation."""

    def ended(self, session: int) -> None:
        """Handle the end of a session, whose waiters have already been removed."""

    def before_time(self) -> None:
        """Prepare for `time_passed`, before any object has handled the new time."""

    def time_passed(self) -> None:
        """Handle a new value of the reference's `now_us`."""

    def initial(self) -> bool:
        """Return whether the object is in its initial state, ignoring waiters."""
        raise NotImplementedError

    def views(self) -> list[tuple[Any, ...]]:
        """Return each `view` that the object had during the last entry."""
        return [self.view()]

    def view(self) -> tuple[Any, ...]:
        """Return the results of the read-only operations."""
        return ()

    def view_of(self, session: int) -> tuple[Any, ...]:
        """Return the `view` that this session has, which depends on its limit."""
        return self.view()

    @staticmethod
    def canonical(answer: Any) -> Any:
        """Return the answer to a read as `view` has it, if the same result has several encodings."""
        return answer

    def shown(self, shown: Any) -> tuple[Any, ...]:
        """Return the `view` of the replicas' object."""
        return self.shown_to(shown, session=0)

    def shown_to(self, shown: Any, session: int) -> tuple[Any, ...]:
        """Return the `view_of` that session of the replicas' object."""
        return tuple([getattr(shown, read)(Caller(session, 0, 0, read)) for read in self.reads])

    def admits(self, arguments: tuple[Any, ...]) -> bool:
        """Return whether an attachment with these arguments matches this object."""
        return arguments == self.arguments

    def admits_edit(self, attach: Attach) -> bool:
        """Return whether a program may attach with other arguments. Those that it gives take effect, except a limit
        that `resize` has set before.
        """
        if not self.has_limit or self.reference.machine_version < 4:
            return False
        if not attach.arguments:
            return True
        flags = self._flags(attach.handle)
        own, others = all_arguments(self.arguments), all_arguments(attach.arguments)
        edited = [own[at] if flags & identifiers.left_out(at) else other for at, other in enumerate(others)]
        is_deployed = self.reference.machine_version >= 12
        if (is_deployed and self.fits_with(edited[0])) or self._is_overridden(edited[0]):
            edited[0] = own[0]
        if is_deployed and flags & identifiers.EDITS:
            edited[RETRY_OPTIONS[0] :] = own[RETRY_OPTIONS[0] :]  # only takes and puts change them
        at_once = attach.lifetime == Lifetime.AUTOMATIC and not flags & identifiers.TEMPORARY
        for at in RETRY_OPTIONS:
            if edited[at] != own[at] and self.is_outdated(at, edited[at], attach.session):
                self.reference.seen.append("retry option: an old process was ignored")
                edited[at] = own[at]
        if edited[1:] != own[1:] and not flags & identifiers.EDITS:
            return False
        is_rolling = self.reference.machine_version >= 6
        must_agree = (0, 1) if is_rolling else (0, 1, *RETRY_OPTIONS)
        if not at_once and any(edited[at] != own[at] and self.is_relied_on(at) for at in must_agree):
            return False
        for at in RETRY_OPTIONS:
            if is_rolling and edited[at] != own[at]:
                self.replaced(at, own[at], attach.session)
        if edited != own:
            self.reference.touched.add(self.key)
            if edited[0] != own[0]:
                self.reference.seen.append("limit taken over")
                self.taken_over(edited[0])
                self._forget_resizes(edited[0])
            self.set_arguments(edited)
            if edited[0] != own[0]:
                self.limit_changed(edited[0])
        return True

    # --- the limits and options of each program, from machine version 12 on

    def _is_overridden(self, limit: int) -> bool:
        return not self.goes_by_programs and limit in {self.arguments[0], *self.given, *self.known_limits}

    def _forget_resizes(self, limit: int) -> None:
        if self.reference.machine_version >= 12:
            self.goes_by_programs = True
            self.known_limits |= {self.arguments[0], *self.given}
        self.given = [limit]

    def fits_with(self, limit: int) -> bool:
        """Return whether a program with that limit can run beside the present ones."""
        return True

    def size_of(self, limit: int) -> float:
        """Return how much that limit admits."""
        return limit

    def program_came(self, attach: Attach) -> None:
        """Handle an accepted attachment."""
        if not self.has_limit or not attach.arguments:
            return
        flags, arguments = self._flags(attach.handle), enumerate(all_arguments(attach.arguments))
        gives = {at: value for at, value in arguments if not flags & identifiers.left_out(at)}
        self.programs[attach.session, attach.handle] = gives
        if self.reference.machine_version < 12:
            return
        if self.goes_by_programs or (0 in gives and not self._is_overridden(gives[0])):
            self._follow_programs()

    def program_left(self, session: int, handle: int) -> None:
        """Handle the end of an attachment."""
        if self.programs.pop((session, handle), None) and self.goes_by_programs and not self.gone:
            self._follow_programs()

    def programs_keep_arguments(self) -> None:
        """Handle the upgrade to machine version 12, before which all programs had the arguments in force."""
        if not self.programs:
            return
        in_force = [self.given[-1] if self.given else self.arguments[0], *all_arguments(self.arguments)[1:]]
        for (_, handle), gives in self.programs.items():
            # An attachment may be from before machine version 5, which ignored the flags that its handle has.
            given = [at for at in gives if not identifiers.flags_of(handle) & identifiers.left_out(at)]
            gives.clear()
            gives.update({at: in_force[at] for at in given})

    def _follow_programs(self) -> None:
        self.reference.touched.add(self.key)
        running = {gives[0] for gives in self.programs.values() if 0 in gives and self.fits_with(gives[0])}
        highest = max(running, key=self.size_of, default=self.arguments[0])
        self.reference.seen += ["limits: programs with different ones ran"] * (len(running) > 1)
        self._forget_resizes(highest)
        self.known_limits |= running
        self.arguments = (highest, *self.arguments[1:])
        self.limit_changed(highest)

    def given_by(self, session: int, position: int, default: Any) -> Any:
        """Return what the session's latest attachment with that argument gives."""
        own = sorted(key for key, gives in self.programs.items() if key[0] == session and position in gives)
        return self.programs[own[-1]][position] if own else default

    def limit_of(self, session: int, in_force: int) -> int:
        """Return the limit for that session's calls."""
        own: int = self.given_by(session, 0, in_force)
        return own if self.goes_by_programs and self.fits_with(own) else in_force

    def set_arguments(self, arguments: list[Any]) -> None:
        """Adopt these arguments, without the Nones at their end."""
        count = max(at for at, one in enumerate(arguments, 1) if one is not None)
        self.arguments = tuple(arguments[:count])
        self.edited()

    def _flags(self, handle: int) -> int:
        return identifiers.flags_of(handle) if self.reference.machine_version >= 5 else 0

    def left_out(self, position: int) -> list[bool]:
        """Return for each attachment whether it has left that argument out."""
        bound = [pair for session in self.reference.sessions.values() for pair in session.handles.items()]
        return [bool(self._flags(handle) & identifiers.left_out(position)) for handle, meant in bound if meant is self]

    def is_relied_on(self, position: int) -> bool:
        """Return whether that argument must stay as it is."""
        return not all(self.left_out(position))

    def is_outdated(self, position: int, value: float | None, session: int) -> bool:
        """Return whether a queue ignores that value of a retry option from that session."""
        return False

    def replaced(self, position: int, value: float | None, session: int) -> None:
        """Note that the session replaces that value of a queue's retry option."""

    def edited(self) -> None:
        """Adopt the `arguments` after the limit."""

    def do_resize(self, caller: Caller, limit: int) -> None:
        """Change the limit of a semaphore or queue."""
        self.given = [*[other for other in self.given if other != limit][-15:], limit]
        self.goes_by_programs = False
        self.limit_changed(limit)

    def taken_over(self, limit: int) -> None:
        """Prepare for a program that attaches with its own limit."""

    def limit_changed(self, limit: int) -> None:
        """Apply a new limit."""
        raise NotImplementedError

    def kept(self) -> bool:
        """Return whether the object has waiters."""
        return any(self.lines)


class Keepable(Model):
    """A lock or semaphore. While a session keeps it, other calls are deferred, and run in order when it is returned."""

    waiting: list[Waiting]
    pins = 0

    @property
    def is_local(self) -> bool:
        """Whether a session keeps it, so that only that process knows if a thread holds it."""
        raise NotImplementedError

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        if self.is_local and caller.operation not in {"keep", "give_back"}:
            return self.park(caller, self.waiting, 0, arguments)
        return super().call(caller, arguments)

    @property
    def is_strict(self) -> bool:
        """Whether a process must hold it to release it."""
        return self.reference.machine_version >= 12 and (self.lifetime == Lifetime.NAMED or self.is_temporary)

    def is_known_to(self, session: int) -> bool:
        """Return whether no other session is attached to it."""
        others = [known for id, known in self.reference.sessions.items() if id != session]
        return not self.pins and not any(self in known.handles.values() for known in others)

    def keeper_is_stopped(self, session: int, unused: tuple[int, ...]) -> None:
        """Free it if its token is among the `unused`. Otherwise it counts as held for the calls that do not wait."""
        for token in unused:
            self.call(Caller(session, 0, 0, "give_back"), (token, 0))
        if not self.is_local:
            self.reference.seen.append("taken back: a kept lock")
            return
        for waiting in [*filter(self.is_attempt, self.waiting)]:
            waiting.leave()
            self.reference.seen.append("attempt at the lock of a stopped keeper")
            self.told(waiting, waiting.caller.operation == "locked")

    @staticmethod
    def is_attempt(deferred: Waiting) -> bool:
        """Return whether a deferred call only asks whether it is free."""
        operation = deferred.caller.operation
        return operation == "locked" or (operation.startswith("acquire") and deferred.data[0] is False)

    def deferred(self) -> list[Waiting]:
        """Remove and return all waiters."""
        deferred = [*self.waiting]
        for waiting in deferred:
            waiting.leave()
        return deferred

    def timed_out(self, waiting: Waiting) -> None:
        if not self.is_local:
            super().timed_out(waiting)
        elif waiting.caller.operation in {"acquire", "acquire_permits"}:
            waiting.data = (False, *waiting.data[1:])
