# SPDX-License-Identifier: Apache-2.0
"""What the table of objects is made of: a `Row` for each public class, with a `Use` for each of its methods."""

import enum
import itertools
import linecache
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

UNCHANGED: Any = object()
"""In place of a state: the one that the object had before the use."""


class Stopped(enum.Enum):
    """The effect of a use that is interrupted or cancelled."""

    UNDONE = "the state is as before"
    DONE = "the state is as after the complete use"
    EITHER = "the state is one of those two"


@dataclass(frozen=True)
class Use:
    """A short use of an object. Each function gets the object, and its result is awaited if it is awaitable.

    Args:
        call: one call, or one `with` block.
        returns: what that returns.
        raises: what it raises instead.
        leaves: the row's `state` afterwards.
        given: gives the object its data, perhaps in another process or session.
        holding: takes what belongs to the caller, such as a lock, in the thread or task that then makes the call.
        meanwhile: what another thread or task does, for which `call` waits.
        stopped: its effect if it is interrupted or cancelled. By default that of the row.
        partly: further states that it may leave then.
        is_alone: whether its result would differ if another thread held a permit or a task of the object.

    """

    call: Callable[[Any], Any]
    _: KW_ONLY
    returns: Any = None
    raises: type[Exception] | None = None
    leaves: Any = UNCHANGED
    given: Callable[[Any], Any] | None = None
    holding: Callable[[Any], Any] | None = None
    meanwhile: Callable[[Any], Any] | None = None
    stopped: Stopped | None = None
    partly: Sequence[Any] = ()
    is_alone: bool = False

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        return () if self.raises is None else (self.raises,)

    def __str__(self) -> str:
        code = self.call.__code__
        return linecache.getline(code.co_filename, code.co_firstlineno).strip()


def construct(cls: type, name: str | None, *arguments: Any, **keywords: Any) -> Any:
    """Make an object that has this name, or a private one."""
    return cls(*arguments, **keywords, **({"private": True} if name is None else {"name": name}))


def unnamed(cls: type, name: str, *arguments: Any, **keywords: Any) -> Any:
    """Make an object at the top level of a module, in a variable that no other has."""
    variable = f"unnamed_{name.replace('-', '_')}"
    module = {**globals(), "cls": cls, "arguments": arguments, "keywords": keywords}
    exec(compile(f"{variable} = cls(*arguments, **keywords)", __file__, "exec"), module)
    made = module[variable]
    assert variable in (getattr(made, "name", None) or repr(made))
    return made


@dataclass(frozen=True)
class Row:
    """A public class, and how it is used.

    Args:
        label: its name in the ids of tests.
        cls: the class.
        state: returns a plain value that describes an object, and changes nothing.
        uses: each gets a new object.
        arguments: those of the constructor.
        keywords: those of the constructor.
        make: takes the place of `construct`.
        is_async: whether the uses need an event loop.
        stopped: the default for its uses.
        hold: returns a context manager that holds something, which ends with the session.
        hooks: a mixin that overrides the methods that the standard library lets a subclass override.
        exempt: by situation, or for "shared" or "private" objects, why that cannot apply.

    """

    label: str
    cls: type
    state: Callable[[Any], Any]
    uses: Sequence[Use]
    _: KW_ONLY
    arguments: Sequence[Any] = ()
    keywords: Mapping[str, Any] = field(default_factory=dict)
    make: Callable[..., Any] = construct
    is_async: bool = False
    stopped: Stopped = Stopped.EITHER
    hold: Callable[[Any], Any] | None = None
    hooks: type | None = None
    exempt: Mapping[str, str] = field(default_factory=dict)


_numbers = itertools.count()


@dataclass(frozen=True)
class Subject:
    """The private objects of a row, or its shared ones."""

    row: Row
    is_private: bool

    @property
    def sharing(self) -> str:
        return "private" if self.is_private else "shared"

    def __str__(self) -> str:
        return f"{self.row.label}-{self.sharing}"

    def make(self, cls: type | None = None, name_bytes: int = 0, name_type: type = str) -> Any:
        """Return a new object, of the row's class unless another is given."""
        row = self.row
        name = None if self.is_private else name_type(f"{os.getpid()}-{next(_numbers)}-".ljust(name_bytes, "n"))
        return row.make(cls or row.cls, name, *row.arguments, **row.keywords)
