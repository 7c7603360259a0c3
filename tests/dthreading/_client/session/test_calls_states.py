# SPDX-License-Identifier: Apache-2.0
"""The states of a `PendingCall` against the table in its docstring, under the message faults of the randomized test."""

from typing import Any

import pytest

from dthreading._client.session.calls import PendingCall
from dthreading._client.session.core import ClientSession
from tests.dthreading._client.session.test_core_randomized import Simulation
from tests.faults.sim.clients.call_states import NEXT_STATES, state_of

SEEDS = 20
STEPS = ("begin", "submit", "try_reply", "step", "tick", "connected", "withdraw", "abandon", "finish")
"""The methods of the session after which the calls are looked at, unless another of them is still running."""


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


@pytest.mark.slow
def test_calls_change_state_only_as_documented(monkeypatch: pytest.MonkeyPatch) -> None:
    observer = Observer()
    for name in STEPS:
        monkeypatch.setattr(ClientSession, name, observer.wrap(getattr(ClientSession, name)))
    for seed in range(SEEDS):
        observer.states.clear()
        Simulation(seed).run()
    assert not {(before, after) for before, after in observer.changes if after not in NEXT_STATES[before]}
    reached = {state for change in observer.changes for state in change}
    assert reached == NEXT_STATES.keys() - {"failed"}  # these sessions never end
