# SPDX-License-Identifier: Apache-2.0
"""Prints a warning, once, where a call has changed the object less, or more, than it would in plain Python.

A bound method in an attribute, a SortedDict's view and a generator method are always watched. Other results, arguments
and undone changes are watched only with DTHREADING_EXPLAIN, since a program may well intend what happens to those.
"""

from __future__ import annotations

import contextlib
import copy
import sys
from collections.abc import Iterator
from functools import partial
from operator import length_hint
from types import BuiltinMethodType, MethodType, MethodWrapperType
from typing import Any, Final

from dthreading._client.naming import explain
from dthreading._client.process.printed_warnings import warn_once
from dthreading.objects import dropped_copies
from dthreading.objects.dropped_copies import Baseline, Copy
from dthreading.wire import refusal_texts
from dthreading.wire.classes.call_marks import ARGUMENT_CHANGED, OBJECT_CHANGED
from dthreading.wire.classes.data import DataCodec, IteratedTuple, NotPlain
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.classes.program import RETURNED_SELF

__all__ = [
    "BOUND",
    "read_marks",
    "unless_check_is_refused",
    "watch_bound",
    "watch_generator",
    "watch_result",
    "watch_view",
]

BOUND: Final = frozenset({partial, MethodType, BuiltinMethodType, MethodWrapperType})
"""The classes of callables that carry an object with them."""

_DECODED_ITERATOR: Final = type(iter(()))


def watch_bound(subject: str, bound: object, codec: DataCodec) -> None:
    """Arranges for a warning if a call of `bound`, the value of the attribute `subject`, changes its own copy."""
    message = (
        f"{subject} is an attribute and no method, so its call has run in this process, and has changed only a copy."
        " Call it in a method of the class, and call that method instead"
    )
    _watch([bound], message, codec, checks_while_held=True)


def watch_result(subject: str, result: object, codec: DataCodec) -> None:
    """Arranges for a warning if the program changes and drops what the method or property `subject` has returned."""
    message = (
        f"{subject} has returned a copy, which the program has changed and dropped. If that was meant to change the"
        " object, do it in a method of the class"
    )
    if type(result) is _DECODED_ITERATOR:
        _watch([*copy.copy(result)], message, codec)
    elif isinstance(result, tuple):
        _watch([*result[:]], message, codec)
    elif not isinstance(result, Iterator):  # to advance one is to change it
        _watch([result], message, codec)


def watch_view(subject: str, elements: list[object]) -> None:
    """Arranges for a warning if the program deletes from the list that it has got in place of a view."""
    message = (
        f"{subject} has returned a list that is a copy, so deleting from it has not changed the object. If it was meant"
        " to, delete the entries by their keys, or in a method of the class"
    )
    length = len(elements)
    size = sys.getsizeof(elements)
    dropped_copies.remember(
        [Copy(elements, lambda now: len(now) < length, lambda _: warn_once(message), size, checks_while_held=True)]
    )


def watch_generator(subject: str, items: object, *, size: int) -> None:
    """Arranges for a warning if the program drops unread items of a generator that has changed the object."""
    message = (
        f"{subject} is a generator that changes the object. The group has run it to its end, but the program has not"
        " used all its items. Pass it the number of items to yield, or call a method that returns one item at a time"
    )
    dropped_copies.remember([Copy(items, _has_unread_items, lambda _: warn_once(message), size)])


def _has_unread_items(items: object) -> bool:
    return items.has_unread_items() if isinstance(items, IteratedTuple) else length_hint(items) > 0


def _watch(values: list[object], message: str, codec: DataCodec, *, checks_while_held: bool = False) -> None:
    def report(_: object) -> None:
        warn_once(message)

    def copy_of(value: object) -> Copy:
        baseline = Baseline(value, codec)
        size = 0 if checks_while_held else len(baseline.pickle)  # a bound method has had its check by the next call
        return Copy(value, baseline.differs, report, size, checks_while_held)

    with contextlib.suppress(NotPlain, RecursionError):  # a missing warning must not fail the call
        dropped_copies.remember([copy_of(value) for value in values if not is_immutable(value)])


@contextlib.contextmanager
def unless_check_is_refused() -> Iterator[None]:
    """Suppresses the refusal of a check by an older worker, after which the call is made without it."""
    try:
        yield
    except TypeError as refusal:
        if f" {refusal_texts.MISSING_METHOD} " not in str(refusal):
            raise


def read_marks(subject: str, answer: Any) -> tuple[Any, bool]:
    """Warns of what the marks in the answer of the method `subject` say (see `call_marks`).

    Returns the answer without them, and whether it has the items of a generator that has changed the object.
    """
    match answer:
        case bytes():
            has_generator_changed = answer.startswith(OBJECT_CHANGED)
            return _without_argument_mark(subject, answer.removeprefix(OBJECT_CHANGED)), has_generator_changed
        case error_name, bytes(details), *place if details.startswith(OBJECT_CHANGED):
            if explain.IS_ON:
                warn_once(
                    f"{subject} has changed the object and then raised an exception, so that change was undone. If it"
                    " should stay, let the method return a value instead of raising"
                )
            return (error_name, details.removeprefix(OBJECT_CHANGED), *place), False
    return answer, False


def _without_argument_mark(subject: str, answer: bytes) -> object:
    if not answer.startswith(ARGUMENT_CHANGED):
        return answer
    warn_once(
        f"{subject} has changed a copy of its argument, so the caller's is as it was. If the caller needs that change,"
        " let a method return the changed argument"
    )
    return answer.removeprefix(ARGUMENT_CHANGED) or RETURNED_SELF
