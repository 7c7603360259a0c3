# SPDX-License-Identifier: Apache-2.0
"""The behaviour of CPython that the client relies on beyond its documentation, and the constructs built on it.

Most of them guard against *interrupts*, the exceptions that a signal handler raises, such as KeyboardInterrupt. CPython
runs a handler when a Python function begins, at a loop's backward jump and after a call, but never inside C code that
does not wait. So in `taken = lock.acquire()`, an interrupt can come after the acquire and before the assignment, and
nobody would release the lock. In `for taken in map(lock.acquire, ...)` it cannot. "Ctrl-C" in ARCHITECTURE.md lists
these places.

The client also relies on the following. Each has a test that runs on every interpreter.

- The methods of `_thread.RLock` that `threading` uses: `_is_owned`, `_release_save` and `_at_fork_reinit`.
- The private attributes of the classes in `threading` and `asyncio`, which are read when a private object is shared.
- `threading._active` and `_limbo`, the tables of threads, which are read without their lock.
- `list.extend` consumes an iterator atomically, also without the GIL (`Grants.take_handover`).
- `os.environ._data`, which constructors read for speed (`config.is_naming_unconfigured`).
- `Process._config` and `process._dangling` of `multiprocessing`, through which children inherit settings and Groups.
"""

import _thread
import functools
import operator
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, MutableSequence
from typing import Any, Final, NamedTuple, cast
from weakref import WeakValueDictionary

CO_OPTIMIZED: Final = 0x1
"""The bit of `co_flags` that functions have, and module and class bodies do not. (`inspect` is slow to import.)"""


def run_uninterrupted(steps: Iterable[Callable[[], object]], results: MutableSequence[Any]) -> None:
    """Calls these C functions and appends their results to `results`. No interrupt can come between the calls.

    `results` must be a list or deque. The caller supplies it, since an interrupt could lose a returned value.
    """
    results.extend(map(operator.call, steps))


exhaust: Final = deque[object](maxlen=0).extend
"""Runs an iterator to its end. If that calls only C functions, no interrupt can come between its steps."""


def strong_copy[K, V](weak: WeakValueDictionary[K, V]) -> dict[K, V]:
    """Copies the live entries. Unlike `items` and `copy`, it does not fail if another thread adds one meanwhile."""
    return {reference.key: value for reference in weak.valuerefs() if (value := reference()) is not None}


class Decisions(dict[str, Any]):
    """Lets racing threads agree without a mutex.

    `decide(question, answer)` proposes an answer, and returns the first that any thread has proposed. It is
    `dict.setdefault` itself, which is atomic also without the GIL.
    """

    __slots__ = ()
    decide = dict[str, Any].setdefault


class Forwarded(property):
    """A property that acts as a method: `fget` returns the callable, so no Python frame precedes its call.

    The property itself is callable too, since `ExitStack` calls `type(manager).__exit__(manager, ...)`.
    """

    def __call__(self, owner: object, *arguments: object) -> Any:
        assert self.fget is not None
        return self.fget(owner)(*arguments)


def forwarded_to[F: Callable[..., None]](attribute: str) -> Callable[[F], F]:
    """Decorates a method without arguments, so that it calls that attribute of its object through C functions alone.

    The method only supplies its name, signature and docstring. An `lru_cache` of size 0 caches nothing. It is written
    in C, and yet binds as a function does. So the result can be pickled, mocked and replaced on an instance, unlike a
    `Forwarded`.

    `mock` passes `self` only to the autospec of a function, so that needs `autospec=inspect.unwrap(method)`. A
    subclass of `partial` could pose as a function, but would make an acquire with its release a seventh slower.
    """
    forward = functools.lru_cache(maxsize=0)(operator.methodcaller(attribute))
    return cast("Callable[[F], F]", functools.partial(functools.update_wrapper, forward))


class Exit:
    """A callable whose target is replaced by assigning to its `__call__` slot. A call adds no Python frame.

    `with` looks up `__exit__` on entry, so only such an object can redirect the exit of a block that is running.
    """

    __slots__ = ("__call__",)
    __call__: Callable[..., Any]


def wait_for_exits() -> None:
    """Returns once no thread is between reading an `Exit.__call__` and the end of that call, if it is a C function.

    The GIL guarantees that. Without it, `sys._current_frames` stops every thread, and none stops in the middle of C
    code.
    """
    if not sys._is_gil_enabled():  # noqa: SLF001 - documented
        sys._current_frames()  # noqa: SLF001 - called only to stop the other threads


def _enter_lock(self: Any) -> bool:
    """An `__enter__` after whose acquire no interrupt can come before the block has begun."""
    for _ in map(self.acquire, (True,)):
        break
    return True


class InternalLock(_thread.RLock):  # type: ignore[misc]  # it is final only for type checkers
    """An RLock that no interrupt leaves held by a `with` statement.

    In traced code, CPython can run a signal handler between an `__enter__` in C and the block, and then skips
    `__exit__` (python/cpython#148874). It runs none when a Python function returns.
    """

    __slots__ = ()
    __enter__ = _enter_lock  # type: ignore[assignment]


class Locked:
    """Wraps any lock of `_thread`, so that `with Locked(lock)` is as safe from interrupts as an `InternalLock`."""

    __slots__ = ("__exit__", "acquire")
    __enter__ = _enter_lock
    __exit__: Any

    def __init__(self, lock: Any) -> None:
        self.acquire = lock.acquire
        self.__exit__ = lock.__exit__


class LocalHolder(NamedTuple):
    """The thread that holds a `_thread.RLock`, and its depth of recursion."""

    ident: int
    depth: int


NOBODY: Final = LocalHolder(ident=0, depth=0)


def holder_of(lock: object) -> LocalHolder:
    """Returns the holder of a `_thread.RLock`, or NOBODY. Other threads can read it only from the lock's repr."""
    match = re.search(r"owner=(?P<ident>[1-9]\d*) count=(?P<depth>[1-9]\d*)", repr(lock))
    if match is None:
        return NOBODY
    return LocalHolder(int(match["ident"]), int(match["depth"]))


STACK_ROOM: Final = 14
"""More stack frames than a caller needs to read and decode the answer to its call."""


def check_stack_room(levels: int = STACK_ROOM) -> None:
    """Raises RecursionError if fewer than `levels` stack frames are left, by recursing that deep.

    A deep recursion must not acquire a lock that it cannot release. The release may need more frames than the acquire:
    it may read its own answer, where the acquire only waited for the service thread.
    """
    if levels:
        check_stack_room(levels - 1)
