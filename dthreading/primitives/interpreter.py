# SPDX-License-Identifier: Apache-2.0
"""What private objects rely on in CPython beyond its documentation. Each has a test that runs on every interpreter.

Python runs a signal handler when a function begins, when a loop turns, and after a call; not inside C code that does
not wait. So Ctrl-C cannot come before an `Exit` has released its lock, nor between the grant and the assignment in
`for taken in map(lock.acquire, ...)`, as it can in `taken = lock.acquire()`, nor between the steps of `in_one_step`.

Of `_thread.RLock` they use what `threading` itself does: `_is_owned`, `_release_save` and `_at_fork_reinit`.
"""

import operator
import re
import sys
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

__all__ = ["NOBODY", "Decisions", "Exit", "Holder", "WayOut", "holder_of", "in_one_step", "wait_for_exits"]


def in_one_step(steps: Iterable[Callable[[], Any]], results: Any) -> None:
    """Calls these functions of C, and appends to `results` what each returns: no interrupt comes between them."""
    results.extend(map(operator.call, steps))


class Decisions(dict[str, Any]):
    """`decide(question, answer)` returns the answer of whichever thread came first: one step, also without the GIL."""

    __slots__ = ()
    decide = dict[str, Any].setdefault


class WayOut(property):
    """A method that is whatever `fget` finds in the object: with no Python before it, if that is C. Of the class it is
    a function, as `ExitStack` wants it.
    """

    def __call__(self, owner: Any, *arguments: Any) -> Any:
        assert self.fget is not None
        return self.fget(owner)(*arguments)


class Exit:
    """A callable whose `__call__` is its own, and can be replaced. A `with` keeps its `__exit__` from its beginning, so
    that is one of these, which can be pointed elsewhere meanwhile.
    """

    __slots__ = ("__call__",)
    __call__: Callable[..., Any]


def wait_for_exits() -> None:
    """Returns once no thread is between reading an `Exit.__call__` and the end of that call, if that is one of C.

    The GIL sees to that. Without it, a look at all frames stops every thread, and none stops in the middle of C code.
    """
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        sys._current_frames()  # noqa: SLF001


class Holder(NamedTuple):
    """Who has an RLock, and how many times."""

    ident: int
    depth: int


NOBODY: Final = Holder(0, 0)


def holder_of(lock: Any) -> Holder:
    """Of a `_thread.RLock`, which tells it to other threads in its text alone."""
    found = re.search(r"owner=([1-9]\d*) count=([1-9]\d*)", repr(lock))
    return NOBODY if found is None else Holder(int(found[1]), int(found[2]))
