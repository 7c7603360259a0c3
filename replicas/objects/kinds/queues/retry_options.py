# SPDX-License-Identifier: Apache-2.0
"""The former values of a queue's `max_deliveries` and retry delays.

Old and new processes run side by side in a rolling deploy, but a queue has one value of each option. A take puts the
taker's values in force. So does a put, but only where no running process gives the present value. Opening and reading
change nothing.

A replaced value is ignored when it comes from a process that began before it was replaced. So an old process changes
nothing, even if it reconnects, while a rollback, whose processes are new, does.

An option is identified by its *position* among the queue's arguments.
"""

from typing import Any, Final, NamedTuple

from replicas.objects.base import Services

__all__ = ["FormerOptions"]

REPLACED_MAX: Final = 48
"""The most values that a queue remembers: those of 16 deploys that each change all three options."""


class _Replacement(NamedTuple):
    """When a value was replaced, and by which session."""

    session: int
    slot: int
    time_us: int | None
    """The group's time at the next `Time` entry; None until that entry is applied."""


class FormerOptions:
    """The replaced option values of one queue. An instance is true if it has any."""

    __slots__ = ("_replaced", "were_in_use")

    def __init__(self) -> None:
        self._replaced: dict[tuple[int, object], _Replacement] = {}
        """By the option's position and value, the oldest first."""
        self.were_in_use = False
        """Set by the queue when it replaces a value that a running process had given. The queue is then kept even while
        it is unused, since that process may reconnect with the old value.
        """

    def __bool__(self) -> bool:
        return bool(self._replaced)

    def add(self, position: int, value: object, session: int, slot: int) -> None:
        """Records that `session` has replaced an option's `value`, by the log entry in `slot`."""
        self._replaced.pop((position, value), None)  # so that it is inserted as the newest
        self._replaced[position, value] = _Replacement(session, slot, time_us=None)
        if len(self._replaced) > REPLACED_MAX:
            oldest = next(iter(self._replaced))
            del self._replaced[oldest]

    def date(self, now_us: int) -> None:
        """Stamps the replacements that have no time yet with `now_us`."""
        for key, replacement in self._replaced.items():
            if replacement.time_us is None:
                self._replaced[key] = replacement._replace(time_us=now_us)

    def has_changed(self, position: int) -> bool:
        """Whether a value of that option was replaced."""
        return any(changed == position for changed, _ in self._replaced)

    def is_outdated(self, position: int, value: object, session: int, machine: Services) -> bool:
        """Whether `value` is to be ignored: another session has replaced it since the process of `session` began.

        Once the replacement has a time, a later session whose process has no recorded start counts as a new process.
        """
        replacement = self._replaced.get((position, value))
        if replacement is None or replacement.session == session:
            return False
        if session < replacement.slot:  # a session's id is the slot that opened it
            return True
        if replacement.time_us is None:  # the clock has not moved since the replacement
            return True
        began_us = machine.start_of(session)
        return began_us is not None and began_us < replacement.time_us

    def dump(self) -> tuple[object, ...]:
        """Returns its state as plain values."""
        replaced = [(key, tuple(replacement)) for key, replacement in self._replaced.items()]
        return self.were_in_use, *replaced

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`."""
        self.were_in_use, *replaced = state
        self._replaced = {key: _Replacement(*fields) for key, fields in replaced}
