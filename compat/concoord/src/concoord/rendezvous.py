# SPDX-License-Identifier: Apache-2.0
"""The replicated state: the user's object, its waiting calls, and what each client holds.

A call that has to wait names its gate. dthreading keeps the wait queue, and resumes the oldest call whose gate admits
it. Only then does the call acquire anything, so a lock is never granted to a caller that has gone.
"""

import copy
import inspect
from dataclasses import dataclass
from typing import Any, Protocol

from concoord.classes import COMMAND, methods_of
from concoord.exception import BlockingReturn, UnblockingReturn

type Call = tuple[int, str, tuple[Any, ...], dict[str, Any]]
"""The calling thread, the name of the method, and its positional and keyword arguments."""


class Gate(Protocol):
    """Something at which a call can wait."""

    def admits(self, command: Command) -> bool:
        """Returns whether the call can proceed now."""

    def admit(self, command: Command) -> Any:
        """Lets the call proceed, and returns its answer."""


class Held(Protocol):
    """A lock or a semaphore."""

    def revoke(self, session: str) -> None:
        """Releases a hold of a process that has ended."""


@dataclass(eq=False)
class Command:
    """One call, as a method gets it in `_concoord_command`."""

    session: str
    """The calling process."""
    client: str
    """The calling thread."""
    holds: list[Held]
    """The holds of its process: one entry for each lock and each permit."""
    gate: Gate | None = None
    is_abandoned: bool = False

    def go_through(self, gate: Gate) -> Any:
        """Returns the gate's answer if it admits the call. Otherwise the method ends here, and its caller waits."""
        if gate.admits(self):
            return gate.admit(self)
        self.gate = gate
        raise BlockingReturn

    def answer(self, value: Any) -> None:
        """Ends the call's wait with this value."""
        self.gate = _Answer(value)


@dataclass
class _Answer:
    value: Any

    def admits(self, _: Command, /) -> bool:
        return True

    def admit(self, _: Command, /) -> Any:
        return self.value


class Rendezvous:
    """Runs the methods of the user's object, and tracks waiting calls and holds."""

    def __init__(self, cls: type) -> None:
        self._object = cls()
        self._waiting: dict[int, Command] = {}
        self._tickets = 0
        self._holds: dict[str, list[Held]] = {}

    def call(self, session: str, call: Call) -> tuple[int, Any]:
        """Runs a method. Returns 0 and its result, or the ticket with which its caller waits."""
        thread, name, arguments, named = call
        cls: type = type(self._object)
        if name in {"__init__", "__concoordinit__"}:
            self._object, self._holds = cls(*arguments, **named), {}
            self._abandon([*self._waiting])
            return 0, None
        method = methods_of(cls).get(name)
        if method is None:
            raise AttributeError(f"these replicas keep a {cls.__name__}, which has no method {name!r} for clients")
        command = Command(session, f"{session}/{thread}", self._holds.setdefault(session, []))
        signature = inspect.signature(method)
        arguments = (self._object, *arguments)
        if COMMAND in signature.parameters:
            place = [*signature.parameters].index(COMMAND)
            if place < len(arguments) and signature.parameters[COMMAND].kind is not inspect.Parameter.KEYWORD_ONLY:
                arguments = (*arguments[:place], command, *arguments[place:])
            else:
                named = {**named, COMMAND: command}
        try:
            result = method(*arguments, **named)
        except UnblockingReturn as unblocking:
            for waiter, answer in unblocking.unblocked.items():
                waiter.answer(answer)
            return 0, unblocking.returnvalue
        except BlockingReturn:
            self._tickets += 1
            self._waiting[self._tickets] = command
            return self._tickets, None
        # dthreading refuses a generator that changes the object, so it is run here.
        return 0, iter([*result]) if hasattr(result, "__next__") else result

    def batch(self, session: str, calls: list[Call]) -> list[Any]:
        """Runs all calls and returns their results. If one fails or has to wait, raises and none takes effect."""
        results = []
        for call in calls:
            ticket, result = self.call(session, call)
            if ticket:
                raise BlockingReturn
            results.append(copy.deepcopy(result))  # the next call may change it
        return results

    def is_due(self, ticket: int) -> bool:
        """Whether that wait is over."""
        command = self._waiting.get(ticket)
        return command is None or (command.gate is not None and command.gate.admits(command))

    def resume(self, ticket: int) -> Any:
        """The answer of a call that is due."""
        command = self._waiting.pop(ticket, None)
        if command is None:
            raise RuntimeError("__concoordinit__() has made the object anew while this call waited")
        assert command.gate is not None
        return command.gate.admit(command)

    def interrupted(self, session: str, thread: int) -> None:
        """Abandons the wait of an interrupted thread."""
        self._abandon([ticket for ticket, one in self._waiting.items() if one.client == f"{session}/{thread}"])

    def left(self, session: str) -> None:
        """Cleans up after a process that has ended."""
        self._abandon([ticket for ticket, one in self._waiting.items() if one.session == session])
        for held in [*self._holds.pop(session, ())]:
            held.revoke(session)

    def _abandon(self, tickets: list[int]) -> None:
        for ticket in tickets:
            self._waiting.pop(ticket).is_abandoned = True
