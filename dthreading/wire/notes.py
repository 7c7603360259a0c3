# SPDX-License-Identifier: Apache-2.0
"""What a client tells the group about its process, for the lifetimes of unnamed and private objects.

A note travels as an `Attach` with the handle 0, which groups below machine version 5 ignore. That `Attach` has the
namespace, name and lifetime of the object that the note concerns. Its `create` says whether the lifetime of data
depends on the note, in which case an embedded group of release 0.4.0 upgrades to version 5.

A note may arrive late, or twice.
"""

from typing import Final, NamedTuple

from dthreading.wire.handles import TEMPORARY
from dthreading.wire.messages import Attach, Lifetime

__all__ = ["WITHOUT_DATA", "Note", "is_test_run", "needs_note", "note_in"]

_NOTE_HANDLE: Final = 0

WITHOUT_DATA: Final = frozenset({"Lock", "RLock", "ReadWriteLock", "Condition"})
"""The kinds whose only state is holds and waits.

A named object of such a kind needs no note, and the embedded group does not sync its changes to disk.
"""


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

    def about(
        self, session: int, namespace: str, name: str = "", lifetime: int = Lifetime.PRIVATE, *, has_data: bool = False
    ) -> Attach:
        """Returns the `Attach` that carries this note for the object `name`.

        `has_data` says that the lifetime of data depends on the note.
        """
        return Attach(
            session=session,
            handle=_NOTE_HANDLE,
            namespace=namespace,
            name=name,
            kind="",
            arguments=tuple(self),
            lifetime=int(lifetime),
            create=has_data,
        )


_FIELD_TYPES: Final = tuple(Note.__annotations__.values())
"""The classes of a note's fields. This module must not postpone its annotations, which would make them strings."""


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
