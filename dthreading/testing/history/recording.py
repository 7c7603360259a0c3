# SPDX-License-Identifier: Apache-2.0
"""Records calls and their outcomes, in memory and on disk.

`Recording` stores the calls that are reported to it: by the `wrappers`, by a simulator, or by a program's own clients.
A `Journal` is its copy on disk. The `Watcher` stands between the wrappers and the recording, and decides what each
result or exception proves.

That decision must be cautious, or the check would report violations that never happened. For example, `get(timeout=1)`
raises Empty while the group is unreachable. The queue may have been full all the time, so recording "Empty" as its
answer would make a correct history look wrong. The watcher therefore records an answer only if it certainly came from
the object. Otherwise it records that the outcome is unknown. In the same way, the loss of a session is dated as early
as it may have happened.
"""

import itertools
import json
import os
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from dthreading._client.handles import joint_calls
from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.queues.redelivery import INTERRUPTED_TASK_DONE
from dthreading._client.session.calls import OWN_GROUP, Target
from dthreading._client.transport import runtime
from dthreading.errors import ClassMismatch, DeadlineExceeded, GroupUnreachable, LockLost, OutcomeUnknown, WrongGroup
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.recorded import (
    INTERRUPTED,
    SESSION_ENDED,
    TASK_FROM,
    TRANSACTION,
    UNDO,
    Call,
    Declaration,
    Outcome,
    from_row,
    to_plain,
    to_row,
)
from dthreading.wire.kinds.queue_rules import GET_FIRST

# --- The journal


class Journal:
    """Writes a *journal*: a copy of a recording on disk, which is complete however its process ends.

    The new file `path` stays open as long as this object exists. It has lines of JSON, of which the first names the
    process. Each further line declares an object, removes a call, or gives what is known of a call by then. The last
    line about a call counts. Each line is appended by one write, so all threads may record, and the process may be
    killed at any moment.
    """

    def __init__(self, path: str | os.PathLike[str], process: str) -> None:
        self._file = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_APPEND, 0o666)
        weakref.finalize(self, os.close, self._file).atexit = False  # daemon threads may write during the exit
        self._append({"process": process})

    def declare(self, name: str, declaration: Declaration) -> None:
        self._append({"object": name, "is": [declaration.kind, *map(to_plain, declaration.arguments)]})

    def write(self, call: Call) -> None:
        self._append(to_row(call))

    def forget(self, call: Call) -> None:
        self._append({"forget": call.number})

    def _append(self, row: dict[str, object]) -> None:
        os.write(self._file, json.dumps(row).encode() + b"\n")


def read_journal(path: str | os.PathLike[str]) -> tuple[str, dict[str, list[Any]], list[Call]]:
    """Returns the process, the objects and the calls of a journal. Raises ValueError if the file is not one.

    The objects are given by name. Each is its kind, followed by its arguments as `to_plain` gives them.
    """
    whole_lines, _, _ = Path(path).read_text(encoding="utf-8").rpartition("\n")  # the last may be truncated
    rows = map(json.loads, whole_lines.splitlines())
    header: dict[str, str] = next(rows, {})
    if "process" not in header:
        raise ValueError(f"{path} is not the journal of a history")
    objects: dict[str, list[Any]] = {}
    calls: dict[int, Call] = {}
    for row in rows:
        if "is" in row:
            objects[row["object"]] = row["is"]
        elif "forget" in row:
            calls.pop(row["forget"], None)
        else:
            calls[row["number"]] = from_row(row)
    return header["process"], objects, list(calls.values())


# --- The recording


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
        """Declare an object's kind and the arguments with which it was created, so that its calls can be checked.

        Args:
            object: The name under which the object's calls are recorded.
            kind: The name of a class of `threading` or `queue`, such as `"Lock"` or `"Queue"`.
            arguments: The arguments of the object's model, as in `Semaphore(value)`,
                `Barrier(parties, has_action, timeout)` and
                `Queue(maxsize, redeliver, max_deliveries, retry_delay, retry_delay_max)`. A condition takes the name of
                its lock. The last argument of a `Lock` or a semaphore may be `"named"`, and that of a semaphore may be
                `"private"`.

        Raises:
            ValueError: `kind` is unknown, or the object was already declared differently.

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
        """Record the beginning of a call, and return the record.

        Pass the record to the method that records the call's end, such as `returned()` or `raised()`.

        Args:
            process: The name of the calling process. Its calls belong to one session until you call `session_lost()`.
            object: The name of an object that you have declared.
            operation: The name of the method that is called.
            arguments: The positional arguments of the method.
            at: The time of the call, from `time.monotonic()`. It is needed only for merging histories.
            thread: The name of the calling thread. Each thread makes one call at a time.

        """
        position = next(self._positions)
        session = self.session_of(process)
        call = Call(next(self._numbers), process, session, thread, object, operation, arguments, position, at)
        self.calls.append(call)
        self._write_call(call)
        return call

    def forget(self, call: Call) -> None:
        """Remove `call` from the history, for a call that never reached its object."""
        self.calls.remove(call)
        if self._journal is not None:
            self._journal.forget(call)

    def _write_call(self, call: Call) -> None:
        """Writes the call's present state to the journal, where it supersedes any earlier entry for that call."""
        if self._journal is not None:
            self._journal.write(call)

    def lock_of(self, name: str) -> str:
        """Return the name of the lock of the condition `name`, or `name` itself if that object is not a condition."""
        kind, arguments = self.objects[name]
        if kind != "Condition":
            return name
        lock, *_ = arguments
        return str(lock)

    def session_of(self, process: str) -> str:
        """Return the name of the current session of `process`."""
        return _session_name(process, self._ended_sessions[process])

    def _sessions_ended_during(self, call: Call) -> list[str] | None:
        """Returns the sessions of the call's process that have ended since the call began, or None if none has."""
        if call.session == self.session_of(call.process):
            return None
        ended = [_session_name(call.process, index) for index in range(self._ended_sessions[call.process])]
        return ended[ended.index(call.session) :]

    def parked(self, call: Call) -> None:
        """Record that the caller of `call` has learned that it is among the object's waiters.

        `check_fairness()` uses the order of these records.
        """
        call.parked = next(self._positions)

    def returned(self, call: Call, value: Any = None, at: float | None = None, *, session: str | None = None) -> None:
        """Record that `call` has returned `value` at the time `at`.

        For a call of `acquire()`, the value may be the fence. Pass `session` if you know that the call has returned in
        another session than its process's current one.
        """
        call.value = value
        self._end(call, Outcome.RETURNED, at, session)

    def raised(self, call: Call, error: BaseException | str, at: float | None = None) -> None:
        """Record that the object has answered `call` with `error`, such as `Empty` or `TasksLost`, at the time `at`."""
        call.value = error if type(error) is str else type(error).__name__
        self._end(call, Outcome.RAISED, at)

    def unknown(self, call: Call, at: float | None = None, *, error: str | None = None) -> None:
        """Record that `call` has ended at the time `at` with an unknown outcome.

        The call may have taken effect, may do so later, or may never do so. `error` is the name of the exception that
        the caller got, if any.
        """
        call.value = error
        self._end(call, Outcome.UNKNOWN, at)

    def lost(self, call: Call, at: float | None = None) -> None:
        """Record that `call` has ended at the time `at` with an unknown outcome, because its session was lost."""
        if call.session == self.session_of(call.process):
            self.session_lost(call.process, at)
        self.unknown(call, at)

    def gave_up(self, call: Call, at: float | None = None, *, error: str | None = None) -> None:
        """Record that the caller has abandoned `call` at the time `at`, and will give back anything that the call
        obtains.

        `error` is the name of the exception that the caller got, if any.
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
        """Record that the group may end a process's session from now on, and pass its locks and items to others.

        Call this method when the process was killed, or when its lease has expired by its own clock. The later calls of
        the process belong to a new session.

        Args:
            process: The name of the process. The default is this process.
            at: The time of the loss, from `time.monotonic()`. It is needed only for merging histories.
            since: The position in the history from which the session may have ended. The default is the current
                position.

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
        """Record that this process has lost its session at an unknown time.

        The loss counts from the beginning of the last call that was answered. The end of that call would be too late,
        since a paused process may read an answer long after it was sent.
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


# --- Watching the calls of this process

NO_SESSION: Final = 0
"""Stands for a session's id where the client has no session, or the primitive is from the standard library."""

ARGUMENT_ERRORS: Final = (TypeError, ValueError, OverflowError, AttributeError, NotImplementedError)
"""The errors that mean bad arguments, so that the call never reached the object. `OBJECT_ERRORS` has the exceptions."""

NEVER_RETRIED: Final = frozenset({"release", "notify", "notify_all"})
"""Operations that are not retried in a new session, so their answer belongs to the session that began them."""

TIMEOUT_ERRORS: Final = frozenset({"Empty", "Full", "BrokenBarrierError", "TimeoutError"})
"""The errors of a wait that has timed out."""

TIMEOUT_POSITIONS: Final = {"acquire": 1, "get": 1, "get_many": 2, "tasks": 2, "put": 2, "put_many": 2, "wait": 0}
"""The position of the timeout among the recorded arguments. Any other operation has a timeout of 0 seconds."""

GRANTING: Final = frozenset({"acquire", "get", "get_many", "tasks"})
"""Operations whose grant goes back if their caller gives up."""

OBJECT_ERRORS: Final = frozenset({("release", "ValueError"), ("task_done", "ValueError")})
"""Pairs of an operation and an error that depends on the state of the object."""


class Watcher:
    """Records the calls of this process, and notices when its session changes."""

    def __init__(self, history: Recording) -> None:
        self.history = history
        self._proxies: list[tuple[str, object]] = []
        """The watched objects, with their names."""
        self._sessions = _SessionTracker(history)
        joint_calls.observers.append(weakref.ref(self, joint_calls.observers.remove))

    def add(self, name: str, proxy: object) -> None:
        """Registers an object that is watched under `name`."""
        self._proxies.append((name, proxy))

    def name_of(self, proxy: object) -> str | None:
        """The name under which the object was first watched, if it is watched."""
        return next((name for name, watched in self._proxies if watched is proxy), None)

    def note_joint_call(self, operation: str, targets: Sequence[Target]) -> None:
        """Marks as uncheckable the watched objects among `targets`, which a call that has no model is about to use.

        The objects are matched by kind and name, since the call may go through other proxies than the watched ones.
        """
        mark = {GET_FIRST: TASK_FROM, INTERRUPTED_TASK_DONE: INTERRUPTED}.get(operation, TRANSACTION)
        used = {(target.kind, target.name) for target in targets}  # a proxy gets its namespace only at its first call
        for name, proxy in self._proxies:
            target = getattr(implementation_of(proxy), "target", None)
            if target is not None and (target.kind, target.name) in used:
                self.mark_uncheckable(name, mark)

    def mark_uncheckable(self, name: str, mark: str) -> None:
        """Records a key of `UNCHECKABLE`, so that the check refuses the object instead of misjudging it."""
        self.history.unknown(self.begin(name, mark, ()), time.monotonic())

    def begin(self, target: str, operation: str, arguments: tuple[object, ...]) -> Call:
        """Records the beginning of a call."""
        self._record_session_change()
        thread = str(runtime.thread_token())
        return self.history.invoke(self.history.process, target, operation, arguments, time.monotonic(), thread=thread)

    def run[T](
        self, target: str, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]
    ) -> tuple[Call, T]:
        """Makes a call, and records its beginning and any exception. The caller records the result, by `returned`."""
        call = self.begin(target, operation, arguments)
        try:
            return call, perform()
        except BaseException as error:
            self.failed(call, error)
            raise

    def returned(self, call: Call, value: object, grant: HeldGrant | None = None) -> None:
        """Records the result; `grant` is that of a successful acquire."""
        self._record_session_change()
        if _is_timeout_result(call, value) and self._may_be_unanswered(call):
            self._record_unanswered(call, time.monotonic())
        elif grant is not None:
            self.history.returned(call, grant.fence, time.monotonic(), session=self._sessions.names.get(grant.session))
        elif call.operation in NEVER_RETRIED:
            self.history.returned(call, value, time.monotonic(), session=call.session)
        else:
            # If the session has changed, either the call was retried, or this thread was delayed after its answer.
            session = self.history.session_of(call.process)  # first, so that a concurrent loss leaves no session out
            call.earlier_sessions = self.history._sessions_ended_during(call)  # noqa: SLF001
            self.history.returned(call, value, time.monotonic(), session=session)

    def failed(self, call: Call, error: BaseException) -> None:
        """Records an exception as the object's answer, as an unknown outcome, or as a call that never took place."""
        now = time.monotonic()
        if isinstance(error, LockLost | OutcomeUnknown):
            if self._sessions.is_current_lost():  # else the error concerns a former session
                self._sessions.record_loss()
            self.history.unknown(call, now, error=type(error).__name__)
        elif isinstance(error, GroupUnreachable):
            self._record_unanswered(call, now, error=type(error).__name__)
        elif not isinstance(error, Exception) or isinstance(error, DeadlineExceeded):  # it ends as after Ctrl-C
            self._record_unanswered(call, now)
        elif self._is_argument_error(call, error):
            self.history.forget(call)
        else:
            self._record_raised(call, error, now)

    def _record_raised(self, call: Call, error: Exception, now: float) -> None:
        """Records an exception that is the object's answer, unless it may be a timeout of the client's own."""
        self._record_session_change()
        with self._sessions.lock:  # another thread may be about to notice that the session is lost
            if type(error).__name__ in TIMEOUT_ERRORS and self._may_be_unanswered(call):
                self._record_unanswered(call, now)
            else:
                self.history.raised(call, error, now)

    def _may_be_unanswered(self, call: Call) -> bool:
        """Whether a timeout may be the client's own and not the group's answer.

        That is possible if the session was lost meanwhile, or the group was silent for longer than the client's
        patience. A Condition's wait is exempt: its caller holds the lock when it returns, and otherwise gets LockLost.
        """
        if not self._has_group() or self._kind_called(call) == "Condition":
            return False
        if call.session != self.history.session_of(call.process) or self._sessions.is_current_lost():
            return True
        timeout = _timeout_of(call)
        if timeout is None:
            return False
        assert call.at is not None
        return time.monotonic() - call.at >= timeout + runtime.client(self._sessions.group).settings.patience

    def _record_unanswered(self, call: Call, now: float, *, error: str | None = None) -> None:
        """Records a call without an answer. If it may be granted something, the client will give that back."""
        if call.operation in GRANTING:
            self.history.gave_up(call, now, error=error)
        else:
            self.history.unknown(call, now, error=error)

    def _kind_called(self, call: Call) -> str:
        return self.history.objects[call.object].kind

    def _is_argument_error(self, call: Call, error: BaseException) -> bool:
        if self._kind_called(call) == "Object":
            return isinstance(error, ClassMismatch)  # the others are what its methods raise
        return isinstance(error, ARGUMENT_ERRORS) and (call.operation, type(error).__name__) not in OBJECT_ERRORS

    def check_group(self, proxy: object) -> None:
        """Raises WrongGroup unless an object is in the group of those that are watched already."""
        if not isinstance(proxy, ProxyHandle):
            return
        group = group_of(proxy)
        if self._has_group() and group != self._sessions.group:
            raise WrongGroup("a History follows the sessions of one group: make another for the objects of each Group")
        self._sessions.group = group

    def _has_group(self) -> bool:
        """Whether any watched object has a group behind it; those of the standard library have none."""
        return any(isinstance(proxy, ProxyHandle) for _, proxy in self._proxies)

    def _record_session_change(self) -> None:
        if self._has_group():  # otherwise, asking for the session would create a client
            self._sessions.record_change()


class _SessionTracker:
    """Follows the sessions of this process's client, and records the loss of each at most once."""

    def __init__(self, history: Recording) -> None:
        self._history = history
        self.group = OWN_GROUP
        """The key of the watched objects' group."""
        self.lock = threading.RLock()
        """Held while the attributes below change. It is reentrant, since a finalizer may make a call meanwhile."""
        self._latest = NO_SESSION
        """The id of the latest session that was noticed. It only grows."""
        self._current = NO_SESSION
        """Equals `_latest` until the loss of that session is recorded, and is NO_SESSION from then on."""
        self.names: dict[int, str] = {}
        """By session id, the session's name in the history."""

    def is_current_lost(self) -> bool:
        """Whether the client has lost the session that the history takes to be current."""
        return self._current != NO_SESSION and not runtime.client(self.group).holds_are_valid(self._current)

    def record_change(self) -> None:
        """If the client has a new session, records the loss of the former one."""
        session = runtime.client(self.group).session
        if session <= self._latest:  # a new session has a higher id
            return
        with self.lock:
            if session > self._latest:  # else another thread was faster
                self.record_loss()
                self.names[session] = self._history.session_of(self._history.process)
                self._current = session
                self._latest = session

    def record_loss(self) -> None:
        """Records that the current session was lost, at an unknown time since its last answer."""
        with self.lock:
            if self._current != NO_SESSION:
                self._current = NO_SESSION
                self._history.session_lost_since()


def group_of(proxy: ProxyHandle) -> str:
    """The key of the proxy's group."""
    impl = proxy._dthreading_impl
    return OWN_GROUP if impl.is_local else str(impl.group_key())


def implementation_of(watched: object) -> Any:
    """Returns the implementation behind one of our handles, or None for any other object, such as `threading`'s."""
    return watched._dthreading_impl if isinstance(watched, ProxyHandle) else None


def _timeout_of(call: Call) -> float | None:
    """The call's timeout in seconds; None for no limit."""
    if call.operation not in TIMEOUT_POSITIONS:
        return 0.0
    timeout: float | None = call.argument(TIMEOUT_POSITIONS[call.operation], default=None)
    if timeout == -1:  # the default of a lock's `acquire`
        return None
    return timeout


def _is_timeout_result(call: Call, value: object) -> bool:
    """Whether the result is that of a call which could not go on in time."""
    if call.operation == "put_many" and isinstance(value, tuple):
        _, error = value
        return bool(error == "Full")
    return value is False
