# SPDX-License-Identifier: Apache-2.0
"""The model of an object of a user's own class is that class, run plainly.

Each call is atomic, and a waiting call goes on when its guard holds. `@at` methods and `then` are not modelled.
"""

from __future__ import annotations

import pickle
import pkgutil
from typing import Any, Final

from dthreading.testing.history.models.model import Answers, Model
from dthreading.testing.history.recorded import Call, Error
from dthreading.wire.classes import marks

__all__ = ["Replicated", "name_of"]

CLASSES: Final[dict[str, type]] = {}
"""Those that were watched here: a class may be of a module that cannot be imported by its name."""


def name_of(shared: type) -> str:
    """What a history calls a replicated class."""
    plain = plain_class(shared)
    if marked(plain, "at"):
        raise TypeError(f"{plain.__name__} does something by itself (@at), which no model knows the moment of")
    name = f"{plain.__module__}:{plain.__qualname__}"
    CLASSES[name] = plain
    return name


def marked(cls: type, mark: str) -> list[str]:
    """The names of its methods that have this mark."""
    return [name for name in dir(cls) if mark in getattr(getattr(cls, name), "__dict__", ())]


def plain_class(shared: Any) -> type:
    """The class as its author wrote it, without the group."""
    plain: type = shared._shared_known.cls  # noqa: SLF001 - the underscore is for users
    return plain


class Replicated(Model):
    """See above. Its arguments are the name of the class, and what that was called with."""

    def __init__(self, name: str, given: Any = (), named: Any = ()) -> None:
        super().__init__()
        if name not in CLASSES:
            CLASSES[name] = plain_class(pkgutil.resolve_name(name))
        self._cls = CLASSES[name]
        self._begin = self._cls(*given, **dict(named))
        self._left = marked(self._cls, "left")

    def initial(self) -> bytes:
        return _frozen(self._begin)

    def answers(self, state: bytes, call: Call, part: str) -> Answers:
        me = self._thawed(state)
        function = getattr(type(me), call.operation)
        marks.present.caller = call.session
        try:
            if not _may_go_on(me, function, call.arguments):
                yield Error("TimeoutError"), state  # where it was given a time; else it waits
                return
            answer = function.__get__(me)
            answer = answer(*call.arguments) if callable(answer) else answer
        except Exception as error:  # noqa: BLE001 - the caller gets it, and nothing has changed
            yield Error(type(error).__name__), state
            return
        finally:
            marks.present.caller = ""
        yield None if answer is me else answer, _frozen(me)

    def ended(self, state: bytes, session: str) -> tuple[bytes, ...]:
        me = self._thawed(state)
        for name in self._left:
            getattr(me, name)(session)
        return (_frozen(me),) if self._left else (state,)

    def _thawed(self, state: bytes) -> Any:
        me: Any = object.__new__(self._cls)
        vars(me).update(pickle.loads(state))  # noqa: S301 - of this process
        return me


def _may_go_on(me: Any, function: Any, arguments: tuple[Any, ...]) -> bool:
    """Whether its guard holds, which takes arguments of the method by their names."""
    guard = getattr(function, "__dict__", {}).get("when")
    if guard is None:
        return True
    names, taken = function.__code__.co_varnames, guard.__code__.co_varnames[1 : guard.__code__.co_argcount]
    return bool(guard(me, *(arguments[names.index(name) - 1] for name in taken)))


class _Frozen(bytes):
    """What is on `self`, which people may want to read in a report."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr(pickle.loads(self))  # noqa: S301 - of this process


def _frozen(me: Any) -> bytes:
    return _Frozen(pickle.dumps(vars(me)))
