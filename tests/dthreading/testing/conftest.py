# SPDX-License-Identifier: Apache-2.0
"""Fixtures: `history_of` builds a history call by call; `outside` gives nested pytest runs a clean environment."""

import os
from collections.abc import Callable

import pytest

from dthreading.testing.history import History
from dthreading.testing.history.recorded import Call


class ScriptedHistory(History):
    """The history of one object, named "it", which a test writes call by call."""

    def __init__(self, kind: str, *arguments: object) -> None:
        super().__init__()
        self.declare("it", kind, *arguments)

    def begin(self, process: str, operation: str, *arguments: object, object: str = "it", thread: str = "") -> Call:
        """Begins a call, which `returned` or `raised` ends."""
        return self.invoke(process, object, operation, arguments, thread=thread)

    def call(self, process: str, operation: str, *arguments: object, gives: object = None, raises: str = "") -> None:
        """Records a whole call, which overlaps no later one."""
        call = self.begin(process, operation, *arguments)
        if raises:
            self.raised(call, raises)
        else:
            self.returned(call, gives)

    def fill(self, *items: object) -> None:
        """Records that process P puts these items."""
        for item in items:
            self.call("P", "put", item)

    def is_valid(self, **options: bool) -> bool:
        """Whether `check` passes."""
        try:
            self.check(**options)
        except AssertionError:
            return False
        return True


@pytest.fixture
def history_of() -> Callable[..., ScriptedHistory]:
    """`history_of("Queue", 5)` is the empty history of such a queue."""
    return ScriptedHistory


@pytest.fixture
def outside(monkeypatch: pytest.MonkeyPatch, pytester: pytest.Pytester) -> None:
    """Removes this run's variables, so that a nested run starts as from a user's shell."""
    for name in [name for name in os.environ if name.startswith(("PYTEST_", "DTHREADING_"))]:
        monkeypatch.delenv(name)
    pytester.makeini("[pytest]\naddopts = -p no:cacheprovider")
