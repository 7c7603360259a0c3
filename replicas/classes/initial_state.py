# SPDX-License-Identifier: Apache-2.0
"""Finds the state that a class's `__init__` always makes.

An object that is back in its initial state can be dropped, since constructing it again gives the same state. This holds
only if `__init__` is *pure*: it does not use the clock, a file or a random number. So `__init__` runs under a profile
function, which stops it before its first call of anything that is not known to be pure.

A profile function does not see calls of classes written in C, or calls from C to C, as in `map(id, items)`. Those count
as pure.
"""

import gc
import sys
from types import BuiltinFunctionType, FrameType
from typing import Final

from replicas.classes.class_loader import LoadedProgram
from replicas.classes.images import Image
from replicas.classes.library import Count, Cycle, constant_copy
from replicas.classes.program_modules import PURE

__all__ = ["INITIAL_BYTES_MAX", "initial_image"]

INITIAL_BYTES_MAX: Final = 4 * 1024
"""A larger state is not compared with the initial one, since making that again may take long."""

_PURE_MODULES: Final = frozenset({"builtins", "thread", "weakrefset", "sre", "attr", "attrs", "types", *PURE})
"""The top-level packages whose functions may be called, without leading underscores."""

_IMPURE_BUILTINS: Final = frozenset({"id", "input", "print", "hash"})
"""The functions of `builtins` that do I/O, or whose results differ between processes. `open` belongs to `io`."""

_PURE_STAND_INS: Final = frozenset(function.__code__ for function in (constant_copy, Count.__init__, Cycle.__init__))
"""The code of those functions in `library.py` that may be called."""


class _Impure(BaseException):
    """Stops `__init__`. It is a BaseException, so that the user's `except Exception` does not catch it."""


def initial_image(loaded: LoadedProgram, encoded_arguments: bytes) -> bytes | None:
    """The pickled state of a new instance; None if its constructor is impure or fails."""
    is_pure = True  # a flag as well, since `__init__` may catch the exception

    def watch(frame: FrameType, event: str, function: BuiltinFunctionType) -> None:
        """The profile function. `function` is a builtin only for the events of C calls, and unused otherwise."""
        nonlocal is_pure
        calls_impure_python = event == "call" and not _is_pure_code(frame, loaded)
        calls_impure_c = event == "c_call" and not _is_pure_builtin(function)
        if calls_impure_python or calls_impure_c:
            is_pure = False
            raise _Impure

    image = Image(loaded)
    profiler = sys.getprofile()
    was_gc_enabled = gc.isenabled()
    try:
        arguments, named = loaded.codec.loads(encoded_arguments)
        gc.disable()  # else the finalizers of other objects would be watched too
        sys.setprofile(watch)
        try:
            image.user_object = loaded.cls(*arguments, **named)
        finally:
            sys.setprofile(profiler)
            if was_gc_enabled:
                gc.enable()
        image.capture()
    except MemoryError:
        raise
    except _Impure, Exception:  # noqa: BLE001 - whatever the user's code raises
        return None
    if not is_pure:
        return None
    return image.root


def _is_pure_code(frame: FrameType, loaded: LoadedProgram) -> bool:
    """Whether this Python function may be entered. The user's own always may, since its calls are checked too."""
    module = frame.f_globals.get("__name__") or "builtins"  # a generated method may have none
    # The generated `__new__` of a named tuple has the module name "namedtuple_CLASS".
    is_users = module in loaded.modules.by_name or module.startswith("namedtuple_")
    return is_users or frame.f_code in _PURE_STAND_INS or _is_pure_module(module)


def _is_pure_builtin(function: BuiltinFunctionType) -> bool:
    """Whether this function or method, which is written in C, may be called."""
    if function is sys.setprofile:  # the call that ends the watching
        return True
    module = function.__module__
    if not module:  # a method
        owner = function.__self__
        cls = owner if isinstance(owner, type) else type(owner)
        module = cls.__module__
    if module == "builtins" and function.__name__ in _IMPURE_BUILTINS:
        return False
    return _is_pure_module(module)


def _is_pure_module(name: str) -> bool:
    package, _, _ = name.partition(".")
    return package.lstrip("_") in _PURE_MODULES  # `_heapq` is the C part of `heapq`
