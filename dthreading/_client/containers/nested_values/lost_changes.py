# SPDX-License-Identifier: Apache-2.0
"""Warns when a program changes an object that it read from a container, and drops it without storing it.

Only dicts, lists and sets write their changes through (see `nodes.py`). Any other object is a copy, so
`users["ann"].age += 1` changes nothing in the group. To catch that mistake, the latest copies are remembered here. Once
the reference count of one shows that the program has dropped it, it is compared with the value that was read.
"""

import functools
import os
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Final, NamedTuple, Protocol

from dthreading._client.containers.nested_values.parts import Survey, is_equal, survey
from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.transport import runtime

WATCHED_MAX: Final = 100
"""The most copies that are remembered. Each call of a container looks at the reference counts of all of them."""


class _Copy(NamedTuple):
    """An object that was read from a container, with what is needed to detect and report its change."""

    value: object
    original: Callable[[], object]
    """A function that decodes the object again, as it was read."""
    container: str
    """The container's kind and name, for the warning."""
    alternative: str = ""
    """The warning's advice for a program that does not want to assign the copy back."""


watched: Final[dict[int, _Copy]] = {}
"""The watched copies by the id of their value, oldest first. Dict operations are atomic, so it needs no lock.

Only this module changes it. Hot paths test whether it is empty, to save the call of `check`.
"""


class _Holder(Protocol):
    @property
    def value(self) -> object: ...


def _references(copy: _Holder) -> int:
    return sys.getrefcount(copy.value)


_UNREFERENCED: Final = _references(_Copy(value=object(), original=object, container=""))
"""The reference count of a value that only its `_Copy` refers to. It is measured, as it depends on the interpreter."""


def is_dropped(copy: _Holder) -> bool:
    """Returns whether nothing but this named tuple refers to its value."""
    return _references(copy) <= _UNREFERENCED


def remember(value: object, original: Callable[[], object], container: str, alternative: str = "use change()") -> None:
    """Watches a copy that was read from `container`. Beyond `WATCHED_MAX`, the oldest is checked and evicted."""
    watched[id(value)] = _Copy(value, original, container, alternative)
    if len(watched) > WATCHED_MAX:
        with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster
            oldest = watched.pop(next(iter(watched)))
            if is_dropped(oldest):
                _warn_if_changed(oldest)


def remember_all(surveyed: Survey, original: Callable[[], object], container: object) -> None:
    """Watches all copies that are nested in a value.

    `surveyed` lists the objects in the value (`parts.survey`). `original` decodes the whole value as it was read. It is
    called only when a copy is compared, and originals are matched to copies by their position in the survey.
    """
    objects = _copies_in(surveyed)
    if not objects:
        return

    @functools.cache
    def originals() -> list[object]:
        return _copies_in(survey(original()))

    def original_at(index: int) -> object:
        return originals()[index]

    first = max(0, len(objects) - WATCHED_MAX)  # earlier ones would be evicted at once
    for index in range(first, len(objects)):
        remember(objects[index], functools.partial(original_at, index), str(container))


def _copies_in(surveyed: Survey) -> list[object]:
    """Returns the objects in a survey whose changes would be lost.

    This leaves out the collections, for which a survey has a content, and enums, classes and proxies, which are not
    copied by decoding.
    """
    others = [value for value, content in surveyed.values() if content is None]
    return [value for value in others if not isinstance(value, Enum | type | ProxyHandle)]


def forget(value: object) -> None:
    """Stops watching an object, because it is being stored."""
    watched.pop(id(value), None)


def check(*, exiting: bool = False) -> None:
    """Warns of the copies that were changed and dropped. When the process is exiting, all count as dropped."""
    for value_id, copy in watched.copy().items():
        is_done = exiting or _references(copy) <= _UNREFERENCED
        if is_done and watched.pop(value_id, None) is not None:  # only one thread gets it
            _warn_if_changed(copy)


def is_changed(value: object) -> bool:
    """Returns whether the value is a watched copy that differs from the object that was read."""
    copy = watched.get(id(value))
    return copy is not None and _differs(copy)


def _differs(copy: _Copy) -> bool:
    try:
        return not is_equal(copy.original(), copy.value)
    except Exception:  # noqa: BLE001 - a missing warning must not fail an unrelated call
        return False


def _warn_if_changed(copy: _Copy) -> None:
    """Warns if the copy differs from the object that was read."""
    if _differs(copy):
        warn(
            f"the {type(copy.value).__qualname__} that was read from {copy.container} was changed and never stored. It"
            f" is a copy: assign it back, or {copy.alternative}"
        )


def warn(message: str) -> None:
    """Issues a RuntimeWarning at the innermost line of the program's own code."""
    frame = sys._getframe()  # noqa: SLF001 - `skip_file_prefixes` cannot tell a stub by its file
    level = 1
    while frame.f_back is not None and _is_ours(frame.f_globals):
        frame = frame.f_back
        level += 1
    warnings.warn(message, RuntimeWarning, stacklevel=level)


def _is_ours(names: dict[str, object]) -> bool:
    """Returns whether these are the globals of one of our modules, or of a stub for a user's replicated class."""
    return str(names.get("__name__")).startswith("dthreading.") or "__method__" in names


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
