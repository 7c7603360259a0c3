# SPDX-License-Identifier: Apache-2.0
"""Records calls and their outcomes as they are reported: by `watching`, a simulator, or a program's own clients.

A journal is the same on disk, as lines of JSON. The first line names the process. Each further line declares an object,
or gives what is known of a call by then; the last line about a call counts. A line is one append, so all threads may
write, and the process may be killed at any moment.
"""

from __future__ import annotations

import itertools
import json
import os
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from dthreading.testing.history.models import MODELS
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, Outcome, to_plain, to_row

__all__ = ["Recording"]


class Recording:
    """The recording half of `History`, which describes the arguments. Each step is atomic: all threads may record."""

    def __init__(self, process: str, journal: str | os.PathLike[str] | None) -> None:
        self.process = process
        self.calls: list[Call] = []
        self.objects: dict[str, tuple[str, tuple[Any, ...]]] = {}
        """By name: the kind, and the arguments it was made with."""
        self._numbers = itertools.count(1)
        self._positions = itertools.count(1)
        self._lives: Counter[str] = Counter()
        """By process, how many of its sessions have ended."""
        flags = os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_APPEND
        self._journal = None if journal is None else os.open(journal, flags, 0o666)
        self._write(lambda: {"process": process})

    def __len__(self) -> int:
        return len(self.calls)

    # --- recording

    def declare(self, object: str, kind: str, *arguments: Any) -> None:
        """Declares what `object` is: the name of a class of `threading` or `queue`, and its arguments.

        Args:
            object: its name in the calls.
            kind: "Lock", "Queue", ...; a "Condition" takes the name of its lock as its argument.
            arguments: the model's: Semaphore(value), Barrier(parties, has_action, timeout),
                Queue(maxsize, redeliver, max_deliveries, retry_delay, retry_delay_max).

        """
        if kind not in MODELS and kind != "Condition":
            raise ValueError(f"no model of a {kind!r}: there are {', '.join(sorted(MODELS))} and Condition")
        if object not in self.objects:
            self._write(lambda: {"object": object, "is": [kind, *map(to_plain, arguments)]})
        if self.objects.setdefault(object, (kind, arguments)) != (kind, arguments):
            raise ValueError(f"{object!r} was declared otherwise: {self.objects[object]}")

    def invoke(
        self,
        process: str,
        object: str,
        operation: str,
        arguments: tuple[Any, ...] = (),
        at: float | None = None,
        *,
        thread: str = "",
    ) -> Call:
        """Records the beginning of a call. Pass the result to the method that records its end.

        Args:
            process: the caller, which has one session until `session_lost`.
            object: one that was declared.
            operation: the method's name, with its arguments by position as the user gave them.
            arguments: likewise.
            at: when, for people to read.
            thread: which thread of the process; each makes one call at a time.

        """
        position = next(self._positions)
        session = self.session_of(process)
        call = Call(next(self._numbers), process, session, thread, object, operation, arguments, position, at)
        self.calls.append(call)
        self._write_call(call)
        return call

    def forget(self, call: Call) -> None:
        """Removes `call`, which never reached its object."""
        self.calls.remove(call)
        self._write(lambda: {"forget": call.number})

    def _write_call(self, call: Call) -> None:
        self._write(lambda: to_row(call))

    def _write(self, row: Callable[[], dict[str, Any]]) -> None:
        """Appends a row to the journal. Without a journal it is not even built: values need not fit into JSON then."""
        if self._journal is not None:
            os.write(self._journal, json.dumps(row()).encode() + b"\n")

    def lock_of(self, name: str) -> str:
        """Returns the name of the lock of the Condition `name`. For any other object, returns `name` itself."""
        kind, arguments = self.objects[name]
        return str(arguments[0]) if kind == "Condition" else name

    def session_of(self, process: str) -> str:
        """The name of the current session of `process`."""
        life = self._lives[process]
        return f"{process}, life {life + 1}" if life else process

    def parked(self, call: Call) -> None:
        """Records that the caller of `call` has learned that it is waiting in line."""
        call.parked = next(self._positions)

    def returned(self, call: Call, value: Any = None, at: float | None = None, *, session: str | None = None) -> None:
        """Records that `call` returned `value` at the time `at`. For an acquire, the value may be its fence.

        `session` is the session in which it returned, if that is known and is not the present one.
        """
        call.value = value
        self._end(call, Outcome.RETURNED, at, session)

    def raised(self, call: Call, error: BaseException | str, at: float | None = None) -> None:
        """Records that the object answered `call` with `error`, such as Empty or TasksLost, at the time `at`."""
        call.value = error if type(error) is str else type(error).__name__
        self._end(call, Outcome.RAISED, at)

    def unknown(self, call: Call, at: float | None = None, *, error: str | None = None) -> None:
        """Records that `call` ended at the time `at` without a definite answer, by the exception named `error`.

        The call may have taken effect, may do so later, or may never do so.
        """
        call.value = error
        self._end(call, Outcome.UNKNOWN, at)

    def lost(self, call: Call, at: float | None = None) -> None:
        """Records that `call` ended at the time `at` without a definite answer, because its session was lost."""
        if call.session == self.session_of(call.process):
            self.session_lost(call.process, at)
        self.unknown(call, at)

    def gave_up(self, call: Call, at: float | None = None) -> None:
        """Records that the caller abandoned `call` at the time `at`, and gives back whatever the call obtains."""
        self.unknown(call, at)
        undo = self.invoke(call.process, call.object, UNDO, (call.number,), at, thread=call.thread)
        undo.session, undo.after, undo.outcome = call.session, call.number, Outcome.UNKNOWN
        self._write_call(undo)

    def _end(self, call: Call, outcome: Outcome, at: float | None, session: str | None = None) -> None:
        call.returned_at = at
        if outcome is not Outcome.UNKNOWN:
            session = session or self.session_of(call.process)
            if call.session != session:
                # Its session was lost meanwhile and it was retried, so it may take effect once in each session.
                number = next(self._numbers)
                former = replace(call, number=number, outcome=Outcome.UNKNOWN, value=None)
                self.calls.append(former)
                self._write_call(former)
                call.session = session
            call.returned = next(self._positions)
        call.outcome = outcome
        self._write_call(call)

    def session_lost(self, process: str | None = None, at: float | None = None, *, since: int | None = None) -> None:
        """Records that the group may end the session of `process` from now on, and give what it holds to others: the
        process was killed, or its lease has expired by its own clock. Its later calls belong to a new session.

        Args:
            process: by default this one.
            at: when, for people to read.
            since: an earlier position from which this holds.

        """
        process = self.process if process is None else process
        ending = self.invoke(process, "", SESSION_ENDED, (), at)
        ending.outcome = Outcome.UNKNOWN
        if since is not None:
            ending.called = since
        self._write_call(ending)
        self._lives[process] += 1

    def session_lost_since(self) -> None:
        """Records that this process has lost its session at an unknown time after the beginning of its last answered
        call. (Not after that call's end: the answer may have lain unread for long, as in a stopped process.)
        """
        label = self.session_of(self.process)
        own = [call for call in self.calls if call.session == label and call.operation != SESSION_ENDED]
        answered = [call for call in own if call.is_settled] or own[:1]
        last = max(answered, key=lambda call: call.called, default=None)
        if last is not None:  # a session without calls holds nothing
            self.session_lost(at=last.at, since=last.called)
