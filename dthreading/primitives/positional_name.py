# SPDX-License-Identifier: Apache-2.0
"""A helpful error for `Lock("orders")`. The standard library has another argument in that place, or none, so a name
must be given by keyword.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar

__all__ = ["named_by_keyword", "not_taken"]

Init = TypeVar("Init", bound=Callable[..., None])


def named_by_keyword(init: Init) -> Init:
    """Decorates an `__init__` that has `name=` and never takes a string as its first argument."""

    @functools.wraps(init)
    def __init__(self: object, *arguments: Any, **named: Any) -> None:  # noqa: N807 - `naming` looks for constructors
        if arguments and isinstance(arguments[0], str):
            raise TypeError(_instead(type(self).__name__, init, arguments[0]))
        init(self, *arguments, **named)

    return __init__  # type: ignore[return-value]  # it takes whatever `init` takes


def not_taken(instance: object, given: Any) -> TypeError:
    """The error for a positional argument to a class that takes nothing but `name=`."""
    cls = type(instance)
    if isinstance(given, str):
        return TypeError(_instead(cls.__name__, cls.__init__, given))
    return TypeError(f"{cls.__name__}() takes no arguments but name=")


def _instead(kind: str, init: Callable[..., None], given: str) -> str:
    """The message that shows the right call."""
    import inspect  # noqa: PLC0415 - slow to import, and needed only for this error

    _, first, *others = inspect.signature(init).parameters.values()
    if first.kind is first.VAR_POSITIONAL:
        return f"{kind}({given!r}): to name it, write {kind}(name={given!r})"
    takes = "" if first.kind is first.KEYWORD_ONLY else f"the first argument is its {first.name}; "
    needed = "".join(f"{each.name}, " for each in (first, *others) if each.default is each.empty)
    return f"{kind}({given!r}): {takes}to name it, write {kind}({needed}name={given!r})"
