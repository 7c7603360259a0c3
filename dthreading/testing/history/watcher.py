# SPDX-License-Identifier: Apache-2.0
"""Records what each call of this process shows about its own outcome, and about the loss of a session."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, TypeVar

from dthreading._client.calls import runtime
from dthreading._client.proxies.holding.holds import Hold
from dthreading._client.proxies.proxy import Proxy
from dthreading.errors import ClassMismatch, GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.testing.history.recorded import Call
from dthreading.testing.history.recording import Recording

__all__ = ["NEVER_RETRIED", "NO_SESSION", "Watcher"]

T = TypeVar("T")

NO_SESSION: Final = 0
"""In place of a session's id: the client has none, or the primitive is one of the standard library."""

ARGUMENT_ERRORS: Final = (TypeError, ValueError, OverflowError, AttributeError, NotImplementedError)
"""Errors in the arguments, for which the call never reached the object; except for those in OBJECT_ERRORS."""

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
        self._session = NO_SESSION
        """The id of the current session; NO_SESSION once it is lost."""
        self._latest_session = NO_SESSION
        """The id of the latest session that was noticed, even if it is lost."""
        self._session_lock = threading.RLock()  # a finalizer may make a call in the middle of it
        self._session_names: dict[int, str] = {}
        """By session id, the session's name in the history."""

    def add(self, name: str, proxy: object) -> None:
        """Registers an object that is watched under `name`."""
        self._proxies.append((name, proxy))

    def name_of(self, proxy: object) -> str | None:
        """The name under which the object was first watched, if it is watched."""
        return next((name for name, watched in self._proxies if watched is proxy), None)

    def begin(self, target: str, operation: str, arguments: tuple[object, ...]) -> Call:
        """Records the beginning of a call."""
        self._record_session_change()
        thread = str(runtime.thread_token())
        return self.history.invoke(self.history.process, target, operation, arguments, time.monotonic(), thread=thread)

    def run(
        self, target: str, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]
    ) -> tuple[Call, T]:
        """Makes a call, and records its beginning and any exception. The caller records the result, by `returned`."""
        call = self.begin(target, operation, arguments)
        try:
            return call, perform()
        except BaseException as error:
            self.failed(call, error)
            raise

    def returned(self, call: Call, value: object, hold: Hold | None = None) -> None:
        """Records the result; `hold` is that of a successful acquire."""
        self._record_session_change()
        if _is_refusal(call, value) and self._may_be_unanswered(call):
            self._record_unanswered(call, time.monotonic())
        elif hold is None:
            session_name = call.session if call.operation in NEVER_RETRIED else None  # None: the current session
            self.history.returned(call, value, time.monotonic(), session=session_name)
        else:
            self.history.returned(call, hold.fence, time.monotonic(), session=self._session_names.get(hold.session))

    def failed(self, call: Call, error: BaseException) -> None:
        """Records an exception."""
        now = time.monotonic()
        if isinstance(error, LockLost | OutcomeUnknown):
            if self._is_session_lost():  # else the error concerns a former session
                self._record_lost_session()
            self.history.unknown(call, now, error=type(error).__name__)
        elif isinstance(error, GroupUnreachable):
            self.history.unknown(call, now, error=type(error).__name__)
        elif not isinstance(error, Exception):  # an interrupt, such as Ctrl-C
            self._record_unanswered(call, now)
        elif self._is_argument_error(call, error):
            self.history.forget(call)
        else:
            self._record_raised(call, error, now)

    def _record_raised(self, call: Call, error: Exception, now: float) -> None:
        """Records an exception that is the object's answer, unless it may be a timeout of the client's own."""
        self._record_session_change()
        with self._session_lock:  # another thread may be about to notice that the session is lost
            if type(error).__name__ in TIMEOUT_ERRORS and self._may_be_unanswered(call):
                self._record_unanswered(call, now)
            else:
                self.history.raised(call, error, now)

    def _is_session_lost(self) -> bool:
        """Whether the client has lost the session that the history takes to be current."""
        return self._session != NO_SESSION and not runtime.client().holds_are_valid(self._session)

    def _may_be_unanswered(self, call: Call) -> bool:
        """Whether a timeout may be the client's own and not the group's answer: the session was lost meanwhile, or the
        group was silent for longer than the client's patience.
        """
        if not self._has_group() or self._kind_called(call) == "Condition":
            return False
        if call.session != self.history.session_of(call.process) or self._is_session_lost():
            return True
        timeout = 0.0
        if call.operation in TIMEOUT_POSITIONS:
            timeout = call.argument(TIMEOUT_POSITIONS[call.operation], None)
        if timeout in {None, -1}:  # no timeout
            return False
        assert call.at is not None
        return time.monotonic() - call.at >= timeout + runtime.client().settings.patience

    def _record_unanswered(self, call: Call, now: float) -> None:
        if call.operation in GRANTING:
            self.history.gave_up(call, now)
        else:
            self.history.unknown(call, now)

    def _kind_called(self, call: Call) -> str:
        return self.history.objects[call.object].kind

    def _is_argument_error(self, call: Call, error: BaseException) -> bool:
        if self._kind_called(call) == "Object":
            return isinstance(error, ClassMismatch)  # the others are what its methods raise
        return isinstance(error, ARGUMENT_ERRORS) and (call.operation, type(error).__name__) not in OBJECT_ERRORS

    def _has_group(self) -> bool:
        """Whether any watched object has a group behind it; those of the standard library have none."""
        return any(isinstance(proxy, Proxy) for _, proxy in self._proxies)

    def _record_session_change(self) -> None:
        """If the process has a new session, records the loss of the former one."""
        if not self._has_group():
            return
        current = runtime.client().session
        if current <= self._latest_session:  # a new session has a higher id
            return
        with self._session_lock:
            if current > self._latest_session:  # else another thread was faster
                self._record_lost_session()
                self._session_names[current] = self.history.session_of(self.history.process)
                self._session = current
                self._latest_session = current

    def _record_lost_session(self) -> None:
        """Records that the session was lost, at an unknown time since its last answer."""
        with self._session_lock:
            if self._session != NO_SESSION:
                self._session = NO_SESSION
                self.history.session_lost_since()


def _is_refusal(call: Call, value: object) -> bool:
    """Whether the result is that of a call which could not go on in time."""
    if call.operation == "put_many" and isinstance(value, tuple):
        _, error = value
        return bool(error == "Full")
    return value is False
