# SPDX-License-Identifier: Apache-2.0
"""Reads ledger.toml: the known differences from the standard library, and the expected failures among CPython's tests.

Those are marked as strict xfails, so a test that starts to pass fails the run until its line is removed.
"""

import functools
import inspect
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

_LEDGER = tomllib.loads((Path(__file__).parent / "ledger.toml").read_text(encoding="utf-8"))
_used: set[str] = set()

DIFFERENCES: dict[str, dict[str, str]] = _LEDGER.pop("differences")
"""By module of the standard library and name, the sentence that the manual has."""


def difference(module: str, name: str) -> str:
    """Returns the sentence of a known difference. Raises KeyError if the ledger does not have it."""
    return DIFFERENCES[module][name]


def ledger[C: type](key: str) -> Callable[[C], C]:
    """Marks the tests of the decorated class that `key` names in the ledger."""

    def mark(cls: C) -> C:
        _used.add(key)
        for name, reason in _LEDGER.get(key, {}).items():
            test = getattr(cls, name, None)
            if test is not None:  # this Python's suite may not have it
                setattr(cls, name, pytest.mark.xfail(strict=True, reason=reason)(_copy(test)))
        return cls

    return mark


def unused() -> set[str]:
    """Returns the ledger's entries for classes that do not exist."""
    return set(_LEDGER) - _used


def _copy(test: Any) -> Any:
    """Copies a function, since a mark is stored on the function, which other classes share."""

    @functools.wraps(test)
    def copied(self: Any) -> None:
        test(self)

    @functools.wraps(test)
    async def awaited(self: Any) -> None:
        await test(self)

    return awaited if inspect.iscoroutinefunction(test) else copied
