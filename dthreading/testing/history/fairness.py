# SPDX-License-Identifier: Apache-2.0
"""Checks that waiters are served first come, first served: a call that was parked before another began goes first.

Each of these proves that the later call went first:

1. The earlier one got nothing: it was still waiting, or gave up, after the later one had succeeded.
2. Both were granted a lock, and the later one has the smaller fence.
3. Both took from a queue, and the later one's item was put before the earlier one's.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dthreading.testing.history.recorded import Call, Outcome, freeze

__all__ = ["check"]

OPERATIONS = ("acquire", "put", "get")
"""Each has a wait queue of its own. (An Event serves all waiters at once; the model checks a Condition's order.)"""


def check(name: str, calls: Sequence[Call]) -> None:
    """Raises AssertionError if a waiter of that object was overtaken."""
    puts = {freeze(c.argument(0, None)): c for c in calls if c.operation == "put" and not c.argument(3, None)}
    repeated = len(puts) != sum(call.operation == "put" for call in calls)  # or delayed: no order is known
    for operation in OPERATIONS:
        alike = [call for call in calls if call.operation == operation]
        in_order = sorted(alike, key=lambda call: call.called)
        for earlier in alike:
            if earlier.parked is None:
                continue
            for later in in_order:
                if later.called < earlier.parked:
                    continue
                if later.called > earlier.end:
                    break
                why = _overtaken(earlier, later, {} if repeated else puts)
                if why is not None:
                    raise AssertionError(f"{name}: {why}:\n    {earlier} (waiting since {earlier.parked})\n    {later}")


def _served(call: Call) -> bool:
    return call.outcome is Outcome.RETURNED and call.value is not False


def _overtaken(earlier: Call, later: Call, puts: dict[Any, Call]) -> str | None:
    if not _served(later):
        return None
    if earlier.outcome is Outcome.UNKNOWN:
        return None  # it is not known when it stopped waiting
    if not _served(earlier):
        gone = earlier.end < later.end
        return None if gone else "who had waited before got nothing, and who came later was served"
    if earlier.fence is not None and later.fence is not None:
        return "who came later has the smaller fence" if later.fence < earlier.fence else None
    if earlier.operation == "get":
        first, second = puts.get(freeze(later.value)), puts.get(freeze(earlier.value))
        if first is not None and second is not None and first.end < second.called:
            return "who came later got what was put before"
    return None
