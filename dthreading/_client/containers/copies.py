# SPDX-License-Identifier: Apache-2.0
"""Warns when a program changes an object that it read from a container, and drops it without storing it.

Only dicts, lists and sets write their changes through (see `nested`). Any other object is a copy. The latest copies are
remembered here, and each is compared with its entry once nothing else refers to it.
"""

import os
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from dthreading._client.calls import runtime
from dthreading._client.containers.parts import is_equal

__all__ = ["check", "forget", "remember", "warn", "watched"]

WATCHED_MAX: Final = 100
"""The most copies that are remembered. Each call of a container looks at the reference counts of all of them."""


class _Copy(NamedTuple):
    value: object
    original: Callable[[], object]
    """Decodes the object as it was read."""
    container: str
    alternative: str = ""
    """What the program can do instead of assigning it back."""


watched: Final[dict[int, _Copy]] = {}
"""By the id of their value, the oldest first. Each operation on it is atomic, so threads need no lock."""


def _references(copy: _Copy) -> int:
    return sys.getrefcount(copy.value)


_UNREFERENCED: Final = _references(_Copy(object(), object, ""))


def remember(value: object, original: Callable[[], object], container: str, alternative: str = "use change()") -> None:
    """Watches a copy that was read from `container`."""
    watched[id(value)] = _Copy(value, original, container, alternative)
    if len(watched) > WATCHED_MAX:
        with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster
            oldest = watched.pop(next(iter(watched)))
            if _references(oldest) <= _UNREFERENCED:
                _compare(oldest)


def forget(value: object) -> None:
    """Stops watching an object, because it is being stored."""
    watched.pop(id(value), None)


def check(*, exiting: bool = False) -> None:
    """Warns of the copies that were changed and dropped. When the process is exiting, all count as dropped."""
    for number, copy in watched.copy().items():
        if (exiting or _references(copy) <= _UNREFERENCED) and watched.pop(number, None) is not None:
            _compare(copy)


def _compare(copy: _Copy) -> None:
    try:
        is_changed = not is_equal(copy.original(), copy.value)
    except Exception:  # noqa: BLE001 - a missing warning must not fail an unrelated call
        return
    if is_changed:
        warn(
            f"the {type(copy.value).__qualname__} that was read from {copy.container} was changed and never stored. It"
            f" is a copy: assign it back, or {copy.alternative}"
        )


def warn(message: str) -> None:
    """Issues a RuntimeWarning at the innermost line of the program's own code."""
    frame, level = sys._getframe(), 1  # noqa: SLF001 - `skip_file_prefixes` needs Python 3.12
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith("dthreading."):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, RuntimeWarning, stacklevel=level)


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
