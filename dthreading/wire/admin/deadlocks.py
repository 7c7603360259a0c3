# SPDX-License-Identifier: Apache-2.0
"""A deadlock as it is shown to people: its entry under "deadlocks" in a replica's status, and that entry as text."""

from collections.abc import Iterator
from typing import NotRequired, TypedDict

from dthreading.wire.limits import PLACES_SHOWN

__all__ = ["ShownDeadlock", "ShownWait", "format_deadlock", "split_name", "with_name"]


class ShownWait(TypedDict):
    """One thread or task in the deadlock. Its strings are empty for a client that has no right to its namespace."""

    session: int
    label: str
    thread: int
    who: NotRequired[str]
    """The thread or task by its name, such as "thread 'payer'"."""
    operation: str
    kind: str
    namespace: str
    name: str
    """The name of the object that it waits at."""
    places: list[str]
    """Its stack, as "file:line", innermost first."""
    waits_for: list[int]
    """Those that keep it waiting, by their index among the waits."""


class ShownDeadlock(TypedDict):
    """Threads and tasks that wait for each other."""

    size: int
    """How many; of a large one only the first are listed."""
    waits: list[ShownWait]


def with_name(places: tuple[str, ...], who: str) -> tuple[str, ...]:
    """The `places` of a `Wait`: the first frames, and then the name."""
    return places[:PLACES_SHOWN] + ((who,) if who else ())


def split_name(places: tuple[str, ...]) -> tuple[tuple[str, ...], str]:
    """The reverse of `with_name`. A frame ends with its line number, and a name with a quote."""
    return (places[:-1], places[-1]) if places and places[-1].endswith("'") else (places, "")


def format_deadlock(deadlock: ShownDeadlock) -> Iterator[str]:
    """The deadlock as lines of text, with a letter for each thread or task."""
    size, waits = deadlock["size"], deadlock["waits"]
    yield "a thread or task waits for itself" if size == 1 else f"{size} threads or tasks wait for each other"
    for index, wait in enumerate(waits):
        others = " and ".join(map(_letter, wait["waits_for"])) or "one that is not listed"
        if not wait["operation"]:
            yield f"{_letter(index)} one of another namespace waits for {others}"
            continue
        where = f"{wait['operation']} of {wait['name']!r}"
        who = _printable(wait["label"]) + f" (session {wait['session']})"
        if "who" in wait:
            who += f", {_printable(wait['who'])},"
        yield f"{_letter(index)} {who} waits in {where} for {others}"
        if wait["places"]:
            yield f"    at {_printable(', called from '.join(wait['places']))}"
    if size > len(waits):
        yield f"and {size - len(waits)} more"


def _letter(index: int) -> str:
    return f"({chr(ord('a') + index)})"


def _printable(text: str) -> str:
    """Escapes control characters, so that one program's label cannot forge a line in another's log."""
    return text if text.isprintable() else repr(text)
