# SPDX-License-Identifier: Apache-2.0
"""Checks the flags of a `PendingCall` against the table of legal states in its docstring."""

import re

from dthreading._client.session.calls import PendingCall
from dthreading.wire.messages import Status

__all__ = ["NEXT_STATES", "CheckedCall", "check_state", "state_of"]


def _documented_table() -> dict[str, set[str]]:
    rows = re.findall(r"^ *(\w+) {2,}\S.*? {2,}(\S.*)$", PendingCall.__doc__ or "", re.MULTILINE)[1:]
    states = {state for state, _ in rows}
    return {state: states.intersection(re.findall(r"\w+", following)) for state, following in rows}


NEXT_STATES = _documented_table()
"""By state, the states that may follow it."""


def state_of(call: PendingCall) -> str:
    """The state that the flags show. Fails if they show none."""
    has_status = call.status in {Status.OK, Status.ERROR}
    assert call.completed or not (has_status or call.lost or call.expired or call.finished or call.error)
    assert call.sent or call.parked_at is None
    if call.lost or call.error is not None:
        return "failed"
    if call.abandoned and (call.sent or not call.expired):
        return "abandoned"
    if call.completed:
        assert has_status
        return "finished" if call.finished else "expired" if call.expired else "answered"
    if not call.sent:
        return "new"
    return "withdrawn" if call.withdrawn else "sent" if call.parked_at is None else "parked"


class CheckedCall(PendingCall):
    """A call that remembers the state in which it was last seen."""

    seen_state = "new"


def check_state(call: PendingCall | None) -> None:
    """If it is a `CheckedCall`, fails unless the table allows its change of state since the last check."""
    if isinstance(call, CheckedCall):
        before, after = call.seen_state, state_of(call)
        assert after == before or after in NEXT_STATES[before], f"{call} has gone from {before} to {after}"
        call.seen_state = after
