# SPDX-License-Identifier: Apache-2.0
"""The model of an object of a user's class: that class itself, run as plain Python.

Each call is atomic, and a waiting call goes on when its guard holds. `@at` methods and `then` are not modelled.
"""

from __future__ import annotations

import pickle
from importlib import import_module
from operator import attrgetter
from typing import Any, Final

from dthreading.testing.history.models.model import Answers, Model
from dthreading.testing.history.recorded import Call, Error
from dthreading.wire.classes import marks

__all__ = ["Replicated", "name_of"]

CLASSES: Final[dict[str, type]] = {}
"""The classes by name. Watched ones are registered here, since their modules may not be importable by name."""


def name_of(shared: type) -> str:
    """Registers a replicated class, and returns its name in a history."""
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
    """Its arguments are the name of the class, and the arguments of its constructor."""

    def __init__(self, name: str, given: Any = (), named: Any = ()) -> None:
        super().__init__()
        if name not in CLASSES:
            module, _, inner = name.partition(":")  # `pkgutil.resolve_name` refuses a module such as "my-app"
            CLASSES[name] = plain_class(attrgetter(inner)(import_module(module)))
        self._cls = CLASSES[name]
        self._instance = self._cls(*given, **dict(named))
        self._left = marked(self._cls, "left")

    def initial(self) -> bytes:
        return _frozen(self._instance)

    def answers(self, state: bytes, call: Call, part: str) -> Answers:
        instance = self._thawed(state)
        function = getattr(type(instance), call.operation)
        marks.present.caller = call.session
        try:
            if not _may_go_on(instance, function, call.arguments):
                yield Error("TimeoutError"), state  # if it had a timeout; else it blocks
                return
            answer = function.__get__(instance)
            answer = answer(*call.arguments) if callable(answer) else answer
        except Exception as error:  # noqa: BLE001 - the caller gets it, and nothing has changed
            yield Error(type(error).__name__), state
            return
        finally:
            marks.present.caller = ""
        yield None if answer is instance else answer, _frozen(instance)

    def ended(self, state: bytes, session: str) -> tuple[bytes, ...]:
        instance = self._thawed(state)
        for name in self._left:
            getattr(instance, name)(session)
        return (_frozen(instance),) if self._left else (state,)

    def _thawed(self, state: bytes) -> Any:
        instance: Any = object.__new__(self._cls)
        vars(instance).update(pickle.loads(state))  # noqa: S301 - of this process
        return instance


def _may_go_on(instance: Any, function: Any, arguments: tuple[Any, ...]) -> bool:
    """Whether the method's guard holds. A guard takes arguments of the method by name."""
    guard = getattr(function, "__dict__", {}).get("when")
    if guard is None:
        return True
    names, taken = function.__code__.co_varnames, guard.__code__.co_varnames[1 : guard.__code__.co_argcount]
    return bool(guard(instance, *(arguments[names.index(name) - 1] for name in taken)))


class _Frozen(bytes):
    """An object's pickled attributes, which a report shows unpickled."""

    __slots__ = ()

    def __repr__(self) -> str:
        return repr(pickle.loads(self))  # noqa: S301 - of this process


def _frozen(instance: Any) -> bytes:
    return _Frozen(pickle.dumps(vars(instance)))
