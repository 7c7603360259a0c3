# SPDX-License-Identifier: Apache-2.0
"""Wrappers of locks and queues that record each call and its outcome in a history."""

from __future__ import annotations

import contextlib
import functools
import itertools
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from queue import Full
from types import TracebackType
from typing import Any, ClassVar, Final

from dthreading._client.calls import runtime
from dthreading._client.proxies.holding.holds import Hold
from dthreading._client.proxies.local import Local
from dthreading._client.proxies.proxy import Proxy
from dthreading.errors import ClassMismatch, GroupUnreachable, LockLost, OutcomeUnknown, ShutDown
from dthreading.objects.class_proxy import Method, Shared
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.models.replicated import name_of
from dthreading.testing.history.recorded import Call
from dthreading.testing.history.recording import Recording
from dthreading.testing.history.watched_containers import WRAPPERS, content_of

__all__ = ["Watched", "Watcher"]

METHODS: Final[dict[str, tuple[tuple[str, Any], ...]]] = {
    "acquire": (("blocking", True), ("timeout", None)),
    "locked": (),
    "release": (("n", None),),
    "notify": (("n", 1),),
    "notify_all": (),
    "set": (),
    "clear": (),
    "is_set": (),
    "abort": (),
    "reset": (),
    "put": (("item", None), ("block", True), ("timeout", None), ("delay", None)),
    "get": (("block", True), ("timeout", None)),
    "get_many": (("max_items", None), ("block", True), ("timeout", None)),
    "task_done": (("n", None),),
    "join": (),
    "qsize": (),
    "empty": (),
    "full": (),
    "shutdown": (("immediate", False),),
}
"""The parameters of each method, with their defaults: arguments are recorded by position."""

ONE_WAY: Final = frozenset({"release", "notify", "notify_all", "task_done"})
"""Methods that may return before the log has the call."""

READS: Final = ("n_waiting", "broken", "parties", "unfinished_tasks", "is_shutdown", "maxsize")
"""Attributes that are recorded as calls when they are read."""

ARGUMENT_ERRORS: Final = (TypeError, ValueError, OverflowError, AttributeError, NotImplementedError)
"""Errors in the arguments, for which the call never reached the object; except for those in OBJECT_ERRORS."""

NEVER_RETRIED: Final = frozenset({"release", "notify", "notify_all"})
"""Operations that are not retried in a new session, so their answer belongs to the session that began them."""

TIMEOUT_ERRORS: Final = frozenset({"Empty", "Full", "BrokenBarrierError", "TimeoutError"})
"""The errors of a wait that has timed out."""

TIMEOUT_POSITIONS: Final = {"acquire": 1, "get": 1, "get_many": 2, "tasks": 2, "put": 2, "put_many": 2, "wait": 0}
"""The position of the timeout among the arguments. That of `within` is not among them."""

GRANTING: Final = frozenset({"acquire", "get", "get_many", "tasks"})
"""Operations whose grant goes back if their caller gives up."""

UNRECORDED: Final = frozenset({"__iter__"})
"""Methods of users' classes that are not recorded, because their result can be read only once."""

OBJECT_ERRORS: Final = frozenset({("release", "ValueError"), ("task_done", "ValueError")})

_block_numbers: Final = itertools.count(1)


class Watched:
    """Wraps a primitive, and records its methods. `watched` is the primitive itself, which a Condition needs."""

    _own: ClassVar = frozenset({"watched", "_watcher", "_name"})

    def __init__(self, watcher: Watcher, proxy: Any, name: str) -> None:
        self.watched = proxy
        self._watcher = watcher
        self._name = name

    def __getattr__(self, attribute: str) -> Any:
        if attribute in METHODS:
            method = getattr(self.watched, attribute)
            return lambda *given, **named: self._call(method, attribute, given, named)
        if attribute == "resize":  # the name of its parameter differs by class
            resize = self.watched.resize
            return lambda *given, **named: self._record(
                self._name, attribute, (*given, *named.values()), lambda: resize(*given, **named)
            )
        if attribute in {"reader", "writer"}:
            return WatchedSide(self._watcher, getattr(self.watched, attribute), self._name)
        if attribute in READS:
            return self._record(self._name, attribute, (), lambda: getattr(self.watched, attribute))
        return getattr(self.watched, attribute)

    def __setattr__(self, attribute: str, value: Any) -> None:
        if attribute in self._own:
            object.__setattr__(self, attribute, value)
        elif attribute == "maxsize":
            self._record(self._name, "set_maxsize", (value,), lambda: setattr(self.watched, attribute, value))
        else:
            setattr(self.watched, attribute, value)

    def put_nowait(self, item: Any) -> None:
        """Recorded as a `put`."""
        self.put(item, False)

    def get_nowait(self) -> Any:
        """Recorded as a `get`."""
        return self.get(False)

    def put_many(self, items: Iterable[Any], block: bool = True, timeout: float | None = None, **delay: Any) -> None:
        """Recorded with the answer (how many were put, the name of the error that stopped it or None)."""
        items, refusals = list(items), []

        def make() -> tuple[int, str | None]:
            try:
                self.watched.put_many(items, block, timeout, **delay)
            except (Full, ShutDown, TypeError) as error:
                if isinstance(error, TypeError) and not vars(error)["put"]:
                    raise
                refusals.append(error)
                return vars(error)["put"], type(error).__name__
            return len(items), None

        self._record(self._name, "put_many", (items, block, timeout, *delay.values()), make)
        if refusals:
            raise refusals.pop()

    @contextlib.contextmanager
    def task(self, block: bool = True, timeout: float | None = None) -> Iterator[Any]:
        """Recorded as `tasks(1)`."""
        with self._block(self.watched.task(block, timeout), (1, block, timeout), lambda item: [item]) as item:
            yield item

    def tasks(self, max_items: int, block: bool = True, timeout: float | None = None) -> Any:
        """Its beginning and its end are recorded as two calls."""
        return self._block(self.watched.tasks(max_items, block, timeout), (max_items, block, timeout), list)

    @contextlib.contextmanager
    def _block(self, manager: Any, arguments: tuple[Any, ...], as_list: Callable[[Any], list[Any]]) -> Iterator[Any]:
        number = next(_block_numbers)
        call, given = self._watcher.run(self._name, "tasks", (*arguments, number), manager.__enter__)
        self._watcher.returned(call, as_list(given))
        try:
            yield given
        except BaseException as error:
            end = functools.partial(manager.__exit__, type(error), error, error.__traceback__)
            self._record_ahead(self._name, "end_tasks", (number, False), end)
            raise
        self._record_ahead(self._name, "end_tasks", (number, True), lambda: manager.__exit__(None, None, None))

    def wait(self, timeout: float | None = None) -> Any:
        return self._record(self._name, "wait", (timeout,), lambda: self.watched.wait(timeout))

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        """Recorded as the calls of `wait` that it consists of."""
        end = None if timeout is None else time.monotonic() + timeout
        result = predicate()
        while not result:
            remaining = None if end is None else end - time.monotonic()
            if remaining is not None and remaining <= 0:
                break
            self.wait(remaining)
            result = predicate()
        return result

    def __enter__(self) -> Any:
        return self.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self.release()
        except Exception:
            if kind is None:
                raise

    def __repr__(self) -> str:
        return f"<recorded {self.watched!r}>"

    # --- one call

    def _call(self, method: Callable[..., Any], name: str, given: tuple[Any, ...], named: dict[str, Any]) -> Any:
        rest = [named.get(parameter, default) for parameter, default in METHODS[name][len(given) :]]
        while rest and rest[-1] is None:
            rest.pop()
        target = self._watcher.history.lock_of(self._name) if name in {"acquire", "release", "locked"} else self._name
        record = self._record_ahead if name in ONE_WAY else self._record
        return record(target, name, (*given, *rest), lambda: method(*given, **named))

    def _record_ahead(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> None:
        """Records a call that may return before the log has it. A read in the same session, ordered after it, marks its
        end.
        """
        session = runtime.client().session if isinstance(self.watched, Proxy) else 0
        call, _ = self._watcher.run(target, operation, arguments, make)
        if session and not self._is_logged(session):
            lost = LockLost if operation in NEVER_RETRIED else OutcomeUnknown
            self._watcher.failed(call, lost("its session ended on the way"))
        else:
            self._watcher.returned(call, None)

    def _is_logged(self, session: int) -> bool:
        proxy = self.watched
        was_read = isinstance(proxy, Local) or proxy._proxy_peek(proxy._proxy_probe[0]) is not None  # noqa: SLF001 - any read will do
        return was_read and runtime.client().session == session

    def _record(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> Any:
        call, value = self._watcher.run(target, operation, arguments, make)
        self._watcher.returned(call, value, self._hold() if operation == "acquire" and value is True else None)
        return value

    def _hold(self) -> Hold | None:
        """The hold that this thread has just been granted; None for a lock of the standard library."""
        lock = getattr(self.watched, "_lock", self.watched)
        if not hasattr(lock, "_proxy_holds"):
            return None
        lock._proxy_holds.reset_use_count()  # noqa: SLF001 - as `fence` does, so that each hold has its own
        hold: Hold | None = lock._proxy_holds.of(runtime.thread_token())  # noqa: SLF001 - `fence` may be another's
        return hold


class WatchedSide(Watched):
    """Wraps a side of a ReadWriteLock. Its calls are recorded as the lock's, with the side as their last argument."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> Any:
        return self._record(self._name, "acquire", (blocking, timeout), lambda: self.watched.acquire(blocking, timeout))

    def release(self) -> None:
        """Unlike the release of a plain lock, it returns only when the log has it."""
        self._record(self._name, "release", (), self.watched.release)

    def _record(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> Any:
        return super()._record(target, operation, (*arguments, self.watched._writes), make)  # noqa: SLF001 - its side

    def _hold(self) -> Any:
        level = self.watched._lock._held_levels()[-1]  # noqa: SLF001 - `fence` would share a private one
        return level if level.fence else None


def recorded(watcher: Watcher, proxy: Shared, name: str) -> Shared:
    """Records an object of a user's class, all of whose calls go through `_shared_call`."""

    def shared_call(self: Shared, method: Method, values: list[Any], seconds: float | None = None) -> Any:
        make = functools.partial(cls._shared_call, self, method, values, seconds)
        if method.name in UNRECORDED:
            return make()
        call, answer = watcher.run(name, method.name, tuple(values), make)
        watcher.returned(call, None if answer is self else answer)
        return answer

    cls = type(proxy)
    proxy.__class__ = type(cls.__name__, (cls,), {"__slots__": (), "_shared_call": shared_call})
    return proxy


class Watcher:
    """Records the calls of this process, and notices when its session changes."""

    def __init__(self, history: Recording) -> None:
        self.history = history
        self._proxies: list[tuple[str, Any]] = []
        self._session = 0
        """The id of the current session; 0 if there is none or it is lost."""
        self._latest = 0
        self._session_lock = threading.RLock()  # a finalizer may make a call in the middle of it
        self._labels: dict[int, str] = {}
        """By session id, the session's name in the history."""

    def watch(self, proxy: Any, name: str | None, made_with: tuple[Any, ...] | None) -> Any:
        """See `History.watch`."""
        kind = kind_of(proxy)
        if kind in WRAPPERS:
            name = name or proxy._proxy_get_name()  # noqa: SLF001 - the `name` of a Namespace is data
            self.history.declare(name, kind, *((content_of(kind, proxy),) if made_with is None else made_with))
            self._proxies.append((name, proxy))
            return WRAPPERS[kind](self, proxy, name)
        name = name or getattr(proxy, "name", None) or f"{kind} {len(self.history.objects) + 1}"
        if isinstance(proxy, Shared):
            self._proxies.append((name, proxy))
            given, named = proxy._shared_given  # noqa: SLF001 - what it was made with
            self.history.declare(name, kind, name_of(type(proxy)), given, tuple(named.items()))
            return recorded(self, proxy, name)
        if kind == "Condition":
            lock = proxy._lock  # noqa: SLF001 - in the standard library it has no other name, either
            known = [other for other, watched in self._proxies if watched is lock]
            lock_name = known[0] if known else getattr(lock, "name", None) or f"{name}.lock"
            self.history.declare(lock_name, kind_of(lock))
            self.history.declare(name, kind, lock_name)
        else:
            self.history.declare(name, kind, *(arguments_of(kind, proxy) if made_with is None else made_with))
        self._proxies.append((name, proxy))
        return Watched(self, proxy, name)

    def begin(self, target: str, operation: str, arguments: tuple[Any, ...]) -> Call:
        """Records the beginning of a call."""
        self._notice_new_session()
        thread = str(runtime.thread_token())
        return self.history.invoke(self.history.process, target, operation, arguments, time.monotonic(), thread=thread)

    def run(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> tuple[Call, Any]:
        """Makes a call, and records its beginning and any exception. The caller records the result, by `returned`."""
        call = self.begin(target, operation, arguments)
        try:
            return call, make()
        except BaseException as error:
            self.failed(call, error)
            raise

    def returned(self, call: Call, value: Any, hold: Hold | None = None) -> None:
        """Records the result; `hold` is that of a successful acquire."""
        self._notice_new_session()
        is_refusal = value is False or (call.operation == "put_many" and value[1] == "Full")
        if is_refusal and self._may_be_unanswered(call):
            self._record_unanswered(call, time.monotonic())
        elif hold is None:
            session = call.session if call.operation in NEVER_RETRIED else None
            self.history.returned(call, value, time.monotonic(), session=session)
        else:
            self.history.returned(call, hold.fence, time.monotonic(), session=self._labels.get(hold.session))

    def failed(self, call: Call, error: BaseException) -> None:
        """Records an exception."""
        now = time.monotonic()
        if isinstance(error, LockLost | OutcomeUnknown):
            # The error may concern a former session, while the current one goes on.
            if self._session and not runtime.client().holds_are_valid(self._session):
                self._record_lost_session()
            self.history.unknown(call, now, error=type(error).__name__)
        elif isinstance(error, GroupUnreachable):
            self.history.unknown(call, now, error=type(error).__name__)
        elif not isinstance(error, Exception):
            self._record_unanswered(call, now)
        elif self._is_argument_error(call, error):
            self.history.forget(call)
        else:
            self._notice_new_session()
            with self._session_lock:  # another thread may be about to notice that the session is lost
                if type(error).__name__ in TIMEOUT_ERRORS and self._may_be_unanswered(call):
                    self._record_unanswered(call, now)
                else:
                    self.history.raised(call, error, now)

    def _may_be_unanswered(self, call: Call) -> bool:
        """Whether a timeout may be the client's own and not the group's answer: the session was lost meanwhile, or the
        group was silent for longer than the client's patience.
        """
        if not self._has_group() or self.history.objects[call.object][0] == "Condition":
            return False
        client = runtime.client()
        if call.session != self.history.session_of(call.process):
            return True
        if self._session and not client.holds_are_valid(self._session):
            return True
        limit = call.argument(TIMEOUT_POSITIONS[call.operation], None) if call.operation in TIMEOUT_POSITIONS else 0.0
        assert call.at is not None
        return limit not in {None, -1} and time.monotonic() - call.at >= limit + client.settings.patience

    def _record_unanswered(self, call: Call, now: float) -> None:
        (self.history.gave_up if call.operation in GRANTING else self.history.unknown)(call, now)

    def _is_argument_error(self, call: Call, error: BaseException) -> bool:
        if self.history.objects[call.object][0] == "Object":
            return isinstance(error, ClassMismatch)  # the others are what its methods raise
        return isinstance(error, ARGUMENT_ERRORS) and (call.operation, type(error).__name__) not in OBJECT_ERRORS

    def _has_group(self) -> bool:
        """Whether any watched object has a group behind it; those of the standard library have none."""
        return any(isinstance(proxy, Proxy) for _, proxy in self._proxies)

    def _notice_new_session(self) -> None:
        """Notices when the process has a new session."""
        current = runtime.client().session if self._has_group() else 0
        if current <= self._latest:
            return
        with self._session_lock:
            if current > self._latest:  # else another thread was faster
                self._record_lost_session()
                self._labels[current] = self.history.session_of(self.history.process)
                self._session = self._latest = current

    def _record_lost_session(self) -> None:
        """Records that the session was lost, at an unknown time since its last answer."""
        with self._session_lock:
            if self._session:
                self._session = 0
                self.history.session_lost_since()


def kind_of(proxy: Any) -> str:
    """The name of its class, or of the nearest base that has a model."""
    if isinstance(proxy, type(threading.Lock())):
        return "Lock"
    if isinstance(proxy, Shared):
        return "Object"
    for base in type(proxy).__mro__:
        name = base.__name__.lstrip("_")
        if name in MODELS or name == "Condition":
            return name
    raise TypeError(f"there is no model of a {type(proxy).__qualname__}")


def arguments_of(kind: str, proxy: Any) -> tuple[Any, ...]:
    """What the model is to be made with."""
    match kind:
        case "Semaphore" | "BoundedSemaphore":
            return (proxy._value,)  # noqa: SLF001 - the history begins with the current value
        case "Barrier":
            return (proxy.parties, proxy._action is not None, proxy._timeout)  # noqa: SLF001 - as above
        case "Queue" | "LifoQueue" | "PriorityQueue":
            if isinstance(proxy, Local):
                return proxy._local_arguments()  # noqa: SLF001 - as it would have them in the group
            target = getattr(proxy, "_proxy_target", None)  # the standard library's have none
            return (proxy.maxsize, *((False,) if target is None else target.arguments[1:]))
    return ()
