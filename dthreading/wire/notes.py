# SPDX-License-Identifier: Apache-2.0
"""What a client tells the group about its process, for the lifetimes of unnamed and private objects.

A note travels as an `Attach` with the handle 0, which groups below machine version 5 ignore. That `Attach` has the
namespace, name and lifetime of the object that the note concerns, and `create` says whether the group must heed it.
A note may arrive late, or twice.
"""

from typing import Final, NamedTuple

from dthreading.wire.handles import TEMPORARY
from dthreading.wire.messages import Attach, Lifetime

__all__ = ["NOTES_SINCE", "WITHOUT_DATA", "Note", "is_test_run", "needs_note", "note_in"]

NOTES_SINCE: Final = 5

WITHOUT_DATA: Final = frozenset({"Lock", "RLock", "ReadWriteLock", "Condition"})
"""The kinds for which the embedded group need not go on to a version that knows notes."""


class Note(NamedTuple):
    """The arguments of that `Attach`."""

    process: str
    """A random token, the same in all sessions of the process."""
    program: str = ""
    """The same for a process and all that it forks or starts by `multiprocessing`; "" if the system does not tell."""
    age_ms: int = 0
    """How long ago the process began, so that no clocks are compared."""
    is_outlived: bool = False
    """Whether its objects are needed after this session: by its next session, or by the children that it has forked."""
    ended: str = ""
    """The tokens, between spaces, of processes whose forked descendants have all exited, as they have themselves."""
    owner: str = ""
    """For an unnamed object its module, if known. For a private one the token of another process that keeps it."""
    is_told: bool = False
    """Whether the process has raised ObjectGone for the object."""

    def about(
        self, session: int, namespace: str, name: str = "", lifetime: int = Lifetime.PRIVATE, *, has_data: bool = False
    ) -> Attach:
        """The message to send."""
        return Attach(session, 0, namespace, name, "", tuple(self), int(lifetime), has_data)


_TYPES: Final = tuple(Note.__annotations__.values())


def is_test_run(namespace: str) -> bool:
    """Whether `module_names.of_run` has made it. Its text is repeated, since replicated behaviour must never change."""
    return " (test run " in namespace and namespace.endswith(")")


def needs_note(namespace: str, kind: str, lifetime: int, flags: int) -> bool:
    """A named object needs one if it holds data, since another process may have made it temporary. Those of a test run
    are AUTOMATIC, and belong to its namespace.
    """
    if lifetime == Lifetime.AUTOMATIC:
        return bool(flags & TEMPORARY) or not is_test_run(namespace)
    return lifetime == Lifetime.PRIVATE or kind not in WITHOUT_DATA


def note_in(attach: Attach) -> Note | None:
    """The note that this message carries, if any."""
    return Note(*attach.arguments) if not attach.handle and tuple(map(type, attach.arguments)) == _TYPES else None
