# SPDX-License-Identifier: Apache-2.0
"""Records the limits and options that each program has given when it attached to an object.

During a deploy, two releases use one object with different arguments, and each call goes by those of its own session.
They are recorded from OWN_OPTIONS_SINCE on. Snapshots and audits have them in the records of the sessions' handles,
whose number is limited for each session.
"""

from typing import Any, Final

type GivenValues = tuple[tuple[int, Any], ...]
"""The position and value of each argument that a program has not left out."""

SEEN_MAX: Final = 16
"""How many limits an object remembers from `resize`, and how many from programs. Without a bound, a program that
changes a limit repeatedly would fill the state.
"""


def with_seen(seen: tuple[Any, ...], *limits: object) -> tuple[Any, ...]:
    """Returns the latest `SEEN_MAX` distinct limits, after these have been added."""
    latest_first = dict.fromkeys(reversed((*seen, *limits)))
    return tuple(reversed(latest_first))[-SEEN_MAX:]


class GivenArguments:
    """The arguments of one object's attachments."""

    __slots__ = ("_by_session", "_counts")

    def __init__(self) -> None:
        self._by_session: dict[int, dict[int, GivenValues]] = {}
        """The given values by session and then by handle. The handles are in ascending order."""
        self._counts: dict[tuple[int, Any], int] = {}
        """How many attachments give each position and value. No count is zero."""

    def add(self, session: int, handle: int, given: GivenValues) -> None:
        """Records a new attachment."""
        handles = self._by_session.setdefault(session, {})
        is_in_order = handle > next(reversed(handles), 0)  # a handle that was refused at first is bound late
        handles[handle] = given
        if not is_in_order:
            self._by_session[session] = dict(sorted(handles.items()))
        for argument in given:
            self._counts[argument] = self._counts.get(argument, 0) + 1

    def remove(self, session: int, handle: int) -> bool:
        """Forgets an attachment. Returns whether it had given anything."""
        handles = self._by_session.get(session, {})
        given = handles.pop(handle, ())
        if not handles:
            self._by_session.pop(session, None)
        for argument in given:
            self._counts[argument] -= 1
            if not self._counts[argument]:
                del self._counts[argument]
        return bool(given)

    def is_empty(self) -> bool:
        """Whether no attachment is recorded."""
        return not self._by_session

    def of_handle(self, session: int, handle: int) -> GivenValues:
        """Returns the values that this attachment has given."""
        return self._by_session.get(session, {}).get(handle, ())

    def of_session(self, session: int, position: int, default: Any) -> Any:
        """Returns the value that the session has given last for that argument, or `default` if it gives none."""
        for given in reversed(self._by_session.get(session, {}).values()):
            for other, value in given:
                if other == position:
                    return value
        return default

    def values(self, position: int) -> list[Any]:
        """Returns the distinct values of that argument. Their order may differ between replicas."""
        return [value for other, value in self._counts if other == position]

    def has(self, position: int, value: object) -> bool:
        """Whether an attachment gives that value."""
        return (position, value) in self._counts
