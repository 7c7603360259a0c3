# SPDX-License-Identifier: Apache-2.0
"""The situation of methods that were bound, as for a callback, before their private object moved to the group."""

import inspect
import pickle
from typing import Any

from dthreading._client.handles.async_handle import Shareable
from dthreading._client.kinds import Family, kinds_of
from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial, resolved

OPERATORS = ("__call__", "__enter__", "__exit__", "__aenter__", "__aexit__")
SIDES = ("reader", "writer")
ASYNCIO_STATE = ("_locked", "_value", "_waiters", "_cond", "_queue", "_maxsize", "_unfinished_tasks", "_getters")


def why_no_move(subject: Subject) -> str:
    movable = kinds_of(*set(Family) - {Family.CONTAINER})
    if subject.is_private and getattr(subject.row.cls, "_dthreading_kind", None) in movable:
        return ""
    return "it is in the group from the start"


def with_bound_methods(original: Any) -> Any:
    """Return a stand-in that has the methods of `original` as they are bound now, and forwards other attributes."""
    members: dict[str, Any] = {"__getattr__": lambda _, name: getattr(original, name)}
    for name in dir(original):
        if name in SIDES:
            members[name] = with_bound_methods(getattr(original, name))
        elif (name in OPERATORS or not name.startswith("_")) and callable(inspect.getattr_static(original, name)):
            members[name] = staticmethod(getattr(original, name))
    return type("BoundMethods", (), members)()


def move(private: Any) -> None:
    """Share the object, and remove the state that asyncio leaves behind, so that a method which uses it fails."""
    pickle.dumps(private)
    if isinstance(private, Shareable):
        for name in ASYNCIO_STATE:
            vars(private).pop(name, None)


async def check_bound_before_move(subject: Subject, use: Use) -> None:
    """The methods act on the shared object, whether that got its state before or after the move."""
    for moves_first in (True, False):
        private = subject.make()
        bound = with_bound_methods(private)
        if moves_first:
            move(private)
        trial = await Trial(subject.row, use, private).prepare()
        move(private)
        trial.used = bound
        await trial.complete()
        assert await resolved(subject.row.state(bound)) == trial.after
