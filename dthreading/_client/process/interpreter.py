# SPDX-License-Identifier: Apache-2.0
"""What the primitives rely on in CPython beyond its documentation. Each has a test that runs on every interpreter.

Python runs a signal handler when a function begins, when a loop turns, and after a call; not inside C code that does
not wait. So Ctrl-C cannot come before an `Exit` has released its lock, nor between the grant and the assignment in
`for taken in map(lock.acquire, ...)`, as it can in `taken = lock.acquire()`, nor between the steps of
`run_uninterrupted` or `exhaust`.

Also relied on, where they are used:

- The methods of `_thread.RLock` that `threading` uses: `_is_owned`, `_release_save` and `_at_fork_reinit`.
- The private attributes of the classes in `threading` and `asyncio`, from which a move reads their state.
- `dict.update` and `deque.extend` consume an iterator atomically, also without the GIL (`note_once`).
- `os.environ._data`, which constructors read for speed (`config.is_naming_silent`).
"""

import operator
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

__all__ = [
    "CO_OPTIMIZED",
    "NOBODY",
    "Decisions",
    "Exit",
    "Forwarded",
    "LocalHolder",
    "exhaust",
    "holder_of",
    "run_uninterrupted",
    "wait_for_exits",
]

CO_OPTIMIZED: Final = 0x1
"""The bit of `co_flags` that functions have, and module and class bodies do not. (`inspect` is slow to import.)"""


def run_uninterrupted(steps: Iterable[Callable[[], Any]], results: Any) -> None:
    """Calls these C functions and appends their results to `results`. No interrupt can come between the calls."""
    results.extend(map(operator.call, steps))


exhaust: Final = deque[Any](maxlen=0).extend
"""Runs an iterator to its end. If that calls only C functions, no interrupt can come between its steps."""


class Decisions(dict[str, Any]):
    """`decide(question, answer)` returns the answer of the thread that came first. Atomic, also without the GIL."""

    __slots__ = ()
    decide = dict[str, Any].setdefault


class Forwarded(property):
    """A method that forwards to the callable that `fget` returns, with no Python frame in between. Looked up on the
    class it is callable too, as `ExitStack` requires.
    """

    def __call__(self, owner: Any, *arguments: Any) -> Any:
        assert self.fget is not None
        return self.fget(owner)(*arguments)


class Exit:
    """A callable whose target can be replaced. `with` looks up `__exit__` on entry, so this is how the exit of a
    running `with` is redirected.
    """

    __slots__ = ("__call__",)
    __call__: Callable[..., Any]


def wait_for_exits() -> None:
    """Returns once no thread is between reading an `Exit.__call__` and the end of that call, if it is a C function.

    The GIL guarantees that. Without it, `sys._current_frames` stops every thread, and none stops in the middle of C
    code.
    """
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        sys._current_frames()  # noqa: SLF001


class LocalHolder(NamedTuple):
    """Who has an RLock, and how many times."""

    ident: int
    depth: int


NOBODY: Final = LocalHolder(0, 0)


def holder_of(lock: Any) -> LocalHolder:
    """The holder of a `_thread.RLock`, which other threads can read only from its repr."""
    found = re.search(r"owner=([1-9]\d*) count=([1-9]\d*)", repr(lock))
    return NOBODY if found is None else LocalHolder(int(found[1]), int(found[2]))
