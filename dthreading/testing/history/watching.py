# SPDX-License-Identifier: Apache-2.0
"""Stand-ins for locks and queues that record what is asked of them, by whichever thread, and what came of it."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading.connection import runtime
from dthreading.errors import ClassMismatch, GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.objects.class_proxy import Shared
from dthreading.primitives.local import Local
from dthreading.primitives.proxy import Proxy
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.models.replicated import name_of

if TYPE_CHECKING:
    from types import TracebackType

    from dthreading.objects.class_proxy import Method
    from dthreading.primitives.holds import Hold
    from dthreading.testing.history.recorded import Call
    from dthreading.testing.history.recording import Recording

__all__ = ["ThisProcess", "Watched"]

METHODS: Final[dict[str, tuple[tuple[str, Any], ...]]] = {
    "acquire": (("blocking", True), ("timeout", None)),
    "locked": (),
    "release": (("n", None),),
    "set": (),
    "clear": (),
    "is_set": (),
    "abort": (),
    "reset": (),
    "put": (("item", None), ("block", True), ("timeout", None)),
    "get": (("block", True), ("timeout", None)),
    "join": (),
    "qsize": (),
    "empty": (),
    "full": (),
    "shutdown": (("immediate", False),),
}
"""By name, the parameters with their defaults: a call is recorded by position."""

READS: Final = ("n_waiting", "broken", "parties", "unfinished_tasks", "is_shutdown", "maxsize")
"""Attributes that are recorded as calls when they are read."""

OF_THE_CALLER: Final = (TypeError, ValueError, OverflowError, AttributeError, NotImplementedError)
"""Errors in the arguments: the object was never asked. (But for those that the object itself answers.)"""

NEVER_ASKED_AGAIN: Final = frozenset({"release", "notify", "notify_all"})
"""What ends with its session: it was answered in the one that it was asked in, whatever has become of that since."""

IN_VAIN: Final = frozenset({"Empty", "Full", "BrokenBarrierError", "TimeoutError"})
"""Errors of those who have waited in vain."""

LIMITS: Final = {"acquire": 1, "get": 1, "put": 2, "wait": 0}
"""Where the timeout stands among the arguments; that of `within` is not among them."""

UNSEEN: Final = frozenset({"__iter__"})
"""Methods of users' classes that are not recorded: what they return can be read once."""

ANSWERED: Final = frozenset({("release", "ValueError"), ("task_done", "ValueError")})


class Watched:
    """Wraps a primitive, and records its methods. `watched` is the primitive itself, which a Condition needs."""

    _own: ClassVar = frozenset({"watched", "_here", "_name"})

    def __init__(self, here: ThisProcess, proxy: Any, name: str) -> None:
        self.watched = proxy
        self._here = here
        self._name = name

    def __getattr__(self, attribute: str) -> Any:
        if attribute in METHODS:
            method = getattr(self.watched, attribute)
            return lambda *given, **named: self._call(method, attribute, given, named)
        if attribute in {"reader", "writer"}:
            return WatchedSide(self._here, getattr(self.watched, attribute), self._name)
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
        """Recorded as the put that it is."""
        self.put(item, False)

    def get_nowait(self) -> Any:
        """Recorded as the get that it is."""
        return self.get(False)

    def wait(self, timeout: float | None = None) -> Any:
        """Of a Condition, Event or Barrier."""
        return self._record(self._name, "wait", (timeout,), lambda: self.watched.wait(timeout))

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        """Made of waits, which are what is recorded."""
        end = None if timeout is None else time.monotonic() + timeout
        result = predicate()
        while not result:
            remaining = None if end is None else end - time.monotonic()
            if remaining is not None and remaining <= 0:
                break
            self.wait(remaining)
            result = predicate()
        return result

    def notify(self, n: int = 1) -> None:
        """Of a Condition."""
        self._record_ahead(self._name, "notify", (n,), lambda: self.watched.notify(n))

    def notify_all(self) -> None:
        """Of a Condition."""
        self._record_ahead(self._name, "notify_all", (), self.watched.notify_all)

    def task_done(self) -> None:
        """Of a Queue."""
        self._record_ahead(self._name, "task_done", (), self.watched.task_done)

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
        target = self._here.history.lock_of(self._name) if name in {"acquire", "release", "locked"} else self._name
        record = self._record_ahead if name == "release" else self._record
        return record(target, name, (*given, *rest), lambda: method(*given, **named))

    def _record_ahead(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> None:
        """Records a call that may return before the log has it. A read in the same session, ordered after it, marks its
        end.
        """
        here = self._here
        session = runtime.client().session if isinstance(self.watched, Proxy) else 0
        call, _ = here.run(target, operation, arguments, make)
        if session and not self._is_logged(session):
            lost = LockLost if operation in NEVER_ASKED_AGAIN else OutcomeUnknown
            here.failed(call, lost("its session ended on the way"))
        else:
            here.returned(call, None)

    def _is_logged(self, session: int) -> bool:
        proxy = self.watched
        looked = isinstance(proxy, Local) or proxy._peek(proxy._proxy_probe[0]) is not None  # noqa: SLF001 - any look
        return looked and runtime.client().session == session

    def _record(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> Any:
        call, value = self._here.run(target, operation, arguments, make)
        self._here.returned(call, value, self._hold() if operation == "acquire" and value is True else None)
        return value

    def _hold(self) -> Hold | None:
        """What this thread has just been granted, of a lock of ours."""
        lock = getattr(self.watched, "_lock", self.watched)
        if not hasattr(lock, "_proxy_holds"):
            return None
        lock._proxy_holds.count_anew()  # noqa: SLF001 - as `fence` does: each hold is to have one of its own
        hold: Hold | None = lock._proxy_holds.of(runtime.thread_token())  # noqa: SLF001 - `fence` is anybody's
        return hold


class WatchedSide(Watched):
    """Wraps a side of a ReadWriteLock. Its calls are recorded as the lock's, with the side as their last argument."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> Any:
        """Recorded with all its arguments."""
        return self._record(self._name, "acquire", (blocking, timeout), lambda: self.watched.acquire(blocking, timeout))

    def release(self) -> None:
        """It returns when the log has it."""
        self._record(self._name, "release", (), self.watched.release)

    def _record(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> Any:
        return super()._record(target, operation, (*arguments, self.watched._writes), make)  # noqa: SLF001 - its side

    def _hold(self) -> Any:
        level = self.watched._lock._levels()[-1]  # noqa: SLF001 - `fence` would share a private one
        return level if level.fence else None


def recorded(here: ThisProcess, proxy: Shared, name: str) -> Shared:
    """Records an object of a user's class, all of whose calls go through `_shared_call`."""

    def shared_call(self: Shared, method: Method, values: list[Any], seconds: float | None = None) -> Any:
        make = functools.partial(cls._shared_call, self, method, values, seconds)
        if method.name in UNSEEN:
            return make()
        call, answer = here.run(name, method.name, tuple(values), make)
        here.returned(call, None if answer is self else answer)
        return answer

    cls = type(proxy)
    proxy.__class__ = type(cls.__name__, (cls,), {"__slots__": (), "_shared_call": shared_call})
    return proxy


class ThisProcess:
    """What a history knows of the process that records it: its objects, threads and sessions."""

    def __init__(self, history: Recording) -> None:
        self.history = history
        self._proxies: list[tuple[str, Any]] = []
        self._session = 0
        """The present one; 0: there is none, or it is lost."""
        self._latest = 0
        self._reconfiguration = threading.RLock()  # a finalizer may make a call in the middle of it
        self._labels: dict[int, str] = {}
        """By the group's number of a session, what the history calls it."""

    def watch(self, proxy: Any, name: str | None, made_with: tuple[Any, ...] | None) -> Any:
        """`proxy` with a recorder in front, declared in the history. See `History.watch`."""
        kind = kind_of(proxy)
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

    def run(self, target: str, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> tuple[Call, Any]:
        """Makes a call, and records its beginning and any exception. The caller records the result, by `returned`."""
        self._see()
        thread = str(runtime.thread_token())
        call = self.history.invoke(self.history.process, target, operation, arguments, time.monotonic(), thread=thread)
        try:
            return call, make()
        except BaseException as error:
            self.failed(call, error)
            raise

    def returned(self, call: Call, value: Any, hold: Hold | None = None) -> None:
        """It came back, with that hold if it was an acquire of ours."""
        self._see()
        if value is False and self._is_without_verdict(call):
            self._ends_without_verdict(call, time.monotonic())
        elif hold is None:
            session = call.session if call.operation in NEVER_ASKED_AGAIN else None
            self.history.returned(call, value, time.monotonic(), session=session)
        else:
            self.history.returned(call, hold.fence, time.monotonic(), session=self._labels.get(hold.session))

    def failed(self, call: Call, error: BaseException) -> None:
        """It raised."""
        now = time.monotonic()
        if isinstance(error, LockLost | OutcomeUnknown):
            # It may be about what a former session had, and then the present one goes on.
            if self._session and not runtime.client().holds_are_valid(self._session):
                self._lost()
            self.history.unknown(call, now, error=type(error).__name__)
        elif isinstance(error, GroupUnreachable):
            self.history.unknown(call, now, error=type(error).__name__)
        elif not isinstance(error, Exception):
            self._ends_without_verdict(call, now)
        elif self._is_of_the_caller(call, error):
            self.history.forget(call)
        else:
            self._see()
            with self._reconfiguration:  # another thread may be about to notice that the session is lost
                if type(error).__name__ in IN_VAIN and self._is_without_verdict(call):
                    self._ends_without_verdict(call, now)
                else:
                    self.history.raised(call, error, now)

    def _is_without_verdict(self, call: Call) -> bool:
        """Whether a call that has waited in vain may have heard so from nobody: its session was lost meanwhile, or the
        group has said nothing for as long as the client's patience lasts.
        """
        if not self._has_ours() or self.history.objects[call.object][0] == "Condition":
            return False
        client = runtime.client()
        if call.session != self.history.session_of(call.process):
            return True
        if self._session and not client.holds_are_valid(self._session):
            return True
        limit = call.argument(LIMITS[call.operation], None) if call.operation in LIMITS else 0.0
        assert call.at is not None
        return limit not in {None, -1} and time.monotonic() - call.at >= limit + client.settings.patience

    def _ends_without_verdict(self, call: Call, now: float) -> None:
        (self.history.gave_up if call.operation in {"acquire", "get"} else self.history.unknown)(call, now)

    def _is_of_the_caller(self, call: Call, error: BaseException) -> bool:
        if self.history.objects[call.object][0] == "Object":
            return isinstance(error, ClassMismatch)  # the others are what its methods raise
        return isinstance(error, OF_THE_CALLER) and (call.operation, type(error).__name__) not in ANSWERED

    def _has_ours(self) -> bool:
        """Whether anything here has a group behind it: the standard library's own has none."""
        return any(isinstance(proxy, Proxy) for _, proxy in self._proxies)

    def _see(self) -> None:
        """Notices that the process has another session than before."""
        present = runtime.client().session if self._has_ours() else 0
        if present <= self._latest:
            return
        with self._reconfiguration:
            if present > self._latest:  # else another thread was faster
                self._lost()
                self._labels[present] = self.history.session_of(self.history.process)
                self._session = self._latest = present

    def _lost(self) -> None:
        """The session is lost. When, nobody here can say: at any moment since it was last heard of."""
        with self._reconfiguration:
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
            return (proxy._value,)  # noqa: SLF001 - what it has now is what the history begins with
        case "Barrier":
            return (proxy.parties, proxy._action is not None, proxy._timeout)  # noqa: SLF001 - as above
        case "Queue" | "LifoQueue" | "PriorityQueue":
            target = getattr(proxy, "_proxy_target", None)  # the standard library's have none, nor what is private
            return (proxy.maxsize, bool(target is not None and target.arguments[1]))
    return ()
