# SPDX-License-Identifier: Apache-2.0
"""Checks and converts the arguments that programs pass to constructors and methods.

The standard library accepts more than the group does, such as the float `4 / 2` for a count, so values are normalized
here. This module also makes the errors for two common mistakes: `Lock("orders")` without the keyword `name=`, and
`async with` on an object for threads.
"""

import functools
import math
import operator
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final
lazy import inspect
lazy from annotationlib import Format

from dthreading._client.process.logger import logger
from dthreading._system.unpatched import TIMEOUT_MAX
from dthreading.wire.identifiers import EDITS, left_out

# --- timeouts

FOR_EVER_S: Final = 10.0 * 365 * 24 * 3600
"""A longer timeout outlasts the process. It is treated as none, so that no timer overflows."""


def timeout_in_seconds(timeout: float | None) -> float | None:
    """Normalizes the stdlib's `timeout=None` argument: None for ever, otherwise at least 0.

    Raises:
        OverflowError: above TIMEOUT_MAX, as in `threading`.
        ValueError: it is NaN.

    """
    if timeout is None:
        return None
    if timeout > TIMEOUT_MAX:
        raise OverflowError("timeout value is too large")
    if timeout > FOR_EVER_S:
        return None
    if math.isnan(timeout):
        raise ValueError("timeout must not be NaN")
    return max(0.0, float(timeout))


# --- counts and sizes, which the group takes only as ints

UNLIMITED: Final = 1 << 53
"""Stands for infinity in counts: never reached, and still exact as a float."""


def as_count(number: float) -> int:
    """Converts a count to an int: 2.0 becomes 2, and infinity becomes UNLIMITED.

    Raises:
        TypeError: it is not a whole number.

    """
    try:
        return operator.index(number)  # type: ignore[arg-type]  # a float raises, and is handled below
    except TypeError:
        if number == math.inf:
            return UNLIMITED
        if not _is_finite(number) or number != math.floor(number):
            raise
        return math.floor(number)


def as_permits(value: float) -> int:
    """Checks the new value of a semaphore as its constructor does, and returns it as an int."""
    if value < 0:
        raise ValueError("semaphore value must be >= 0")
    return as_count(value)


def as_several(n: int) -> int:
    """Checks the number of permits to acquire or release together, and returns it as an int."""
    if n < 1:
        raise ValueError("n must be one or more")
    return as_count(n)


def check_blocking(blocking: object, timeout: float | None) -> None:
    """Checks the positional arguments of a thread's `Semaphore.acquire`."""
    if blocking:
        warn_if_count(blocking)
    elif timeout is not None:
        raise ValueError("can't specify timeout for non-blocking acquire")


_logged_counts: Final[list[float]] = []
"""The count that `warn_if_count` has logged, if any."""


def warn_if_count(blocking: object) -> None:
    """Logs, once in a process, that a semaphore's `acquire(512)` is not the counterpart of `release(512)`."""
    if isinstance(blocking, int | float) and blocking > 1 and not _logged_counts:
        _logged_counts.append(blocking)
        logger.warning(
            "acquire(%s) of a semaphore takes one permit, since its first argument is `blocking`: write acquire(n=%s)"
            " for that many, or acquire(timeout=%s) to limit the wait",
            blocking, blocking, blocking,
        )  # fmt: skip


def as_maxsize(maxsize: float) -> int:
    """`maxsize` as an int, rounded up: 2.5 is 3. Infinity becomes 0, which means no limit.

    Raises:
        TypeError: it is not a number.

    """
    try:
        return operator.index(maxsize)  # type: ignore[arg-type]  # a float raises, and is handled below
    except TypeError:
        if _is_finite(maxsize):
            return math.ceil(maxsize)
        if isinstance(maxsize, float):  # infinity or NaN
            return 0
        raise


def _is_finite(number: float) -> bool:
    """As `math.isfinite`, but returns False for what is not a number."""
    try:
        return math.isfinite(number)
    except TypeError, ValueError:
        return False


# --- a name without its keyword, where the standard library has another argument or none


def named_by_keyword[Init: Callable[..., None]](init: Init) -> Init:
    """Decorates an `__init__`, so that a string as its first argument raises a TypeError that suggests `name=`.

    If the object has a name or is private, the string is not meant as its name, and is left to the `__init__`.
    """

    @functools.wraps(init)
    def __init__(self: object, *arguments: object, **keywords: object) -> None:  # noqa: N807 - `naming` looks for constructors
        if arguments and isinstance(arguments[0], str) and keywords.get("name") is None and not keywords.get("private"):
            raise TypeError(_advice(type(self).__name__, init, arguments[0]))
        init(self, *arguments, **keywords)

    return __init__  # type: ignore[return-value]  # it takes whatever `init` takes


def misplaced_argument(instance: object, argument: object) -> TypeError:
    """Returns the error for a positional argument to a class that takes nothing but `name=`."""
    cls = type(instance)
    if isinstance(argument, str):
        return TypeError(_advice(cls.__name__, cls.__init__, argument))
    return TypeError(f"{cls.__name__}() takes no arguments but name=")


def _advice(kind: str, init: Callable[..., None], name: str) -> str:
    """The message for a call `kind(name)`. It shows the right call, with the other arguments that `init` requires."""
    _, *parameters = inspect.signature(init, annotation_format=Format.STRING).parameters.values()
    if not parameters:  # `init` is a subclass's, and has passed the name to its base
        return f"{kind}: to name it, write super().__init__(name={name!r})"
    first = parameters[0]
    if first.kind is first.VAR_POSITIONAL:  # the class takes no positional argument
        return f"{kind}({name!r}): to name it, write {kind}(name={name!r})"
    explanation = ""
    if first.kind is not first.KEYWORD_ONLY:
        explanation = f"the first argument is its {first.name}; "
    required = ""
    for parameter in parameters:
        if parameter.default is parameter.empty and parameter.kind is not parameter.VAR_KEYWORD:
            required += f"{parameter.name}, "
    return f"{kind}({name!r}): {explanation}to name it, write {kind}({required}name={name!r})"


# --- default values that can be told from an equal argument
#
# `Semaphore(name="s")` accepts whatever value the named object has already, while `Semaphore(1, name="s")` asks for 1.


class _DefaultInt(int):
    """An int whose type shows that the caller has left the argument out."""

    __slots__ = ()


class _DefaultNone:
    """Stands for a None that the caller has left out, since None cannot be subclassed. It prints as None."""

    def __repr__(self) -> str:
        return "None"

    def __bool__(self) -> bool:
        return False


ZERO: Final[int] = _DefaultInt(0)
ONE: Final[int] = _DefaultInt(1)
NONE: Final[Any] = _DefaultNone()
"""Typed as Any, so that it can be the default of any optional parameter."""


def flags_for(*arguments: object) -> int:
    """Returns the flags of a handle (see `wire.identifiers`) that tell the group which arguments were left out.

    The arguments must be in the order in which `Attach` sends them.
    """
    flags = EDITS  # all other arguments were given on purpose
    for position, argument in enumerate(arguments):
        if type(argument) in {_DefaultInt, _DefaultNone}:
            flags |= left_out(position)
    return flags


def plain(argument: Any) -> Any:
    """Replaces ZERO, ONE or NONE by the ordinary value, and returns any other argument unchanged."""
    if type(argument) is _DefaultInt:
        return int(argument)
    if type(argument) is _DefaultNone:
        return None
    return argument


# --- the error for `async with` on a context manager for threads


class _NotAsynchronous(TypeError, AttributeError):
    """A TypeError, as `async with` usually raises, and also an AttributeError, so that `hasattr` stays false."""


class _AsyncRefusal:
    """The descriptor that replaces `__aexit__`, which `async with` looks up first, and raises at that point.

    `__aenter__` is left undefined, since a class with both would count as an `AbstractAsyncContextManager`.
    """

    def __get__(self, instance: object, owner: type[ThreadsOnly]) -> object:
        # A user's subclass may inherit the real method from a later base class.
        subject = owner if instance is None else instance
        inherited = getattr(super(ThreadsOnly, subject), "__aexit__", None)
        if inherited:
            return inherited
        raise _NotAsynchronous(
            "this object is for threads, and does not support `async with`: in a coroutine, use the classes of"
            " `import dthreading.asyncio as asyncio`"
        )


class ThreadsOnly:
    """A base class of the context managers for threads."""

    __slots__ = ()


if not TYPE_CHECKING:  # type checkers should go on rejecting `async with`
    ThreadsOnly.__aexit__ = _AsyncRefusal()
