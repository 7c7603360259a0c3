# SPDX-License-Identifier: Apache-2.0
"""Defines one recorded call, with its caller, object, interval and outcome, and its form in JSON.

A *position* is a value of one counter, which the recorder advances at the beginning and the end of each call.
Positions, not times, give the order. The recorder numbers a call's beginning before the call is made, and its end after
it has returned. So one call precedes another in the history only if it really did. Times (`at`) are for people, and for
merging histories.
"""

import builtins
import math
from collections.abc import Iterable
from dataclasses import dataclass, fields
from datetime import timedelta
from enum import Enum
from typing import Any, Final, NamedTuple

SESSION_ENDED: Final = "session ended"
"""The operation for the end of a session. Like the expiry of a lease, it may take effect at any later moment."""

NAMED: Final = "named"
"""The last argument of a Lock or semaphore with a name, which a process cannot release without holding it."""
PRIVATE: Final = "private"
"""The last argument of a private semaphore, whose permits stay taken if their process exits normally."""

TRANSACTION: Final = "used in a transaction"
TASK_FROM: Final = "used in task_from"
SEVERAL_PERMITS: Final = "used with n"
UNOWNED: Final = "used with owned=False"
INTERRUPTED: Final = "used during an interrupt"

UNCHECKABLE: Final = {
    TRANSACTION: "a transaction",
    TASK_FROM: "a call of task_from",
    SEVERAL_PERMITS: "an acquire of several permits",
    UNOWNED: "a proxy with owned=False",
    INTERRUPTED: "a task_done() during an interrupt",
}
"""The operations that mark an object as uncheckable, with the cause. The models do not know these uses."""

UNDO: Final = "undo"
"""The operation that gives back whatever an abandoned call was granted."""


class Outcome(Enum):
    """The state of knowledge about a call's end."""

    OPEN = "open"
    """The call has not returned. It may have taken effect, or may do so later, or never."""
    RETURNED = "returned"
    RAISED = "raised"
    UNKNOWN = "unknown"
    """The call ended without a definite answer, or its caller is gone. This is like OPEN, but nobody waits any more."""


class Declaration(NamedTuple):
    """The kind of an object in a history, such as "Queue", and the arguments of its model."""

    kind: str
    arguments: tuple[Any, ...]

    def without_sharing(self) -> Declaration:
        """Returns a copy without a last argument NAMED or PRIVATE, which a program's own declaration may leave out."""
        if self.kind in {"Lock", "Semaphore", "BoundedSemaphore"} and self.arguments[-1:] in ((NAMED,), (PRIVATE,)):
            return Declaration(self.kind, self.arguments[:-1])
        return self


class Error(NamedTuple):
    """An exception as the answer of a model, by the name of its class."""

    name: str


@dataclass(slots=True, eq=False)
class Call:
    """One call. A `History` makes it, and fills in its end."""

    number: int
    process: str
    session: str
    """The session that made the call. Its holds are freed when the process exits or its lease expires."""
    thread: str
    """Identifies the owner of an RLock within the session."""
    object: str
    """The name of the object that was called. This field hides the built-in, hence `builtins.object` below."""
    operation: str
    arguments: tuple[Any, ...]
    called: int
    """The position at which the call began. `at` is the corresponding time, if it was recorded."""
    at: float | None = None
    outcome: Outcome = Outcome.OPEN
    value: Any = None
    """The result of the call. For RAISED and UNKNOWN, it is the name of the exception's class."""
    returned: int | None = None
    """The position at which the call returned or raised. `returned_at` is the corresponding time."""
    returned_at: float | None = None
    parked: int | None = None
    """The position at which the caller learned that the call is in the wait queue."""
    after: int | None = None
    """For an UNDO, the number of the abandoned call, which must take effect first."""
    earlier_sessions: list[str] | None = None
    """The sessions that ended during the call, if the answer may have come in one of them and not in `session`."""

    @property
    def is_settled(self) -> bool:
        """Whether the call's outcome is known, so that it took effect exactly once, before it returned."""
        return self.outcome is Outcome.RETURNED or self.outcome is Outcome.RAISED

    @property
    def end(self) -> float:
        """The position at which the call returned; infinity if it has not."""
        if self.returned is None:
            return math.inf
        return self.returned

    @property
    def fence(self) -> int | None:
        """The fence that an acquire was granted, if that was recorded."""
        if self.operation != "acquire" or self.outcome is not Outcome.RETURNED:
            return None
        if type(self.value) is not int:  # a bool: the acquire failed, or its lock has no fences
            return None
        return self.value

    def allows(self, answer: builtins.object) -> bool:
        """Whether a model's answer agrees with what the caller saw. A call without an outcome allows any answer."""
        if self.outcome is Outcome.RETURNED:
            return type(answer) is not Error and bool(answer == self.value)
        if self.outcome is Outcome.RAISED:
            return type(answer) is Error and answer.name == self.value
        return True

    def argument(self, position: int, default: builtins.object) -> Any:
        """The argument at that position; `default` if it was left out."""
        if position < len(self.arguments):
            return self.arguments[position]
        return default

    def __str__(self) -> str:
        who = f"{self.process}/{self.thread}" if self.thread else self.process
        if self.operation == SESSION_ENDED:
            return f"#{self.number} {who}: its session {self.session!r} ends, from {self.called} on"
        arguments = ", ".join(repr(argument) for argument in self.arguments)
        end = "..." if self.returned is None else self.returned
        outcome = self._describe_outcome()
        return f"#{self.number} {who}: {self.object}.{self.operation}({arguments}) {outcome} [{self.called}, {end}]"

    def _describe_outcome(self) -> str:
        match self.outcome:
            case Outcome.OPEN:
                return "has not come back"
            case Outcome.RETURNED:
                return f"-> {self.value!r}"
            case Outcome.RAISED:
                return f"raised {self.value}"
            case Outcome.UNKNOWN if self.value:
                return f"outcome unknown ({self.value})"
        return "outcome unknown"


def freeze(value: object) -> object:
    """Returns `value`, or a hashable stand-in for it, since items may be lists and dictionaries."""
    match value:
        case list():
            return ("a list", *(freeze(element) for element in value))
        case tuple():
            return tuple(freeze(element) for element in value)
        case dict():
            return ("a dictionary", frozenset((freeze(key), freeze(element)) for key, element in value.items()))
        case set() | frozenset():
            return frozenset(freeze(element) for element in value)
        case bytearray():
            return bytes(value)
    return value


def to_plain(value: object) -> object:
    """Returns the value in a form for JSON. A type that JSON would change is wrapped in a dict whose key names the
    type.

    Raises:
        TypeError: the value has no such form, so the history could not be read back unchanged.

    """
    match value:
        case None | bool() | int() | float() | str():
            return value
        case list():
            return [to_plain(element) for element in value]
        case tuple():
            return {"tuple": [to_plain(element) for element in value]}
        case set():
            return {"set": _sorted_plain(value)}
        case frozenset():
            return {"frozenset": _sorted_plain(value)}
        case bytes():
            return {"bytes": value.hex()}
        case bytearray():
            return {"bytearray": value.hex()}
        case timedelta():  # a time to live or a delay
            return {"timedelta": [value.days, value.seconds, value.microseconds]}
        case dict():
            return {"dict": [[to_plain(key), to_plain(element)] for key, element in value.items()]}
    raise TypeError(f"a {type(value).__qualname__} in a history cannot be kept as JSON: use plain values for items")


def _sorted_plain(elements: Iterable[object]) -> list[object]:
    """A set's elements for JSON, in an order that is the same in every process, even if they cannot be compared."""
    return sorted(map(to_plain, elements), key=repr)


def from_plain(value: Any) -> Any:
    """The inverse of `to_plain`."""
    match value:
        case list():
            return [from_plain(element) for element in value]
        case {"tuple": elements}:
            return tuple(from_plain(element) for element in elements)
        case {"set": elements}:
            return set(map(from_plain, elements))
        case {"frozenset": elements}:
            return frozenset(map(from_plain, elements))
        case {"bytes": digits}:
            return bytes.fromhex(digits)
        case {"bytearray": digits}:
            return bytearray.fromhex(digits)
        case {"timedelta": [days, seconds, microseconds]}:
            return timedelta(days, seconds, microseconds)
        case {"dict": pairs}:
            return {from_plain(key): from_plain(element) for key, element in pairs}
    return value


def to_row(call: Call) -> dict[str, object]:
    """The call as a JSON object."""
    plain = {field.name: getattr(call, field.name) for field in fields(Call)}
    plain |= {"outcome": call.outcome.value, "value": to_plain(call.value)}
    plain["arguments"] = [to_plain(argument) for argument in call.arguments]
    return {name: value for name, value in plain.items() if value is not None}


def from_row(row: dict[str, Any]) -> Call:
    """The inverse of `to_row`."""
    arguments = tuple([from_plain(argument) for argument in row.get("arguments", ())])
    decoded = {"arguments": arguments, "outcome": Outcome(row["outcome"]), "value": from_plain(row.get("value"))}
    return Call(**{**row, **decoded})
