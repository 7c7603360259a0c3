# SPDX-License-Identifier: Apache-2.0
"""Mutations of a history that imitate what callers of a faulty group would see."""

from random import Random

from dthreading.testing.history import History
from dthreading.testing.history.recorded import Call, Outcome


def swap_values(history: History, rng: Random) -> bool:
    """Swaps the results of two calls of one operation."""
    returned = [call for call in history.calls if call.outcome is Outcome.RETURNED and call.value is not None]
    pairs = [
        (one, other)
        for one in returned
        for other in returned
        if one.number < other.number and one.operation == other.operation and one.value != other.value
    ]
    if not pairs:
        return False
    one, other = rng.choice(pairs)
    one.value, other.value = other.value, one.value
    return True


def change_value(history: History, rng: Random) -> bool:
    """Changes a result, as by a stale read, a wrong index or item, or a false grant."""
    calls = [call for call in history.calls if call.outcome is Outcome.RETURNED and call.value is not None]
    if not calls:
        return False
    call = rng.choice(calls)
    call.value = not call.value if type(call.value) is bool else call.value + rng.choice((-1, 1))
    return True


def drop_call(history: History, rng: Random) -> bool:
    """Removes a call that took effect."""
    calls = [call for call in history.calls if call.outcome is Outcome.RETURNED]
    if not calls:
        return False
    history.calls.remove(rng.choice(calls))
    return True


def duplicate_grant(history: History, rng: Random) -> bool:
    """Gives a second caller the same grant at the same time."""
    grants = [
        call
        for call in history.calls
        if call.operation in {"acquire", "get"} and call.outcome is Outcome.RETURNED and call.value is not False
    ]
    if not grants:
        return False
    grant = rng.choice(grants)
    number = max(call.number for call in history.calls) + 1
    counterpart = Call(number, "twin", "twin", "", grant.object, grant.operation, grant.arguments, grant.called)
    counterpart.outcome, counterpart.value, counterpart.returned = grant.outcome, grant.value, grant.returned
    history.calls.append(counterpart)
    return True


def come_too_late(history: History, rng: Random) -> bool:
    """Moves the start of a call behind the end of one that it overlapped."""
    settled = [call for call in history.calls if call.is_settled]
    pairs = [
        (late, early)
        for late in settled
        for early in settled
        if late is not early and late.called < (early.returned or 0) < (late.returned or 0)
    ]
    if not pairs:
        return False
    late, early = rng.choice(pairs)
    late.called = early.returned or 0
    return True


MUTATIONS = (swap_values, change_value, drop_call, duplicate_grant, come_too_late)
