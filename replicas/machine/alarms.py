# SPDX-License-Identifier: Apache-2.0
"""Applies `Time` entries, which move the group's clock and wake the objects whose alarms are due.

An object may read no clock, so it sets an *alarm* for the time at which it has work, such as a delayed item that
becomes ready. Very much work may be due at once. One entry does only a share of it, and the leader logs further
entries for the rest (`replicas/replica/proposer.py`).
"""

from typing import Final

from replicas.machine import lifetimes
from replicas.machine.quarantine import run_hook
from replicas.machine.state import MachineState
from replicas.migration.versions import READING_AGES_SINCE
from replicas.objects.base import Replicated
from replicas.objects.clock import WORK_AT_ONCE, Time

_ALARMS_AT_ONCE: Final = 256
"""The most objects that one `Time` entry wakes."""
_BRIEF_DIVISOR: Final = 8
"""A *brief* `Time` entry is logged ahead of a client's call, so it does this many times less work than a full one."""


def on_time(state: MachineState, time: Time) -> None:
    """Sets the clock, and wakes the objects whose alarms are due.

    Together they handle at most WORK_AT_ONCE items, in equal shares, so that one entry never takes long.
    """
    clock = state.clock
    clock.set(time, state.applied)
    if state.limits.machine_version >= READING_AGES_SINCE:
        clock.note_reading(time)
    if not time.is_leaders:
        return  # a follower has only recorded its clock's reading
    lifetimes.drop_overdue(state)
    divisor = _BRIEF_DIVISOR if time.is_brief else 1
    due = clock.alarms.first(clock.now_us, _ALARMS_AT_ONCE // divisor)
    for number in due:
        obj = state.registry.numbers.get(number)
        if obj is not None:  # else it was dropped when an earlier object woke
            state.touch(obj)
            clock.alarms.set(number, None)
            share = WORK_AT_ONCE // divisor // len(due)
            run_hook(state, obj, _wake, state, obj, share)


def _wake(state: MachineState, obj: Replicated, items_max: int) -> None:
    """Lets the object handle up to `items_max` items, and sets its next alarm."""
    due_us = obj.on_time(items_max)
    if due_us is not None:
        # No alarm is set in the past, so an object with work left comes after those that are still waiting.
        state.clock.set_alarm(obj.number, max(due_us, state.clock.now_us))
