# SPDX-License-Identifier: Apache-2.0
"""What private locks rely on in CPython beyond its documentation. Each has a test that runs on every interpreter.

Python runs a signal handler when a function begins, when a loop turns, and after a call; not inside C code that does
not wait. So Ctrl-C cannot come before an `Exit` has released its lock, nor between the grant and the assignment in
`for taken in map(lock.acquire, ...)`, as it can in `taken = lock.acquire()`.
"""

import operator
import re
import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple

__all__ = ["NOBODY", "Exit", "Holder", "holder_of", "wait_for_exits"]


class Exit:
    """Calls `to`, with no Python code before it. A `with` keeps its `__exit__` from its beginning, so that is one of
    these, which can be pointed elsewhere meanwhile.
    """

    __slots__ = ("to",)
    to: Callable[..., Any]
    __call__ = property(operator.attrgetter("to"))


def wait_for_exits() -> None:
    """Returns once no thread is between reading an `Exit.to` and the end of that call, if that is one of C.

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
