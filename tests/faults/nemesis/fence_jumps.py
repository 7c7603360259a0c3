# SPDX-License-Identifier: Apache-2.0
"""Lets the fences of elections in a history jump ahead, as after a failover of the database or a loaded snapshot."""

from __future__ import annotations

from dthreading.objects import caller, left, replicated, when
from dthreading.objects.ready import Election
from dthreading.testing.history import History
from dthreading.testing.history.models.replicated import name_of


@replicated
class JumpingElection:
    """A model whose `lead` is told the fence that was observed, and returns it only if it exceeds all earlier ones."""

    def __init__(self) -> None:
        self._who = ""
        self._fence = 0

    @when(lambda self: not self._who)
    def lead(self, observed: int) -> int:
        self._who = caller()
        self._fence = max(self._fence + 1, observed)
        return self._fence

    def resign(self) -> None:
        self._gone(caller())

    @left
    def _gone(self, who: str) -> None:
        if who == self._who:
            self._who = ""


def allow_fence_jumps(history: History) -> None:
    """Has the history's elections checked against `JumpingElection`."""
    for name, watched in history.objects.items():
        if name_of(Election) in watched.arguments:
            history.objects[name] = watched._replace(arguments=(name_of(JumpingElection),))
    for call in history.calls:
        if call.operation == "lead":
            call.arguments = (call.value if type(call.value) is int else 0,)
