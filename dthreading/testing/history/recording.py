# SPDX-License-Identifier: Apache-2.0
"""Records calls and their outcomes as they are reported: by `watching`, a simulator, or a program's own clients."""

import itertools
import os
from collections import Counter
from dataclasses import replace
from typing import Any

from dthreading.testing.history.journal import Journal
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, Declaration, Outcome

__all__ = ["Recording"]


class Recording:
    """The base class of `History` that records calls. See `History` for the arguments.

    All threads may record without a lock, since `next` on a counter and `list.append` are atomic.
    """

    def __init__(self, process: str, journal: str | os.PathLike[str] | None) -> None:
        self.process = process
        self.calls: list[Call] = []
        self.objects: dict[str, Declaration] = {}
        """The kind and the arguments of each object, by its name."""
        self._numbers = itertools.count(1)
        self._positions = itertools.count(1)
        self._ended_sessions: Counter[str] = Counter()
        """By process, how many of its sessions have ended."""
        self._journal: Journal | None = None
        if journal is not None:
            self._journal = Journal(journal, process)

    def __len__(self) -> int:
        return len(self.calls)

    def declare(self, object: str, kind: str, *arguments: Any) -> None:
        """Declares what `object` is: the name of a class of `threading` or `queue`, and its arguments.

        Args:
            object: its name in the calls.
            kind: "Lock", "Queue", ...; a "Condition" takes the name of its lock as its argument.
            arguments: those of its model: Semaphore(value), Barrier(parties, has_action, timeout),
                Queue(maxsize, redeliver, max_deliveries, retry_delay, retry_delay_max). A Lock or semaphore may
                have "named" as its last argument, and a semaphore "private".

        """
        if kind not in MODELS and kind != "Condition":
            raise ValueError(f"no model of a {kind!r}: there are {', '.join(sorted(MODELS))} and Condition")
        declaration = Declaration(kind, arguments)
        if self._journal is not None and object not in self.objects:
            self._journal.declare(object, declaration)
        known = self.objects.setdefault(object, declaration)
        if known == declaration.without_sharing():
            self.objects[object] = declaration
        elif known.without_sharing() != declaration.without_sharing():
            raise ValueError(f"{object!r} is already declared as {tuple(self.objects[object])}")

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
            object: the name of an object that was declared.
            operation: the name of the method.
            arguments: the arguments of the method, by position.
            at: the time, by `time.monotonic`. It is needed for merging histories.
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
        if self._journal is not None:
            self._journal.forget(call)

    def _write_call(self, call: Call) -> None:
        """Writes the call's present state to the journal, where it supersedes any earlier entry for that call."""
        if self._journal is not None:
            self._journal.write(call)

    def lock_of(self, name: str) -> str:
        """Returns the name of the lock of the Condition `name`. For any other object, returns `name` itself."""
        kind, arguments = self.objects[name]
        if kind != "Condition":
            return name
        lock, *_ = arguments
        return str(lock)

    def session_of(self, process: str) -> str:
        """The name of the current session of `process`."""
        return _session_name(process, self._ended_sessions[process])

    def _sessions_ended_during(self, call: Call) -> list[str] | None:
        """The sessions of its process that have ended since the open `call` began; None if none has."""
        if call.session == self.session_of(call.process):
            return None
        ended = [_session_name(call.process, index) for index in range(self._ended_sessions[call.process])]
        return ended[ended.index(call.session) :]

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

    def gave_up(self, call: Call, at: float | None = None, *, error: str | None = None) -> None:
        """Records that the caller abandoned `call` at the time `at`, and gives back whatever the call obtains.

        `error` names the exception that the caller got, if any.
        """
        self.unknown(call, at, error=error)
        undo = self.invoke(call.process, call.object, UNDO, (call.number,), at, thread=call.thread)
        undo.session = call.session
        undo.after = call.number
        undo.outcome = Outcome.UNKNOWN
        self._write_call(undo)

    def _end(self, call: Call, outcome: Outcome, at: float | None, session: str | None = None) -> None:
        """Records the end of a call. With an unknown outcome it gets no end position, as it may still take effect."""
        call.returned_at = at
        if outcome is not Outcome.UNKNOWN:
            session = session or self.session_of(call.process)
            if call.session != session:
                self._record_retry(call, session)
            call.returned = next(self._positions)
        call.outcome = outcome
        self._write_call(call)

    def _record_retry(self, call: Call, session: str) -> None:
        """Moves a call to the session in which it was retried. A copy stays behind: it may take effect in both."""
        former = replace(call, number=next(self._numbers), outcome=Outcome.UNKNOWN, value=None, earlier_sessions=None)
        self.calls.append(former)
        self._write_call(former)
        call.session = session

    def session_lost(self, process: str | None = None, at: float | None = None, *, since: int | None = None) -> None:
        """Records that the group may end the session of `process` from now on, and give what it holds to others: the
        process was killed, or its lease has expired by its own clock. Its later calls belong to a new session.

        Args:
            process: by default this one.
            at: the time, by `time.monotonic`. It is needed for merging histories.
            since: the position from which the session may have ended; by default the current position.

        """
        if process is None:
            process = self.process
        ending = self.invoke(process, object="", operation=SESSION_ENDED, at=at)
        ending.outcome = Outcome.UNKNOWN
        if since is not None:
            ending.called = since
        self._write_call(ending)
        self._ended_sessions[process] += 1

    def session_lost_since(self) -> None:
        """Records that this process has lost its session at an unknown time.

        The loss is dated from the beginning of the last answered call. The end of that call would be too late, since a
        stopped process may read an answer long after it was sent.
        """
        session = self.session_of(self.process)
        own = [call for call in self.calls if call.session == session and call.operation != SESSION_ENDED]
        if not own:
            return  # a session without calls holds nothing
        answered = [call for call in own if call.is_settled]
        last = max(answered, key=lambda call: call.called, default=own[0])
        self.session_lost(at=last.at, since=last.called)


def _session_name(process: str, index: int) -> str:
    """The name of a session of `process`. The first has the index 0."""
    if not index:
        return process
    return f"{process}, life {index + 1}"
