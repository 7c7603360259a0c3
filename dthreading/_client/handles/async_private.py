# SPDX-License-Identifier: Apache-2.0
"""The implementation of a private object of `dthreading.asyncio`, and a test for methods that a subclass overrides.

A private object runs asyncio's own methods, whose state is in the attributes of the handle. So its implementation has
only the data that asyncio lacks.
"""

# ruff: noqa: SLF001 - asyncio's state is in private attributes

import asyncio
import weakref
from typing import Any
lazy from collections.abc import Iterable

from dthreading._system.stdlib_compat import copy_by_reduction
lazy from dthreading._client.handles.handle import Handle
lazy from dthreading._client.naming import names


class LocalState:
    """The data that a private object has beyond asyncio's attributes. Most of it is for a move to the group."""

    conditions: Iterable[Any] = ()
    """The conditions over this lock, which move with it."""

    def __init__(self, chosen: names.Name | names.Site | None, arguments: tuple[Any, ...], options: Any) -> None:
        self.is_local = True  # each call reads it, which takes longer for an attribute of the class
        self.chosen = chosen
        """The result of `choose_name`, which says where the object was made."""
        self.arguments = arguments
        self.options: dict[str, Any] = options
        """The constructor's positional and keyword arguments, from which a move makes the shared object."""
        self.loop: asyncio.AbstractEventLoop | None = asyncio._get_running_loop()

    @property
    def name(self) -> str:
        raise AttributeError("a private object of asyncio has no attribute 'name'")

    def add_condition(self, condition: Handle) -> None:
        """Notes that the condition uses this lock, and has to move with it."""
        vars(self).setdefault("conditions", weakref.WeakSet()).add(condition)  # most locks have none

    def after_cancelled_acquire(self, handle: Any) -> None:
        """Called when a task is cancelled in asyncio's `acquire`. Only a semaphore has anything to do then."""

    def __deepcopy__(self, memo: dict[int, Any]) -> LocalState:
        """Shares the loop and the options, which may resist copying. Conditions that are copied too add themselves."""
        for shared in (self.chosen, self.loop, self.options):
            memo[id(shared)] = shared
        state = {name: value for name, value in vars(self).items() if name != "conditions"}
        copy: LocalState = copy_by_reduction(self, (object.__new__, (type(self),), state), memo)
        return copy


def overrides(cls: type, *methods: str) -> bool:
    """Whether a user's subclass overrides one of these methods. Only our classes define `_dthreading_kind`."""
    ours = next(base for base in cls.__mro__ if "_dthreading_kind" in vars(base))
    return any(getattr(cls, name, None) is not getattr(ours, name, None) for name in methods)
