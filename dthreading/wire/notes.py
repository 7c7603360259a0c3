# SPDX-License-Identifier: Apache-2.0
"""What a client tells the group about its process, for the lifetimes of unnamed and private objects.

A note travels as an `Attach` with the handle 0, and with the namespace, name and lifetime of the object that it
concerns. It may arrive late, or twice.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dthreading.wire.handles import TEMPORARY
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.messages import Attach, Lifetime

__all__ = [
    "COLLECTIONS",
    "WITHOUT_DATA",
    "Note",
    "exit_note",
    "exit_question",
    "exit_warning_text",
    "is_exit_note",
    "is_exit_question",
    "is_leaving_note",
    "is_test_run",
    "leaving_note",
    "needs_note",
    "note_in",
]

_NOTE_HANDLE: Final = 0
_EXIT: Final = ("exit",)

WITHOUT_DATA: Final = frozenset({"Lock", "RLock", "ReadWriteLock", "Condition"})
"""The kinds whose only state is holds and waits.

A named object of such a kind needs no note, and the embedded group does not sync its changes to disk.
"""


COLLECTIONS: Final = frozenset({"Dict", "List", "Namespace", "Set"})
"""The containers of whose end a process is warned. A `Value` or an `Array` is never empty, so it would always warn."""


class Note(NamedTuple):
    """The description of a process. Its fields travel as the `arguments` of the `Attach`."""

    process: str
    """A random token, the same in all sessions of the process."""
    program: str = ""
    """An id that the process shares with all that it forks or starts by `multiprocessing`; "" if unknown."""
    age_ms: int = 0
    """How long ago the process began, so that no clocks are compared."""
    is_outlived: bool = False
    """Whether the process's objects are needed after this session, by its next session or by its forked children."""
    ended: str = ""
    """The tokens, separated by spaces, of processes that have exited together with all their forked descendants."""
    owner: str = ""
    """The module of an unnamed object, or the token of another process that keeps a private object; else ""."""
    has_raised: bool = False
    """Whether the process has raised ObjectGone for the object."""

    def about(self, session: int, namespace: str, name: str = "", lifetime: int = Lifetime.PRIVATE) -> Attach:
        """Returns the `Attach` that carries this note for the object `name`."""
        return Attach(
            session=session,
            handle=_NOTE_HANDLE,
            namespace=namespace,
            name=name,
            kind="",
            arguments=tuple(self),
            lifetime=int(lifetime),
            create=False,
        )


_FIELD_TYPES: Final = tuple(Note.__annotations__.values())
"""The classes of a note's fields. This module must not postpone its annotations, which would make them strings."""


def exit_note(session: int) -> Attach:
    """The note that precedes the `Close` of a process that has exited normally.

    A `Close` alone does not show that, since a client also closes a session whose lease has run out.
    """
    return Attach(session, _NOTE_HANDLE, "", "", "", _EXIT, int(Lifetime.PRIVATE), create=False)


def is_exit_note(attach: Attach) -> bool:
    """Whether the message is an `exit_note`."""
    return attach.handle == _NOTE_HANDLE and attach.arguments == _EXIT


_EXITING: Final = "exiting"
"""Stands in the place of the kind in an `exit_question`."""


def exit_question(session: int, namespace: str) -> Attach:
    """The note by which an exiting process asks a server to warn it of the data that will end with it.

    The replica that receives it answers with notices, if there is such data. The replicated state ignores it.
    """
    return Attach(session, _NOTE_HANDLE, namespace, "", _EXITING, (), int(Lifetime.PRIVATE), create=False)


def is_exit_question(attach: Attach) -> bool:
    """Whether the message is an `exit_question`."""
    return attach.handle == _NOTE_HANDLE and attach.kind == _EXITING


def exit_warning_text(objects: Sequence[tuple[str, str, int]]) -> str:
    """Returns the warning for a process with which these objects end. Each is given by its kind, name and size."""
    listed = ", ".join(f"{kind} {name!r} ({size})" for kind, name, size in objects)
    kind, name, _ = objects[0]
    name = name.removesuffix(FAILED_SUFFIX)  # a queue of failed items is named after its main queue
    return (
        f"items end with this process, the last one that used them: {listed}. Name it, as in {kind}(name={name!r}), and"
        " the next run finds them"
    )


_LEAVING: Final = "leave"
"""Stands in the place of the kind in a `leaving_note`."""


def leaving_note(session: int, namespace: str, name: str, last_handle: int) -> Attach:
    """The note by which a session leaves the run of a temporary object.

    `last_handle` is the session's highest handle so far, by which the group recognizes a late copy.
    """
    return Attach(session, _NOTE_HANDLE, namespace, name, _LEAVING, (last_handle,), int(Lifetime.PRIVATE), create=False)


def is_leaving_note(attach: Attach) -> bool:
    """Whether the message is a `leaving_note`."""
    return attach.handle == _NOTE_HANDLE and attach.kind == _LEAVING and [*map(type, attach.arguments)] == [int]


def is_test_run(namespace: str) -> bool:
    """Whether the namespace is that of a test run.

    The format of `module_names.of_run` is repeated here, since replicated behaviour must never change.
    """
    return " (test run " in namespace and namespace.endswith(")")


def needs_note(namespace: str, kind: str, lifetime: int, flags: int) -> bool:
    """Whether a client sends a note when it attaches to such an object.

    A private object always needs a note. So does an automatic object, unless the namespace of a test run owns it. A
    named object needs a note if it has data, since another process may have made it temporary.
    """
    if lifetime == Lifetime.AUTOMATIC:
        return bool(flags & TEMPORARY) or not is_test_run(namespace)
    return lifetime == Lifetime.PRIVATE or kind not in WITHOUT_DATA


def note_in(attach: Attach) -> Note | None:
    """The note that this message carries; None for an ordinary `Attach`, or if its arguments are not a `Note`'s."""
    if attach.handle != _NOTE_HANDLE:
        return None
    if tuple(map(type, attach.arguments)) != _FIELD_TYPES:
        return None
    return Note(*attach.arguments)
