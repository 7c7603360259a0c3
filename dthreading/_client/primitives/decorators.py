# SPDX-License-Identifier: Apache-2.0
"""Locks and semaphores as decorators, and the check that a function's body really runs while the lock is held."""

import functools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Final

from dthreading._system.modules.lazy_import import loading

__all__ = ["check_is_function", "holding"]


_SUSPENDED: Final = (GeneratorType, AsyncGeneratorType, AbstractContextManager, AbstractAsyncContextManager)
"""The results of a decorated generator function whose body has not run yet, as with `contextlib.contextmanager`."""


def check_is_function(function: object) -> None:
    """Raises TypeError for what a wrapper function cannot replace: a descriptor, a class or something not callable."""
    if isinstance(function, staticmethod | classmethod | property):
        raise TypeError(f"a lock decorates the function itself: write it below @{type(function).__name__}")
    if isinstance(function, type) or not callable(function):
        raise TypeError(f"a lock decorates a function, not {function!r}; to acquire it, use `with` or acquire()")


def holding[**P, R](lock: AbstractContextManager[object], function: Callable[P, R]) -> Callable[P, R]:
    """Wraps `function` so that each call runs inside `with lock:`.

    Raises:
        TypeError: it is not a function, or its body would run after the call has returned. If another decorator hides
            a coroutine or generator function, the error is raised only when the wrapper is called.

    """
    check_is_function(function)
    if _suspends(function):
        raise _unprotected_body_error(function)
    # Another decorator may run the generator to its end, which is safe. Only the result of a call shows whether it has.
    hides_generator = _suspends(function, unwrap=True)

    # `pool_jobs` recognises this wrapper's frames by the name `locked`.
    @functools.wraps(function)
    def locked(*arguments: P.args, **keywords: P.kwargs) -> R:
        with lock:
            result = function(*arguments, **keywords)
        if isinstance(result, CoroutineType):
            result.close()  # avoids the warning that it was never awaited
            raise _unprotected_body_error(function)
        if hides_generator and isinstance(result, _SUSPENDED):
            raise _unprotected_body_error(function)
        return result

    return locked


def _suspends(function: Callable[..., object], *, unwrap: bool = False) -> bool:
    """Whether `function`, or its `__call__` method, is a coroutine function or a generator function.

    With `unwrap`, the function beneath any other decorators is examined.
    """
    with loading():
        import inspect  # noqa: PLC0415 - it is slow to import, and only decorators need it

    checks = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    call_method = type(function).__call__
    if unwrap:
        function = inspect.unwrap(function)
    return any(check(candidate) for check in checks for candidate in (function, call_method))


def _unprotected_body_error(function: object) -> TypeError:
    return TypeError(
        f"a lock cannot decorate {getattr(function, '__qualname__', function)}: the body of a coroutine or generator"
        " runs after the call has returned and the lock was released. Use `with` inside a generator, and a lock of"
        " dthreading.asyncio for a coroutine"
    )
