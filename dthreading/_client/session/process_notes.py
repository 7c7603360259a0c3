# SPDX-License-Identifier: Apache-2.0
"""Decides which notes about this process a session sends.

A *note* describes the process to the group, which derives the lifetimes of unnamed and private objects from it (see
`wire.notes`). It travels as an `Attach` message.
"""

from collections.abc import Callable

from dthreading._client.session.calls import Target
from dthreading._client.session.runs import Runs
from dthreading.wire.messages import Attach
from dthreading.wire.notes import Note, exit_question, needs_note

__all__ = ["ProcessNotes"]


class ProcessNotes:
    """The notes of one session.

    Args:
        namespace: the namespace of the program's names.
        describe: returns the current note about the process. With None no notes are sent.
        former: the notes of the client's previous session, whose effect this session has to repeat; None for its
            first session.

    """

    def __init__(self, namespace: str, describe: Callable[[], Note] | None, former: ProcessNotes | None) -> None:
        self.describe = describe
        self.runs_joined: Runs = Runs()
        self._namespace = namespace
        self.has_noted: bool = False
        """Whether the group has been sent a note about this process, in any session."""
        if former is not None:
            self.runs_joined = former.runs_joined
            self.has_noted = former.has_noted

    def record_attachment(self, target: Target) -> Note | None:
        """Records that `target` is being attached, and returns the note to send with it if it needs one."""
        if self.describe is None or not needs_note(target.namespace, target.kind, target.lifetime, target.flags):
            return None
        self.has_noted = True
        self.runs_joined.add(target)
        return self.describe()

    def about_process(self, session: int, *, is_outlived: bool = False) -> tuple[Attach, ...]:
        """The message about the process as a whole, or no message if the group does not need one.

        `is_outlived` tells the group that the process goes on after the end of this session.
        """
        if self.describe is None:
            return ()
        note = self.describe()
        if not self.has_noted and not note.ended:
            return ()  # there is no earlier note to update, and no exit of another process to report
        if is_outlived:
            note = note._replace(is_outlived=True)
        return (note.about(session, self._namespace),)

    def about_exit(self, session: int) -> Attach:
        """The message that asks a server to warn of the data that will end with this process."""
        return exit_question(session, self._namespace)

    def about_runs(self, session: int) -> list[Attach]:
        """The messages by which a new session joins the runs that earlier sessions had joined."""
        if self.describe is None or not self.runs_joined:
            return []
        return self.runs_joined.notes(session, self.describe())

    def about_raised_loss(self, session: int, target: Target) -> Attach:
        """The message that a caller has raised `ObjectGone` for the loss of the target's data.

        Only for a session that sends notes: `describe` must not be None.
        """
        assert self.describe is not None
        return self.describe()._replace(has_raised=True).about(session, target.namespace, target.name)
