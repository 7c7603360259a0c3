# SPDX-License-Identifier: Apache-2.0
"""Makes locks and semaphores for threads usable in `with` statements and as decorators, with or without a timeout.

An interrupt, such as Ctrl-C, must not leave a lock held. An `acquire` that is interrupted holds nothing, so the entry
of a block needs only to make no further call after it. The exit is harder, since the interrupt may come before, during
or after the release, and a second release would free somebody else's hold. So `WithBlock.__exit__` first asks the
implementation for its state (`before_exit`). After an interrupt, `exit_interrupted` compares that state with the
present one, and releases only if that has not happened yet.

The interrupt still reaches the caller. An error of the release never hides an error of the block's body.
"""

import functools
from _thread import TIMEOUT_MAX
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Final, NoReturn
lazy from types import TracebackType

from dthreading._client.handles.arguments import ThreadsOnly
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.process.logger import logger
from dthreading._system.modules.lazy_import import loading
from dthreading.errors import Busy, DThreadingError, LockLost, OutcomeUnknown

# --- decorators

_SUSPENDED: Final = (GeneratorType, AsyncGeneratorType, AbstractContextManager, AbstractAsyncContextManager)
"""The results of a decorated generator function whose body has not run yet, as with `contextlib.contextmanager`."""


def check_is_function(function: object) -> None:
    """Raises TypeError if a wrapper function cannot replace the argument: a descriptor, a class, or no callable."""
    if isinstance(function, staticmethod | classmethod | property):
        raise TypeError(f"a lock decorates the function itself: write it below @{type(function).__name__}")
    if isinstance(function, type) or not callable(function):
        raise TypeError(f"a lock decorates a function, not {function!r}; to acquire it, use `with` or acquire()")


def decorate_with_lock[**P, R](lock: AbstractContextManager[object], function: Callable[P, R]) -> Callable[P, R]:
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

    # `process.stacks` recognises this wrapper's frames by the name `locked`.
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


# --- `with` and `within`

forwarding_releases: Final[dict[type, object]] = {}
"""By class, the `release` methods that only call the implementation's. A subclass's or a mock's may do more."""


class WithBlock(ThreadsOnly):
    """The base of locks and semaphores as context managers and decorators.

    It calls the handle's own `acquire` and `release`, which a subclass may override.
    """

    __slots__ = ()

    _dthreading_impl: Any
    acquire: Callable[..., bool]
    release: Callable[..., None]

    def within(self, seconds: float | None) -> Within:
        """Return a context manager that acquires the lock within `seconds`, or raises `Busy`.

        For example, `with lock.within(5):` runs its block only if it gets the lock within five seconds. The result also
        works as a decorator.

        Args:
            seconds: The maximum number of seconds to wait. With 0, the lock is acquired only if it is free. With None,
                the wait has no limit.

        Raises:
            Busy: The `with` statement did not acquire the lock in time. Its block has not run.
            ValueError: `seconds` is negative.

        """
        return Within(self, seconds)

    def __call__[**P, R](self, function: Callable[P, R], /) -> Callable[P, R]:
        """Decorate a function, so that each call of it runs inside `with` this object.

        Raises:
            TypeError: it is a coroutine function or a generator function, whose body would run after the release.

        """
        return decorate_with_lock(self, function)

    def __enter__(self) -> bool:
        return self.acquire()  # no call may follow: an interrupt could come there, and leave it held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        before = None
        try:
            # Needs no deeper stack than `__enter__`: a RecursionError in the release would leave the lock held.
            before = self._dthreading_impl.before_exit()
            self.release()
        except BaseException as raised:
            if not isinstance(raised, DThreadingError | RecursionError):  # a signal handler may raise anything
                self._dthreading_impl.exit_interrupted(before, self.release)
            # The body's error takes precedence, except over the likes of KeyboardInterrupt and SystemExit.
            if kind is None or not isinstance(raised, Exception):
                raise
            log_failed_exit(self._dthreading_impl.label, raised, kind)

    _dthreading_exit = __exit__  # for `exit_of`


class Releasable(WithBlock):
    """The base of the implementations of locks and semaphores, with the methods that `with` needs of them.

    It is a context manager itself, for a block that has outlived its handle.
    """

    exit: Any = None
    """The `__exit__` of a private lock, which cannot be interrupted. If it is None, `with` uses that of `WithBlock`."""

    @property
    def _dthreading_impl(self) -> Releasable:
        return self

    @property
    def label(self) -> object:
        """Identifies the lock or semaphore in a message. Unlike `repr`, it makes no call to the group."""
        raise NotImplementedError

    def before_exit(self) -> object:
        """Returns the state from which `exit_interrupted` can tell whether the release has happened.

        It may raise to prevent the release, as in a forked child that leaves its parent's `with` block.
        """

    def exit_interrupted(self, before: Any, release: Callable[[], object]) -> None:
        """Completes an interrupted `__exit__`. `before` is None if `before_exit` had not returned yet."""

    def release_quietly(self, release: Callable[[], object] | None = None) -> None:
        """Releases after an interrupt. Errors are only logged, since the interrupt must reach the caller."""
        try:
            (release or self.release)()
        except Exception:
            logger.warning("%s could not be given back after an interrupt", self.label, exc_info=True)


def exit_of(lock: WithBlock) -> Any:
    """Returns the library's `__exit__` for that lock or semaphore, even if a subclass has overridden `__exit__`."""
    impl = lock._dthreading_impl
    if impl.exit is not None:
        return impl.exit
    if forwarding_releases.get(cls := type(lock)) is cls.release:  # the handle would add only time
        return impl.__exit__
    return lock._dthreading_exit  # noqa: SLF001 - the underscore is for users


class Within(ThreadsOnly):
    """The result of `lock.within(seconds)`. It has no state, so it can be reused, also by several threads at once."""

    __slots__ = ("_lock", "_seconds")

    def __init__(self, lock: WithBlock, seconds: float | None) -> None:
        self._lock = lock
        self._seconds = within_seconds(seconds)

    def __enter__(self) -> bool:
        # As in `WithBlock.__enter__`, nothing follows a grant.
        if self._seconds is None:
            return self._lock.acquire() or self._raise_busy()
        if self._seconds == 0:
            return self._lock.acquire(False) or self._raise_busy()
        return self._lock.acquire(True, self._seconds) or self._raise_busy()

    def _raise_busy(self) -> NoReturn:
        raise busy(self._lock._dthreading_impl.label, self._seconds)

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        # A method would let an interrupt in. A subclass's `__exit__` is bypassed, as its `__enter__` was.
        __exit__ = Forwarded(lambda self: exit_of(self._lock))

    def __bool__(self) -> NoReturn:
        raise TypeError("within() acquires nothing by itself: use it in a `with` statement, or call acquire()")

    def __call__[**P, R](self, function: Callable[P, R], /) -> Callable[P, R]:
        """Decorate a function, as the lock itself does. A call raises `Busy` if the lock is not acquired in time."""
        return decorate_with_lock(self, function)

    def __repr__(self) -> str:
        return f"<{self._lock._dthreading_impl.label} within {self._seconds} s>"


def log_failed_exit(lock: object, failure: Exception, kind: type[BaseException]) -> None:
    """Logs the error of the release that ends a block whose body has raised `kind`. A lost hold needs no traceback."""
    if not isinstance(failure, LockLost):
        logger.warning("%s was not released properly after an error in its body", lock, exc_info=failure)
    elif not issubclass(kind, LockLost | OutcomeUnknown):  # these report the loss themselves
        logger.warning("%s was not released properly after an error in its body: %s", lock, str(failure))


def within_seconds(seconds: float | None) -> float | None:
    """Checks the argument of `within`, and returns it as a float, or None for no limit."""
    if seconds is None:
        return None
    if not hasattr(seconds, "__float__"):
        raise TypeError(f"within() takes a number of seconds, not {type(seconds).__name__}")
    if not float(seconds) >= 0:  # also NaN
        raise ValueError(f"within() takes a non-negative number of seconds, not {seconds!r}")
    if seconds < TIMEOUT_MAX:
        return float(seconds)
    return None


def busy(lock: object, seconds: float | None) -> Busy:
    """Returns the error for a lock that `within(seconds)` could not acquire."""
    if seconds:
        return Busy(f"{lock} was not acquired within {seconds:g} s")
    return Busy(f"{lock} is not free")


# --- several permits of a semaphore at once


def check_release_takes_count(release: Callable[..., object]) -> None:
    """Raises TypeError for a subclass's `release` without `n`, with which a block would keep its permits for ever."""
    if str(getattr(release, "__module__", "")).startswith("dthreading."):
        return
    with loading():
        import inspect  # noqa: PLC0415 - it is slow to import, and only subclasses need it
        from annotationlib import Format  # noqa: PLC0415

    try:
        inspect.signature(release, annotation_format=Format.STRING).bind(2)
    except TypeError:
        name = getattr(release, "__qualname__", "release")
        raise TypeError(f"{name} needs a parameter n, to release several permits") from None


class SeveralPermits(Releasable):
    """Makes `n` permits of a semaphore look like one lock, which `within(n=...)` acquires and releases."""

    def __init__(self, semaphore: Any, n: int) -> None:
        check_release_takes_count(semaphore.release)
        self._semaphore = semaphore
        self._n = n

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquires all of them, or none."""
        is_acquired: bool = self._semaphore.acquire(blocking, timeout, n=self._n)
        return is_acquired

    def release(self) -> None:
        self._semaphore.release(self._n)

    @property
    def label(self) -> str:
        return f"{self._semaphore._dthreading_impl.label} (n={self._n})"

    def before_exit(self) -> object:
        return self._semaphore._dthreading_impl.before_exit()

    def exit_interrupted(self, before: object, release: Callable[[], object]) -> None:
        self._semaphore._dthreading_impl.exit_interrupted(before, release)
