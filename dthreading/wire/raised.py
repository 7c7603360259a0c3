# SPDX-License-Identifier: Apache-2.0
"""Pickles an exception so that it is unpickled with the same state, cause and context.

Pickle calls the class with `args`, which fails if `__init__` takes something else, and it drops the cause. So an
exception is copied like any other object: made without `__init__`, and then given its state. The pickle names only the
standard library, so released clients read it, unless the class has its own `__setstate__` or `__setattr__`.

Stored data names this module, so it cannot be renamed.
"""

from __future__ import annotations

import copyreg
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

__all__ = ["give", "reduced", "runs_code_on_load"]

_PICKLE_HOOKS: Final = ("__reduce__", "__reduce_ex__", "__setstate__")
"""The methods by which a class controls its own pickling."""

_SKIPPED: Final = frozenset(
    {"args", "message", "exceptions", "__dict__", "__weakref__", "__traceback__"}
    | {"__cause__", "__context__", "__suppress_context__"}
    | {"obj"}  # of an AttributeError: anything, sockets and locks too; CPython leaves it out of pickles as well
)
"""Fields of the built-in classes that are not copied one by one."""


def runs_code_on_load(cls: type[BaseException]) -> bool:
    """Whether code of the class runs when its pickle is loaded: only a trial can tell whether that works."""
    return _has_own(cls, *_PICKLE_HOOKS, "__setattr__")


def reduced(error: BaseException, *, with_context: bool) -> str | tuple[Any, ...]:
    """What `__reduce_ex__` would return, plus the cause and, with `with_context`, the context if a traceback would show
    it.
    """
    links: dict[str, Any] = {}
    if error.__cause__ is not None:
        links["__cause__"] = error.__cause__
    if with_context and error.__context__ is not None and not error.__suppress_context__:
        links["__context__"] = error.__context__
    if error.__suppress_context__ or "__cause__" in links:
        links["__suppress_context__"] = error.__suppress_context__
    cls = type(error)
    if _has_own(cls, *_PICKLE_HOOKS):
        return _with_links(error, links)
    made_by = _builtin(cls).__new__
    state = {"args": error.args, **_fields(error), **vars(error), **links}
    make = copyreg.__newobj__ if cls.__new__ is made_by else made_by  # type: ignore[attr-defined]
    # A group's `args` are what its class was called with, which its own `__new__` may have read in its own way.
    made_of = (error.message, error.exceptions) if isinstance(error, BaseExceptionGroup) else error.args
    if _has_own(cls, "__setattr__"):  # a frozen dataclass
        return make, (cls, *made_of), (None, state), None, None, give
    return make, (cls, *made_of), state


def give(error: BaseException, state: tuple[Any, dict[str, Any]]) -> None:
    """Called when the pickle is loaded. `state`: that for the class's `__setstate__`, and attributes to
    set directly.
    """
    own, given = state
    if own is not None:
        error.__setstate__(own)
    for name, value in given.items():
        BaseException.__setattr__(error, name, value)


def _with_links(error: BaseException, links: dict[str, Any]) -> str | tuple[Any, ...]:
    """The class's own reduction, with cause and context added."""
    reduction = error.__reduce_ex__(5)
    has_own_state = _has_own(type(error), "__setstate__")
    if "__notes__" in vars(error) and not has_own_state:
        links["__notes__"] = error.__notes__
    if isinstance(reduction, str) or not links:
        return reduction
    make, arguments, state, *rest = (*reduction, None)[: max(3, len(reduction))]
    if any(rest):
        raise TypeError("its __reduce__ says more than a state, which leaves no place for its cause")
    if has_own_state:
        return make, arguments, (state, links), None, None, give
    return make, arguments, {**(state or {}), **links}


def _has_own(cls: type, *names: str) -> bool:
    base = _builtin(cls)
    return any(getattr(cls, name) is not getattr(base, name) for name in names)


def _builtin(cls: type) -> Any:
    """The built-in exception that determines the class's memory layout."""
    while cls.__module__ != "builtins":
        assert cls.__base__ is not None
        cls = cls.__base__
    return cls


def _fields(error: BaseException) -> dict[str, Any]:
    """What it keeps outside of its `__dict__`: an OSError's errno, and `__slots__`."""
    found: dict[str, Any] = {}
    for cls in type(error).__mro__[:-1]:  # `object` has but the `__class__`
        for name, field in vars(cls).items():
            if name in _SKIPPED or not isinstance(field, MemberDescriptorType | GetSetDescriptorType):
                continue
            try:
                value = field.__get__(error)
            except AttributeError:
                continue
            # Skip None: an OSError prints its `filename` once that is set, even to None.
            if value is not None or cls.__module__ != "builtins":
                found.setdefault(name, value)
    return found
