# SPDX-License-Identifier: Apache-2.0
"""Defines `History`, which records a program's calls to locks and queues, and checks them for linearizability.

    history = History()
    lock = history.watch(dthreading.Lock(name="orders"))     # use it in as many threads as you like
    tasks = history.watch(dthreading.queue.Queue(name="tasks"))
    ...
    history.check()                  # AssertionError, naming the calls, if no order of them explains what was seen
    Path("kept.json").write_text(history.to_json())

The check shares no code with the replicas: its models describe what `threading` and `queue` do. A simulator, or a
program with clients of its own, reports calls itself: `invoke`, then `returned`, `raised`, `unknown`, `lost` or
`gave_up`.

The histories of several processes can be merged. Each has its own counters, so only the times of calls can be compared
across them. `renumber` and `assign_positions` give the calls their numbers and positions in the merged history.
"""

import itertools
import json
import os
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final, NamedTuple, cast

from dthreading.testing.history import linearizability
from dthreading.testing.history.linearizability import CONFIGURATIONS_MAX, Finding, Verdict, describe, search
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.recorded import SESSION_ENDED, UNCHECKABLE, Call, from_plain, from_row, to_plain, to_row
from dthreading.testing.history.recording import Recording, read_journal
lazy from dthreading.testing.history.recording import Watcher
lazy from dthreading.testing.history.wrappers import watch

# --- Merging histories


class _CallBoundary(NamedTuple):
    """The beginning or the end of a call."""

    at: float
    is_end: bool
    call: Call


def renumber(call: Call, offset: int) -> Call:
    """Returns a copy of the call, with `offset` added to its number and to that of the call that it follows.

    `parked` is dropped, since no time is recorded for it.

    Raises:
        ValueError: the time of its beginning is unknown, or it has ended at an unknown time.

    """
    lacks_end_time = call.is_settled and call.returned_at is None
    if call.at is None or lacks_end_time:
        raise ValueError(f"a call without a time cannot be merged: {call}")
    copy = replace(call, number=call.number + offset, parked=None)
    if copy.after is not None:
        copy.after += offset
    return copy


def assign_positions(calls: Iterable[Call]) -> None:
    """Numbers the beginnings and ends of the calls in the order of their times, in place.

    The calls must come from `renumber`, which ensures that they have times.
    """
    boundaries = []
    for call in calls:
        assert call.at is not None
        boundaries.append(_CallBoundary(call.at, is_end=False, call=call))
        if call.returned is not None:
            assert call.returned_at is not None
            boundaries.append(_CallBoundary(call.returned_at, is_end=True, call=call))
    # At equal times, beginnings come first, so that the calls overlap.
    boundaries.sort(key=lambda boundary: (boundary.at, boundary.is_end))
    for position, boundary in enumerate(boundaries, 1):
        if boundary.is_end:
            boundary.call.returned = position
        else:
            boundary.call.called = position


# --- The history

VERSION: Final = 1
"""The version of the JSON format."""


class Undecided(Exception):
    """Raised when `History.check()` cannot decide whether a history is correct.

    Either a transaction or `task_from()` has used one of the history's objects, or the search has reached its limit. In
    the second case, record a shorter history, or pass a higher `configurations_max`.
    """


class History(Recording):
    """Records the calls to locks, queues and other objects, and checks that their results are correct.

    Any number of threads may record calls at the same time.

    Args:
        process: The name under which the calls of this process are recorded.
        journal: The path of a new file. Each call is written to it before the call is made, and each outcome before the
            caller continues, so the file is complete even if the process is killed. Read it with `from_journal()`.

    """

    def __init__(self, process: str = "this process", journal: str | os.PathLike[str] | None = None) -> None:
        super().__init__(process, journal)
        self._watchers: list[Watcher] = []
        """The `Watcher`, which the first `watch` adds. If threads race to do that, all of them use the first entry."""

    def watch[T](self, proxy: T, name: str | None = None, *, made_with: tuple[Any, ...] | None = None) -> T:
        """Return a wrapper of `proxy` that records every call that is made through it.

        Args:
            proxy: An object such as a lock, a condition or a queue, of dthreading or of the standard library.
            name: The object's name in the history. The default is its own name.
            made_with: The arguments with which the object was created, as `declare()` takes them. By default, they are
                derived from the object's current state, so pass them if other processes already use the object.

        """
        if not self._watchers:
            self._watchers.append(Watcher(self))
        return cast("T", watch(self._watchers[0], proxy, name, made_with))  # it has the methods of what it wraps

    # --- checking

    def check(self, *, settled: bool = False, configurations_max: int = CONFIGURATIONS_MAX) -> None:
        """Check that the recorded calls are linearizable.

        That is the case if the calls to each object can be put in an order that explains all their results.

        Args:
            settled: Pass True if the program has ended or is idle. The check then also requires that no waiting call is
                able to continue, which finds lost wake-ups.
            configurations_max: The maximum number of states that the search may visit for each object.

        Raises:
            AssertionError: No order explains the results. The message shows the shortest beginning of the history that
                has no such order.
            Undecided: A transaction or `task_from()` has used one of the objects, or the search has reached
                `configurations_max`.

        """
        self._check_fences()
        undecided = []
        for name in self._searched_objects():
            calls, finding = self.judge(name, configurations_max=configurations_max, settled=settled)
            if finding.verdict is Verdict.VIOLATION:
                raise AssertionError(describe(name, self.objects[name].without_sharing(), calls, finding))
            if finding.verdict is Verdict.UNDECIDED:
                undecided.append(f"{name} ({len(calls)} calls)")
        for mark, cause in UNCHECKABLE.items():
            if used := sorted({call.object for call in self.calls if call.operation == mark}):
                raise Undecided(f"a History cannot check {cause}, and one has used {', '.join(used)}")
        if undecided:
            raise Undecided(f"no verdict within {configurations_max} configurations on {', '.join(undecided)}")

    def judge(
        self, name: str, *, configurations_max: int = CONFIGURATIONS_MAX, settled: bool = False
    ) -> tuple[list[Call], Finding]:
        """Search for an order that explains the calls to the object `name`, and return those calls and the finding.

        Unlike `check()`, this method raises no error for an incorrect history. The calls to a lock are searched
        together with those to its conditions. `configurations_max` and `settled` have the same meaning as in `check()`.
        """
        kind, arguments = self.objects[name]
        calls = self.calls_of(name)
        if any(call.operation in UNCHECKABLE for call in calls):
            return calls, Finding(Verdict.UNDECIDED, configurations=0)
        return calls, search(MODELS[kind](*arguments), calls, most=configurations_max, settled=settled)

    def check_fairness(self) -> None:
        """Check that waiting calls were served in the order in which they began to wait, as `parked()` recorded it.

        Raises:
            AssertionError: A later call has overtaken a waiting one.

        """
        for name in self.objects:
            # A lock and each of its conditions have separate wait queues, but `calls_of` returns the calls of all.
            calls = [call for call in self.calls_of(name) if call.object == name or call.operation == SESSION_ENDED]
            linearizability.check_fairness(name, self.objects[name].kind, calls)

    def calls_of(self, name: str) -> list[Call]:
        """Return the calls to the object `name`, in the order in which they began.

        The list includes the ends of the sessions that made those calls and, for a lock, the calls to its conditions.
        """
        with_conditions = {name} | {other for other in self.objects if self.lock_of(other) == name}
        calls = [call for call in self.calls if call.object in with_conditions]
        sessions = {call.session for call in calls}
        for call in calls:
            sessions.update(call.earlier_sessions or ())
        endings = [call for call in self.calls if call.operation == SESSION_ENDED and call.session in sessions]
        return sorted([*calls, *endings], key=lambda call: call.called)

    def _searched_objects(self) -> list[str]:
        """Returns the names of all objects except conditions, which are searched with their locks."""
        searched = dict.fromkeys(map(self.lock_of, self.objects))
        called = {call.object for call in self.calls if call.object}  # the end of a session has no object
        undeclared = sorted(called.union(searched) - self.objects.keys())
        if undeclared:
            raise ValueError(f"the objects {undeclared} are not declared: call declare() for each")
        return list(searched)

    def _check_fences(self) -> None:
        """Checks that no fence was granted twice, across all locks. A reentrant acquire repeats its own."""
        owners: dict[int, Call] = {}
        for call in self.calls:
            if call.fence is None:
                continue
            owner = owners.setdefault(call.fence, call)
            if owner is not call and not self._is_reentry(owner, call):
                raise AssertionError(f"one fence was given twice:\n    {owner}\n    {call}")

    def _is_reentry(self, first: Call, second: Call) -> bool:
        """Whether both acquires are by the same thread on the same lock, and that lock is reentrant."""
        if (first.object, first.session, first.thread) != (second.object, second.session, second.thread):
            return False
        return self.objects[first.object].kind != "Lock"

    # --- storing

    def to_json(self) -> str:
        """Return the whole history as JSON text, which you can keep for a regression test.

        Equal histories give equal text.
        """
        objects = {name: [kind, *map(to_plain, arguments)] for name, (kind, arguments) in self.objects.items()}
        # Formatted by hand, so that each call has one line.
        rows = ",\n  ".join(json.dumps(to_row(call)) for call in self.calls)
        head = f'"version": {VERSION},\n "process": {json.dumps(self.process)},\n "objects": {json.dumps(objects)}'
        calls = f"[\n  {rows}\n ]" if rows else "[]"
        return f'{{{head},\n "calls": {calls}\n}}\n'

    @classmethod
    def from_json(cls, text: str) -> History:
        """Return the history that the JSON `text` describes, as `to_json()` has written it.

        Raises:
            ValueError: The text is not a history, or has another version of the format.

        """
        document = json.loads(text)
        if not isinstance(document, dict) or document.get("version") != VERSION:
            raise ValueError(f"not a history of version {VERSION}")
        history = cls(document["process"])
        history._load(document["objects"], map(from_row, document["calls"]))
        return history

    @classmethod
    def from_journal(cls, path: str | os.PathLike[str]) -> History:
        """Return the history that a process, which has since exited, has written to the journal at `path`.

        The last session of that process counts as having ended at an unknown time after the journal's last entry.

        Raises:
            ValueError: The file is not a journal.

        """
        process, objects, calls = read_journal(path)
        history = cls(process)
        history._load(objects, calls)
        history.session_lost_since()
        return history

    def _load(self, objects: dict[str, list[Any]], calls: Iterable[Call]) -> None:
        """Adds stored objects and calls, and continues the numbering after them."""
        for name, (kind, *arguments) in objects.items():
            self.declare(name, kind, *map(from_plain, arguments))
        self.calls += calls
        self._continue_after_calls()

    def _continue_after_calls(self) -> None:
        """Advances the counters past the loaded or merged calls, so that new calls and sessions follow those."""
        positions = (max(call.called, call.returned or 0, call.parked or 0) for call in self.calls)
        self._positions = itertools.count(max(positions, default=0) + 1)
        self._numbers = itertools.count(_last_number(self.calls) + 1)
        self._ended_sessions.update(call.process for call in self.calls if call.operation == SESSION_ENDED)

    @classmethod
    def merged(cls, histories: Iterable[History]) -> History:
        """Return one history that combines the `histories` of several processes, ordered by the times of their calls.

        The times, which are recorded as `at`, must all come from `time.monotonic()` on the same machine. Calls with
        equal times count as overlapping.
        """
        merged = cls("merged")
        offset = 0  # added to the numbers of a history's calls, to keep them unique
        for history in histories:
            for name, (kind, arguments) in history.objects.items():
                merged.declare(name, kind, *arguments)
            merged.calls += [renumber(call, offset) for call in history.calls]
            offset += _last_number(history.calls) + 1
        assign_positions(merged.calls)
        merged._continue_after_calls()
        return merged


def _last_number(calls: Iterable[Call]) -> int:
    return max((call.number for call in calls), default=0)
