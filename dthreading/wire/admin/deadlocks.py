# SPDX-License-Identifier: Apache-2.0
"""Describes a deadlock for people: as an entry under "deadlocks" in a replica's status, and as text.

This module also chooses the frames of a stack that are shown, for deadlocks as for `dthreading why` and the page.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import dropwhile, islice
from typing import Final, NotRequired, Required, TypedDict

from dthreading.wire.limits import PLACES_SHOWN

_LIBRARY_FRAME: Final = r"^<|[/\\](lib[/\\]python3\.\d+t?|Lib|(site|dist)-packages)[/\\]"
"""Matches a frame in frozen or generated code ("<...>"), in the standard library, or in an installed package."""


class ShownWait(TypedDict, total=False):
    """One thread or task in the deadlock.

    For a reader who has no right to its namespace, all fields but `waits_for` are empty or left out.
    """

    session: int
    label: str
    thread: int
    who: str
    """The thread or task by its name, such as "thread 'payer'"."""
    operation: Required[str]
    kind: str
    namespace: str
    name: str
    """The name of the object at which the thread or task waits."""
    kept: bool
    """Present if a process keeps that object between its uses."""
    places: list[str]
    """The stack of the thread or task, as "file:line", innermost first."""
    waits_for: Required[list[int]]
    """The threads or tasks that keep this one waiting, as indexes into the deadlock's `waits`."""
    line: str
    """Added by the overview: the innermost frame that is not in a library."""


class ShownDeadlock(TypedDict):
    """Threads and tasks that wait for each other."""

    size: int
    """The number of threads and tasks. In a large deadlock, `waits` lists only the first of them."""
    waits: list[ShownWait]
    cure: NotRequired[str]
    """Added by the overview: a sentence with the command that ends the deadlock."""


def _is_in_library(place: str) -> bool:
    return re.search(_LIBRARY_FRAME, place) is not None


def own_line(places: Sequence[str]) -> str:
    """Returns the innermost frame that is not in a library, or else the innermost of all; "" for an empty stack."""
    return next(dropwhile(_is_in_library, places), places[0] if places else "")


def shorten_stack(places: Iterable[str], most: int) -> tuple[str, ...]:
    """Returns at most `most` frames of a stack, innermost first. The program's own line is always among them.

    These are usually the innermost frames. But an HTTP request, for example, waits a dozen frames deep in its library.
    The outer half of the result is then the program's own line and its callers, and the frames between are left out.
    """
    remaining = iter(places)
    innermost = tuple(islice(remaining, most))
    if not all(map(_is_in_library, innermost)):
        return innermost
    own = tuple(islice(dropwhile(_is_in_library, remaining), most - most // 2))
    return innermost[: most - len(own)] + own


def with_name(places: tuple[str, ...], who: str) -> tuple[str, ...]:
    """Returns the `places` of a `Wait` message: the shortened stack, and then the thread's or task's name `who`."""
    frames = shorten_stack(places, PLACES_SHOWN)
    if not who:
        return frames
    return (*frames, who)


def split_name(places: tuple[str, ...]) -> tuple[tuple[str, ...], str]:
    """Returns the frames and the name ("" if none) that `with_name` has joined.

    A name, such as "thread 'payer'", ends with a quote, whereas a frame ends with its line number.
    """
    if places and places[-1].endswith("'"):
        return places[:-1], places[-1]
    return places, ""


def format_deadlock(deadlock: ShownDeadlock) -> Iterator[str]:
    """Yields the deadlock as lines of text, with a letter for each thread or task."""
    size = deadlock["size"]
    waits = deadlock["waits"]
    if size == 1:
        yield "a thread or task waits for itself"
    else:
        yield f"{size} threads or tasks wait for each other"
    for index, wait in enumerate(waits):
        yield from _format_wait(_letter(index), wait)
    if size > len(waits):
        yield f"and {size - len(waits)} more"


def _format_wait(letter: str, wait: ShownWait) -> Iterator[str]:
    others = " and ".join(map(_letter, wait["waits_for"])) or "one that is not listed"
    if not wait["operation"]:  # the reader has no right to its namespace
        yield f"{letter} one of another namespace waits for {others}"
        return
    where = f"{wait['operation']} of {wait['name']!r}"
    who = f"{_printable(wait['label'])} (session {wait['session']})"
    if "who" in wait:
        who += f", {_printable(wait['who'])},"
    yield f"{letter} {who} waits in {where} for {others}"
    if wait["places"]:
        stack = ", called from ".join(wait["places"])
        yield f"    at {_printable(stack)}"


def _letter(index: int) -> str:
    """Returns the label of the wait with that index. At most `WAITS_SHOWN_MAX` are listed, so the alphabet suffices."""
    return f"({chr(ord('a') + index)})"


def _printable(text: str) -> str:
    """Escapes control characters, so that one program's label cannot forge a line in another's log."""
    return text if text.isprintable() else repr(text)
