# SPDX-License-Identifier: Apache-2.0
"""The states of a `PendingCall` against the table in its docstring, under the message faults of the randomized test."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from dthreading._client.session.calls import PendingCall
from dthreading._client.session.core import ClientSession
from dthreading.wire.messages import Status
from tests.dthreading._client.session.test_core_randomized import Simulation

if TYPE_CHECKING:
    import pytest

SEEDS = 20
STEPS = ("begin", "submit", "try_reply", "step", "tick", "connected", "withdraw", "abandon", "finish")
"""The methods of the session after which the calls are looked at, unless another of them is still running."""


def documented_table() -> dict[str, set[str]]:
    """By state, the states that may follow it."""
    rows = re.findall(r"^ *(\w+) {2,}\S.*? {2,}(\S.*)$", PendingCall.__doc__ or "", re.MULTILINE)[1:]
    states = {state for state, _ in rows}
    return {state: states.intersection(re.findall(r"\w+", following)) for state, following in rows}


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


class Observer:
    """Collects the changes of state of the calls that are given to a session."""

    def __init__(self) -> None:
        self.states: dict[PendingCall, str] = {}
        self.changes: set[tuple[str, str]] = set()
        self._depth = 0

    def wrap(self, method: Any) -> Any:
        def observed(*arguments: Any) -> Any:
            for call in arguments:
                if isinstance(call, PendingCall) and not call.unwaited:  # an unwaited one takes two steps at once
                    self.states.setdefault(call, "new")
            self._depth += 1
            result = method(*arguments)
            self._depth -= 1
            if not self._depth:
                self._look()
            return result

        return observed

    def _look(self) -> None:
        for call, before in self.states.items():
            if (after := state_of(call)) != before:
                self.changes.add((before, after))
                self.states[call] = after


def test_calls_change_state_only_as_documented(monkeypatch: pytest.MonkeyPatch) -> None:
    table, observer = documented_table(), Observer()
    for name in STEPS:
        monkeypatch.setattr(ClientSession, name, observer.wrap(getattr(ClientSession, name)))
    for seed in range(SEEDS):
        observer.states.clear()
        Simulation(seed).run()
    assert not {(before, after) for before, after in observer.changes if after not in table[before]}
    reached = {state for change in observer.changes for state in change}
    assert reached == table.keys() - {"failed"}  # these sessions never end
