# SPDX-License-Identifier: Apache-2.0
"""Bugs in the replicated objects: an operation or a hook raises before, after or in the middle of its work.

Like a real bug, one depends only on the seed and the replicated state. So it strikes every replica at the same point,
and again when an entry is replayed.
"""

import math
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final
from unittest import mock

from replicas.machine import alarms, call_checks, core, quarantine, session_commands
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.base import Replicated

__all__ = ["FRAGILE", "Bug", "Bugs"]

FRAGILE: Final = "fragile "
"""How the names of the objects that have bugs begin."""

SERVICES: Final = ("next_fence", "answer", "refuse", "add_holder", "remove_holder")
"""The machine's methods that objects call in the middle of a change. A bug may strike just before or after each."""
POINTS_MAX: Final = 6
"""A bug strikes at one of this many first points, or else at the end."""

USUAL_CHANCE: Final = 0.02
"""How likely a method raises."""
RARE_CHANCES: Final = {"withdrawn": 0.05, "abandoned": 0.2, "undo": 0.3, "session_ended": 0.4}
"""The same for the hooks that seldom run."""
WAITERS_FACTOR: Final = 2
"""How much more likely a bug is while calls wait at the object."""


class Bug(Exception):
    """What a broken object raises."""

    def __init__(self, name: str, method: str, point: str) -> None:
        super().__init__(f"{name!r} has a bug in {point} of {method}")
        self.name, self.method, self.point = name, method, point


@dataclass
class _Doomed:
    """A running method that is going to raise."""

    obj: Replicated
    method: str
    points_left: float


class Bugs:
    """Decides which methods raise."""

    def __init__(self, seed: int) -> None:
        self.last_slot = math.inf
        """No bug strikes in a later entry."""
        self._seed = seed
        self._doomed: _Doomed | None = None

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Put the bugs into all kinds of objects. Reads get none, since one that is not logged breaks no object."""
        with ExitStack() as stack:
            for cls in KINDS.values():
                operations = {
                    name: replace(one, function=partial(self._operate, one.function))
                    for name, one in cls.operations.items()
                    if not one.reads
                }
                stack.enter_context(mock.patch.dict(cls.operations, operations))
            run_hook = partial(self._run_hook, quarantine.run_hook)
            for module in alarms, call_checks, core, quarantine, session_commands:
                stack.enter_context(mock.patch.object(module, "run_hook", run_hook))
            for name in SERVICES:
                stack.enter_context(_wrapped(name, self._serve))
            stack.enter_context(_wrapped("touch", self._touch))
            yield

    def _operate(self, function: Callable[..., object], obj: Replicated, *arguments: Any) -> object:
        return self._run(obj, function, obj, *arguments)

    def _run_hook(self, run_hook: Callable[..., None], state: Machine, obj: Replicated, *hook: Any) -> None:
        run_hook(state, obj, self._run, obj, *hook)

    def _run(self, obj: Replicated, method: Callable[..., object], *arguments: Any) -> object:
        """Call a method of `obj`, which may raise `Bug`. A deferred call runs inside another, and shares its fate."""
        slot = obj.machine.applied
        if self._doomed is not None or slot > self.last_slot or not obj.name.startswith(FRAGILE):
            return method(*arguments)
        rng = random.Random(f"{self._seed}/{slot}/{obj.number}/{method.__name__}")
        chance = RARE_CHANCES.get(method.__name__, USUAL_CHANCE)
        if rng.random() >= chance * (WAITERS_FACTOR if any(obj.queues) else 1):
            return method(*arguments)
        self._doomed = _Doomed(obj, method.__name__, rng.randrange(POINTS_MAX))
        try:
            self._pass("the start")
            method(*arguments)
        finally:
            self._doomed = None
        raise Bug(obj.name, method.__name__, "the end")

    def _serve(self, service: Callable[..., object], *arguments: Any) -> object:
        self._pass("the middle")
        result = service(*arguments)
        self._pass("the middle")
        return result

    def _touch(self, touch: Callable[[Machine, Replicated], None], machine: Machine, other: Replicated) -> None:
        """Let a method that changes a second object finish. Only one object is put in quarantine."""
        if self._doomed is not None and other is not self._doomed.obj:
            self._doomed.points_left = math.inf
        touch(machine, other)

    def _pass(self, point: str) -> None:
        if self._doomed is not None:
            self._doomed.points_left -= 1
            if self._doomed.points_left < 0:
                raise Bug(self._doomed.obj.name, self._doomed.method, point)


def _wrapped(name: str, wrapper: Callable[..., object]) -> AbstractContextManager[object]:
    """Replace a method of `Machine` with `wrapper`, which gets that method and its arguments."""
    method = getattr(Machine, name)
    return mock.patch.object(Machine, name, lambda *arguments: wrapper(method, *arguments))
