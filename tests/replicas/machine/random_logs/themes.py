# SPDX-License-Identifier: Apache-2.0
"""What one log is about: a few objects, and the commands and operations that it favours.

Each seed leaves much out. A log with a little of everything would never fill a queue, or end a run.
"""

import ast
from random import Random
from typing import Final, NamedTuple

from dthreading.wire.classes.program import CLAIM, ELECTION, RATE_LIMITER, TAKES_OVER, ClassOptions, Part, Program
from dthreading.wire.classes.syntax_trees import encode_tree
from dthreading.wire.codec import pack
from dthreading.wire.messages import Lifetime
from replicas.objects import KINDS
from replicas.objects.containers.container import Container
from tests.replicas.machine.random_logs.calls import draw_batch

NAMED, AUTOMATIC, PRIVATE = int(Lifetime.NAMED), int(Lifetime.AUTOMATIC), int(Lifetime.PRIVATE)

CLASS_NAME: Final = "shop.Cart"


def _program(source: str) -> Program:
    return Program(CLASS_NAME, tuple(Part("shop", encode_tree(node)) for node in ast.parse(source).body))


PROGRAMS: Final = (
    _program("LIMIT = 1"),
    _program("LIMIT = 2"),
    _program("LIMIT = 1")._replace(options=ClassOptions(serves=(1,))),
)

FAMILIES: Final = {
    "classes": ("Object",),
    "conditions": ("Condition", "Condition", "Lock", "RLock"),
    "containers": ("Dict", "Dict", "List", "Set", "Value", "Namespace", "Array"),
    "locks": ("Lock", "RLock", "ReadWriteLock"),
    "queues": ("Queue", "Queue", "LifoQueue", "PriorityQueue", "PriorityQueue", "SimpleQueue"),
    "signals": ("Semaphore", "BoundedSemaphore", "Event", "Barrier"),
    "tasks": ("Queue", "PriorityQueue"),
    "transactions": ("Queue", "Dict", "List", "PriorityQueue"),
}
"""Kinds that meet in one log."""

_ACTIONS: Final = {
    "acknowledge": 4, "class": 1, "delete": 1, "deploy": 1, "detach": 3, "end": 3, "end_all": 0.3, "end_owner": 3,
    "force": 1, "group": 1.5, "move": 0.3, "note": 1.5, "ran": 6, "repeat": 1, "withdraw": 8,
}  # fmt: skip
"""The usual weight of each method `_draw_x` of `Drawer` that a seed may leave out."""

_ACTIONS_OF_SHORT_PROGRAMS: Final = {
    "attach": 8, "call": 25, "class": 8, "deploy": 3, "detach": 10, "end": 8, "end_all": 4, "end_owner": 15,
}  # fmt: skip

_RARE_OPERATIONS: Final = {"shutdown": 0.1, "put_back": 0.3, "clear": 0.3}
_COMMON_OPERATIONS: Final = (
    "acquire", "add_part", "call", "end_block", "get", "get_many", "put", "put_labelled", "put_many", "update",
    "wait",
)  # fmt: skip

_RETRY_OPTIONS: Final = ((), (), (1,), (1,), (2,), (True,), (None, 0.5), (2, 0.5, 2.0), (5, 0.0))
_KEEPING_OPTIONS: Final = tuple((limit, None, None, keep_s) for limit in (None, 2) for keep_s in (0.0, 0.5, 60.0, 1e6))


class Description(NamedTuple):
    """What an `Attach` says about its object."""

    kind: str
    arguments: tuple[object, ...]


class Theme:
    """The choices that hold for a whole log. A deploy changes `objects` and `temporary_chance`."""

    def __init__(self, random: Random, *, may_be_interactive: bool = False, has_jobs: bool = False) -> None:
        self._random = random
        self._retry_options = _RETRY_OPTIONS + (_KEEPING_OPTIONS if has_jobs else ())
        pick = random.choice
        self.is_interactive = may_be_interactive and random.random() < 0.5
        """Whether the user's class is that of a notebook."""
        self.class_name = "__main__.Cart" if self.is_interactive else CLASS_NAME
        self.programs = [program._replace(name=self.class_name) for program in PROGRAMS]
        families = random.sample(sorted(FAMILIES), pick([1, 1, 2]))
        self.kinds = [kind for family in families for kind in FAMILIES[family]]
        if random.random() < 0.4 and "conditions" not in families:
            self.kinds = [pick(self.kinds)]
        self.has_short_programs = random.random() < 0.25
        """Whether sessions come and go, while older ones sleep with their waits and holds."""
        self.actions = self._draw_action_weights()
        self.operations = self._draw_operation_weights()
        self.namespaces = pick([["n"], ["n"], ["n", "n", "o"], ["n (test run 1)"]])
        self.temporary_chance = pick([0, 0, 0.1, 0.5])

        names = ["m.a", "m.b", "k.c"][: random.randint(1, 3)]
        self.objects = {name: self.describe(pick(self.kinds)) for name in names}
        if "conditions" in families:
            lock = pick(["Lock", "RLock"])
            self.objects["m.lock"] = Description(lock, ())
            self.objects["k.if"] = Description("Condition", (self.namespaces[0], "m.lock", lock))
        if "tasks" in families:
            self.objects["m.a.failed"] = Description("Queue", (0, False))
        lifetimes = pick([[NAMED], [NAMED], [AUTOMATIC], [PRIVATE], [NAMED, AUTOMATIC], [NAMED, AUTOMATIC, PRIVATE]])
        self.lifetimes = {name: pick(lifetimes) for name in self.objects}

    def _draw_action_weights(self) -> dict[str, float]:
        pick = self._random.choice
        weights = {action: weight * pick([0, 1, 1, 3]) for action, weight in _ACTIONS.items()}
        weights |= {"attach": pick([2, 6]), "call": pick([40, 100, 200]), "time": pick([2, 10])}
        if self.has_short_programs:
            weights |= _ACTIONS_OF_SHORT_PROGRAMS
        if "Object" not in self.kinds:
            weights |= {"class": 0, "ran": 0}
        return weights

    def _draw_operation_weights(self) -> dict[str, float]:
        random = self._random
        names = sorted({name for kind in self.kinds for name in KINDS[kind].operations})
        weights = {name: random.choice([0.02, 1, 1, 4]) for name in names} | _RARE_OPERATIONS
        return weights | {name: random.choice([2, 8]) for name in _COMMON_OPERATIONS if random.random() < 0.6}

    def describe(self, kind: str) -> Description:
        """Draws arguments for an object of that kind."""
        return Description(kind, self._draw_arguments(kind))

    def _draw_arguments(self, kind: str) -> tuple[object, ...]:
        pick = self._random.choice
        if kind == "Condition":
            return (self.namespaces[0], pick(["m.a", "m.lock"]), pick(["Lock", "RLock"]))
        if kind in {"Semaphore", "BoundedSemaphore", "Barrier"}:
            return (pick([0, 1, 2, 2, 3]),)
        if kind in {"Queue", "LifoQueue", "PriorityQueue"}:
            return (pick([0, 0, 1, 2, 3]), pick([True, False]), *pick(self._retry_options))
        if kind == "Object":
            unchecked = (self.class_name, b"")
            checked = (self.class_name, b"", pick([1, 1, 2]), pick(self.programs).digest)
            if self.is_interactive and self._random.random() < 0.5:  # only these move an object to another class
                return checked
            limiter = (RATE_LIMITER, pack([pick([[1], [2, 5]]), {}]), 1, pick(["", TAKES_OVER]))
            return pick([*[unchecked] * 3, checked, limiter, (CLAIM, b"", 1, ""), (ELECTION, b"", 1, "")])
        if issubclass(KINDS[kind], Container) and self._random.random() < 0.3:
            return ((draw_batch(self._random),),)
        return ()
