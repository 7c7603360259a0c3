# SPDX-License-Identifier: Apache-2.0
"""What a replicated class says of its methods, and what they may ask. The decorators only leave marks: a class without
`@replicated`, and one that runs in a test of its own, is plain Python.

Stored data names this module, so it cannot be renamed.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, Generic, ParamSpec, TypeVar

__all__ = [
    "Later",
    "at",
    "caller",
    "is_public",
    "left",
    "parameters_of",
    "present",
    "reads",
    "signature_of",
    "then",
    "when",
]

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def when(guard: Callable[..., object]) -> Callable[[F], F]:
    """The caller of this method waits until `guard` is true.

        @when(lambda self: self.waiting)
        def take(self) -> str: ...

    The guard is asked in the group, again after each call that has changed the object. It may take arguments of the
    method, by their names: `@when(lambda self, job: job in self.done)`.
    """

    def mark(method: F) -> F:
        method.__dict__["when"] = guard
        return method

    return mark


def reads(method: F) -> F:
    """The method changes nothing, so it is answered without an entry in the log. A call that changes something
    all the same has one.
    """
    method.__dict__["reads"] = True
    return method


def left(method: F) -> F:
    """Called by itself when a process that has called the object is gone, with what `caller()` was in its calls."""
    method.__dict__["left"] = True
    return method


def at(moment: Callable[[Any], float | datetime | None]) -> Callable[[F], F]:
    """Called by itself when it is `moment(self)`, a datetime or seconds as `time.time()` has them; None: not at all.

    @at(lambda self: min(self.ends.values(), default=None))
    def _late(self) -> None: ...

    """

    def mark(method: F) -> F:
        method.__dict__["at"] = moment
        return method

    return mark


class _Present:
    """Who calls."""

    caller = ""
    was_asked = False


present = _Present()


def caller() -> str:
    """The process that calls: the number of its session, as `dthreading locks` shows it. All its threads have the
    same, and it has another one when its session was lost.
    """
    present.was_asked = True
    return present.caller


class Later(Generic[T]):
    """What a method returns whose caller goes on waiting at another one."""

    def __init__(self, method: Callable[..., T], arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
        self.method = method
        self.arguments = arguments
        self.named = named


def then(method: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
    """The same caller goes on waiting at that method, and gets what it returns."""
    later: Any = Later(method, arguments, named)
    return later  # type: ignore[no-any-return]


_OPERATORS: Final = "add sub mul truediv floordiv mod divmod pow and or xor lshift rshift matmul".split()  # noqa: SIM905
_OTHERS: Final = """enter exit len iter next reversed contains getitem setitem delitem lt le gt ge bool int float index
    str call neg pos invert abs round floor ceil trunc bytes complex""".split()  # noqa: SIM905
_CALLED: Final = frozenset(
    f"__{name}__" for name in (*_OTHERS, *(f"{way}{name}" for way in ("", "r", "i") for name in _OPERATORS))
)


def is_public(name: str) -> bool:
    """Whether callers may call it, also by what Python makes of `config["port"]` or `count += 1`. The other special
    methods say something of the proxy, or begin the object.
    """
    return not name.startswith("_") or name in _CALLED


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Its signature, also where its annotations name what is not there."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def parameters_of(method: Callable[..., Any]) -> list[inspect.Parameter]:
    """Those behind `self`. A call travels as one value for each."""
    found = list(signature_of(method).parameters.values())
    return found if found and found[0].kind is inspect.Parameter.VAR_POSITIONAL else found[1:]
