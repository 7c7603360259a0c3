# SPDX-License-Identifier: Apache-2.0
"""Finds the state that a class's `__init__` always makes. An object that is back in that state can be dropped, since
making it again changes nothing. That is not so if `__init__` reads the clock, a file or a random number, so it is
watched while it runs, and stopped before the first call of anything like that.
"""

from __future__ import annotations

import gc
import sys
from types import FrameType
from typing import Any, Final

from replicas.classes.class_loader import PURE, Loaded
from replicas.classes.images import Image
from replicas.classes.library import Count, Cycle, constant_copy

__all__ = ["INITIAL_BYTES_MAX", "initial_image"]

INITIAL_BYTES_MAX: Final = 4 * 1024
"""A larger state is not compared with the initial one, since making that again may take long."""

_PURE_MODULES: Final = frozenset({"builtins", "thread", "weakrefset", "sre", "attr", "attrs", "types", *PURE})
_IMPURE_BUILTINS: Final = frozenset({"id", "input", "print", "hash"})
_PURE_STAND_INS: Final = frozenset(one.__code__ for one in (constant_copy, Count.__init__, Cycle.__init__))


class _Impure(BaseException):
    """Stops `__init__`."""


def initial_image(loaded: Loaded, made_of: bytes) -> bytes | None:
    """The image of a new object with those arguments; None if another new one might differ from it."""
    calls: list[object] = []

    def watch(frame: FrameType, event: str, function: Any) -> None:
        if (event == "call" and not _is_pure_code(frame, loaded)) or (event == "c_call" and not _is_pure(function)):
            calls.append(function)
            raise _Impure

    image, profiler, collects = Image(loaded), sys.getprofile(), gc.isenabled()
    try:
        arguments, named = loaded.data.loads(made_of)
        gc.disable()  # else the finalizers of other objects would be watched too
        sys.setprofile(watch)
        try:
            image.me = loaded.cls(*arguments, **named)
        finally:
            sys.setprofile(profiler)
            if collects:
                gc.enable()
        image.capture()
    except MemoryError:
        raise
    except (_Impure, Exception):  # noqa: BLE001 - whatever the user's code raises
        return None
    return None if calls else image.root


def _is_pure_code(frame: FrameType, loaded: Loaded) -> bool:
    module = frame.f_globals.get("__name__") or "builtins"  # a generated method may have none
    is_users = module in loaded.modules or module.startswith("namedtuple_")
    return is_users or frame.f_code in _PURE_STAND_INS or _is_pure_module(module)


def _is_pure(function: Any) -> bool:
    """The same for a function or method that is written in C."""
    owner = function.__self__
    module = function.__module__ or (owner if isinstance(owner, type) else type(owner)).__module__
    if function is sys.setprofile:
        return True
    return _is_pure_module(module) and not (module == "builtins" and function.__name__ in _IMPURE_BUILTINS)


def _is_pure_module(name: str) -> bool:
    return name.partition(".")[0].lstrip("_") in _PURE_MODULES
