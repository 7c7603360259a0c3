# SPDX-License-Identifier: Apache-2.0
"""Gives the variables of a file the same names each time that one process executes the file.

A file is executed again at a reload, when a script is also imported, and at each click in Streamlit. Its locks,
semaphores above 0, containers and replicated objects are then the same objects as before.

The other kinds, such as queues and events, pass messages between the threads of one execution. Two executions would
take each other's items and wake-ups. So each execution gets its own object of those kinds: see `ExecutionCopy`.

A container or replicated object that an earlier execution has changed is refused: see `handles.name_checks`.
"""

import itertools
from types import CodeType, FrameType
from typing import Any, Final

from dthreading._client.kinds import Family, kinds_of
from dthreading._system.os_calls import urandom

KINDS_WITH_DATA: Final = kinds_of(Family.CONTAINER) | {"Object"}
"""The containers, and the objects of replicated classes."""

UNIQUE_BYTES: Final = 16
"""The size of the random part of a private name."""

_ENTRY: Final = "__dthreading_execution__"
"""A module's latest `Execution` is kept in its globals under this key. Ids of frames and dicts are soon reused."""

next_moment: Final = itertools.count(1).__next__
"""Returns a growing number, which shows whether an object was made before or after a change."""


class Execution:
    """One execution of a module's code, with the objects that it has assigned so far."""

    def __init__(self, code: CodeType) -> None:
        self.code = code
        self.assignments: dict[tuple[int, object], Any] = {}
        """The instructions that have assigned objects, by code id and place; for a list or dict, its `LockTable`."""
        self._counts: dict[str, int] = {}

    def attribute_for(self, variable: str) -> str:
        """Counts an assignment, and returns its name: the variable, with a number from the second time on."""
        count = self._counts[variable] = self._counts.get(variable, 0) + 1
        return variable if count == 1 else f"{variable}#{count}"

    def __reduce__(self) -> tuple[object, ...]:
        return tuple, ()  # tools pickle a module's variables, and this one means nothing in another process


def execution_of(frame: FrameType, *, is_new: bool = False) -> Execution:
    """The execution to which the frame of a module or class body belongs.

    A reload keeps the globals, and has new code. If even the code is the same, the caller notices that an assignment is
    repeated, and passes `is_new`.
    """
    while frame.f_code.co_name != "<module>" and frame.f_back is not None:
        frame = frame.f_back
    execution = frame.f_globals.get(_ENTRY)
    if is_new or not isinstance(execution, Execution) or execution.code is not frame.f_code:
        execution = frame.f_globals[_ENTRY] = Execution(frame.f_code)
    return execution


_first_used: Final[dict[tuple[str, str], str]] = {}
"""The `unique` of the copy that has the name, by file and attribute. `setdefault` tests and adds in one step."""


class ExecutionCopy:
    """One execution's own queue, event or the like. The copy that is used first gets the name; others are private.

    The copy that is made first would be the wrong one: a worker of uvicorn runs the script, and then serves from its
    import. This is a `names.LateKey`.
    """

    def __init__(self, file: str, attribute: str) -> None:
        self._variable = file, attribute
        self.unique = urandom(UNIQUE_BYTES).hex()

    @property
    def is_decided(self) -> bool:
        """Whether any copy has been used."""
        return self._variable in _first_used

    def key(self) -> str | None:
        """Counts as a use. Returns None if another copy was used before."""
        return "" if _first_used.setdefault(self._variable, self.unique) == self.unique else None
