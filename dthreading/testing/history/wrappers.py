# SPDX-License-Identifier: Apache-2.0
"""Wraps locks, queues and containers so that each call is recorded in a history.

`watch`, at the end of the module, declares an object in the history and chooses its wrapper. The object may be of any
class of dthreading, `threading` or `queue` that has a model. These classes have no common interface, so `proxy` is
typed `Any`, and its kind decides which attributes are read.

Each container has its own wrapper class, and `Watched` wraps all locks, queues and other primitives. An object of a
user's class is not wrapped, since its proxy has a hook for the watcher.
"""

import contextlib
import copy
import itertools
import operator
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from queue import Full
from types import TracebackType
from typing import Any, ClassVar, Final

from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.queues.public import Queue
from dthreading._client.queues.tasks import Fail, Postpone, decision_in
from dthreading._client.transport import runtime
from dthreading.errors import LockLost, OutcomeUnknown, ShutDown
from dthreading.objects.class_proxy import Method, Shared
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.models.replicated import name_of
from dthreading.testing.history.recorded import NAMED, PRIVATE, SEVERAL_PERMITS, UNOWNED, Call
from dthreading.testing.history.recording import NEVER_RETRIED, NO_SESSION, Watcher, group_of, implementation_of
from dthreading.wire.messages import Lifetime

# --- Containers

type _ValueFunction = Callable[[object], object]
"""A caller's function of a stored value: the argument of `change`, or the predicate of `wait_for`."""

_FORWARDED: Final = frozenset({
    "append", "clear", "copy", "count", "get", "index", "insert", "pop", "popitem", "remove", "reverse", "setdefault",
    "sort",
})  # fmt: skip
"""The methods that are recorded under their own names, with their positional arguments."""

_SET_UPDATES: Final = frozenset({"update", "difference_update", "intersection_update", "symmetric_difference_update"})
"""The methods of a Set that take iterables."""

_NOT_RECORDED: Final = frozenset({"name", "get_lock"})
"""The attributes that are passed through, since they do not touch the content."""


def content_of(kind: str, proxy: Any) -> object:
    """Returns a copy of the container's content, which is the initial state of its model."""
    if kind == "Value":
        return {"value": copy.deepcopy(proxy.value)}
    return proxy._dthreading_impl.run(proxy._dthreading_impl.copy())  # a Namespace has no public methods


class _ChangeAttempts:
    """Records the beginning of one `change` as a single call: `replace(key, old, new, *default)`.

    The container runs the caller's function again after each conflict. Only the last attempt has an effect, so each
    attempt removes the previous one from the history.
    """

    def __init__(self, watcher: Watcher, name: str, key: object, default: tuple[object, ...]) -> None:
        self._watcher = watcher
        self._name = name
        self._key = key
        self._default = default  # not copied, so a later change by the caller also changes the history
        self.latest: Call | None = None
        """The call of the latest attempt; None until the function has returned in that attempt."""
        # The arguments are not known until the function runs. So a placeholder is recorded and removed, only to obtain
        # the position and the time at which the change begins.
        self._placeholder = watcher.begin(name, "len", ())
        watcher.history.forget(self._placeholder)

    def run(self, function: _ValueFunction, value: object) -> object:
        """Makes one attempt, and returns the new value."""
        if self.latest is not None:
            conflicted, self.latest = self.latest, None
            self._watcher.history.forget(conflicted)
        old = copy.deepcopy(value)
        new = function(value)
        self.latest = self._watcher.begin(self._name, "replace", (self._key, old, copy.deepcopy(new), *self._default))
        # An unchanged value is only read, so the call may have taken effect before this attempt.
        self.latest.called = self._placeholder.called
        self.latest.at = self._placeholder.at
        return new


class _ContainerWrapper:
    """The base class of the containers' wrappers. `watched` is the container itself.

    A container returns values that write their changes back to it, as in `shared["key"].append(1)`. Such a write would
    be missing from the history, so the wrappers return plain copies. `models.containers` describes the recorded
    operations.

    A wrapper compares by identity. To compare the content of a collection, use its `copy()`.
    """

    watched: Any
    _watcher: Watcher
    _name: str

    def __init__(self, watcher: Watcher, proxy: object, name: str) -> None:
        vars(self).update(watched=proxy, _watcher=watcher, _name=name)  # bypasses the `__setattr__` of a Namespace

    def _record[T](self, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]) -> T:
        """Calls `perform`, and records it as `operation`.

        The history gets its own copies of the arguments and the result, since the caller may change them later.
        """
        arguments = copy.deepcopy(arguments)
        call, value = self._watcher.run(self._name, operation, arguments, lambda: copy.deepcopy(perform()))
        self._watcher.returned(call, copy.deepcopy(value))
        return value

    def _record_change[T](
        self, key: object, change: Callable[[_ValueFunction], T], function: _ValueFunction, *default: object
    ) -> T:
        """Calls `change(function)`, and records it. `default` holds the value for a missing key, if one was given."""
        attempts = _ChangeAttempts(self._watcher, self._name, key, default)
        try:
            value = change(partial(attempts.run, function))
        except BaseException as error:
            if attempts.latest is not None:
                self._watcher.failed(attempts.latest, error)
            raise
        assert attempts.latest is not None
        self._watcher.returned(attempts.latest, None)
        return copy.deepcopy(value)

    def __repr__(self) -> str:
        return f"<recorded {self.watched!r}>"


class _Collection(_ContainerWrapper):
    """The methods that the wrappers of Dict, List and Set have in common."""

    def __getattr__(self, attribute: str) -> object:
        if attribute in _NOT_RECORDED:
            return getattr(self.watched, attribute)
        if attribute not in _FORWARDED:
            raise AttributeError(f"a history does not record {attribute!r}")
        return partial(self._record_method, attribute, getattr(self.watched, attribute))

    def _record_method[T](self, name: str, method: Callable[..., T], *arguments: object) -> T:
        return self._record(name, arguments, lambda: method(*arguments))

    def _record_operator(self, function: Callable[..., object], *arguments: object) -> object:
        """Applies a function of the module `operator` to the container, and records it under its name."""
        if any(isinstance(argument, slice) for argument in arguments):
            raise TypeError("a history does not record slices")
        return self._record(function.__name__, arguments, lambda: function(self.watched, *arguments))

    def __getitem__(self, key: object) -> object:
        return self._record_operator(operator.getitem, key)

    def __setitem__(self, key: object, value: object) -> None:
        self._record_operator(operator.setitem, key, value)

    def __delitem__(self, key: object) -> None:
        self._record_operator(operator.delitem, key)

    def __contains__(self, key: object) -> bool:
        return bool(self._record_operator(operator.contains, key))

    def __len__(self) -> int:
        return self._record("len", (), lambda: len(self.watched))

    def __iter__(self) -> Iterator[object]:
        return iter([*self._record_copy()])

    def _record_copy(self) -> Any:
        return self._record("copy", (), lambda: copy.deepcopy(self.watched))

    def change(self, key: object, function: _ValueFunction, *default: object) -> object:
        """Recorded as a `replace`."""
        return self._record_change(key, lambda attempt: self.watched.change(key, attempt, *default), function, *default)


class _Dict(_Collection):
    """Wraps a Dict. Operations with a time to live are all recorded with the arguments (key, value, ttl)."""

    def set(self, key: object, value: object, ttl: float | None = None) -> None:
        self._record("set", (key, value, ttl), lambda: self.watched.set(key, value, ttl))

    def add(self, key: object, value: object, ttl: float | None = None) -> object:
        return self._record("add", (key, value, ttl), lambda: self.watched.add(key, value, ttl))

    def touch(self, key: object, ttl: float | None) -> object:
        return self._record("touch", (key, None, ttl), lambda: self.watched.touch(key, ttl))

    def increment(self, key: object, n: object = 1, ttl: float | None = None) -> object:
        return self._record("increment", (key, n, ttl), lambda: self.watched.increment(key, n, ttl))

    def keys(self) -> object:
        return self._record_copy().keys()

    def values(self) -> object:
        return self._record_copy().values()

    def items(self) -> object:
        return self._record_copy().items()

    def update(self, other: Any = (), /, **more: object) -> None:
        pairs = dict(other, **more)
        self._record("update", (pairs,), lambda: self.watched.update(pairs))

    def wait_for(self, key: object, predicate: _ValueFunction | None = None, timeout: float | None = None) -> object:
        return self._record("wait_for", (key,), lambda: self.watched.wait_for(key, predicate, timeout))


class _List(_Collection):
    """Wraps a List or an Array."""

    def extend(self, values: Iterable[object]) -> None:
        values = list(values)
        self._record("extend", (values,), lambda: self.watched.extend(values))

    def wait_for(self, predicate: _ValueFunction, timeout: float | None = None) -> object:
        return self._record("wait_for", (), lambda: self.watched.wait_for(predicate, timeout))


class _Set(_Collection):
    """Wraps a Set."""

    def __getattr__(self, attribute: str) -> object:
        if attribute in _SET_UPDATES:
            return partial(self._record_update, attribute, getattr(self.watched, attribute))
        return super().__getattr__(attribute)

    def add(self, value: object) -> object:
        return self._record_method("add", self.watched.add, value)

    def discard(self, value: object) -> object:
        return self._record_method("discard", self.watched.discard, value)

    def _record_update[T](self, name: str, method: Callable[..., T], *others: Iterable[object]) -> T:
        """Records the arguments as sets, since an iterator can be read only once."""
        return self._record_method(name, method, *map(set, others))


class _Namespace(_ContainerWrapper):
    """Wraps a Namespace, whose attributes are recorded as the entries of a dict."""

    def __getattr__(self, name: str) -> object:
        try:
            return self._record("getitem", (name,), lambda: self._access_attribute(getattr, name))
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: object) -> None:
        self._record("setitem", (name, value), lambda: setattr(self.watched, name, value))

    def __delattr__(self, name: str) -> None:
        try:
            self._record("delitem", (name,), lambda: self._access_attribute(delattr, name))
        except KeyError:
            raise AttributeError(name) from None

    def _access_attribute(self, access: Callable[[object, str], object], name: str) -> object:
        """Applies `getattr` or `delattr`. A missing attribute raises KeyError, which is what the model answers."""
        try:
            return access(self.watched, name)
        except AttributeError:
            raise KeyError(name) from None


class _Value(_ContainerWrapper):
    """Wraps a Value, which is recorded as a dict with the single key "value"."""

    @property
    def value(self) -> object:
        return self.get()

    @value.setter
    def value(self, value: object) -> None:
        self.set(value)

    def get(self) -> object:
        return self._record("getitem", ("value",), self.watched.get)

    def set(self, value: object) -> None:
        self._record("setitem", ("value", value), lambda: self.watched.set(value))

    def increment(self, n: object = 1) -> object:
        return self._record("increment", ("value", n, None), lambda: self.watched.increment(n))

    def get_lock(self) -> object:
        return self.watched.get_lock()

    def change(self, function: _ValueFunction) -> object:
        return self._record_change("value", self.watched.change, function)

    def wait_for(self, predicate: _ValueFunction | None = None, timeout: float | None = None) -> object:
        return self._record("wait_for", ("value",), lambda: self.watched.wait_for(predicate, timeout))


WRAPPERS: Final = {"Dict": _Dict, "List": _List, "Array": _List, "Namespace": _Namespace, "Value": _Value, "Set": _Set}
"""The wrapper class for each kind of container."""


# --- Locks, queues and other primitives

METHODS: Final[dict[str, dict[str, object]]] = {
    "acquire": {"blocking": True, "timeout": None},
    "locked": {},
    "release": {"n": None},
    "notify": {"n": 1},
    "notify_all": {},
    "set": {},
    "clear": {},
    "is_set": {},
    "abort": {},
    "reset": {},
    "put": {"item": None, "block": True, "timeout": None},
    "cancel": {"id": None},
    "state": {"id": None},
    "attempt": {},
    "get": {"block": True, "timeout": None},
    "get_many": {"max_items": None, "block": True, "timeout": None},
    "task_done": {"n": None},
    "join": {},
    "qsize": {},
    "empty": {},
    "full": {},
    "shutdown": {"immediate": False},
}
"""The parameters of each method, with their defaults: arguments are recorded by position."""

LABEL_METHODS: Final = frozenset({"cancel", "state", "attempt"})
"""The methods that are recorded only if they are those of our Queue. A subclass may use the names for other things."""

ONE_WAY: Final = frozenset({"release", "notify", "notify_all", "task_done"})
"""Methods that may return before the log has the call."""

LOCK_METHODS: Final = frozenset({"acquire", "release", "locked"})
"""The methods of a Condition that are recorded as calls to its lock."""

READS: Final = ("n_waiting", "broken", "parties", "unfinished_tasks", "is_shutdown", "maxsize")
"""Attributes that are recorded as calls when they are read."""

_block_numbers: Final = itertools.count(1)


def _by_position(method: str, args: tuple[object, ...], kwargs: dict[str, object]) -> tuple[object, ...]:
    """Returns the arguments of a call as a history has them: with defaults filled in, except for trailing Nones."""
    values = [kwargs.get(parameter, default) for parameter, default in METHODS[method].items()]
    rest = values[len(args) :]
    while rest and rest[-1] is None:
        rest.pop()
    return (*args, *rest)


def _put_keywords(keywords: dict[str, object]) -> tuple[object, ...]:
    """Returns the recorded arguments of a put or put_many that follow its timeout: the delay, and then the label."""
    delay, item_id, lane = keywords.get("delay"), keywords.get("id"), keywords.get("lane")
    if item_id is None and lane is None:
        return () if delay is None else (delay,)
    return delay, (item_id, bool(keywords.get("replace")), lane, keywords.get("lane_limit", 1))


def _end_of_block(number: int, error: BaseException) -> tuple[str, tuple[object, ...]]:
    """Returns the operation and the arguments that are recorded when a `with tasks()` block raises."""
    decision = decision_in(error)
    if isinstance(decision, Postpone):
        return "postpone_tasks", (number, *decision.args[:1])
    if isinstance(decision, Fail):
        return "reject_tasks", (number,)
    return "end_tasks", (number, False)


class Watched:
    """Wraps a lock, a queue or another primitive, and records its calls as the operations that the models know.

    `__getattr__` records METHODS and READS, and passes unknown attributes through. Other methods are defined below.

    `watched` is the primitive itself. It may be of dthreading or of the standard library, which share no type.

    Items are recorded without copying, since some queues pass them by reference. So a change to an item of a shared
    queue, after its put or get, also changes the history, and can cause a false violation.
    """

    _OWN_ATTRIBUTES: ClassVar = frozenset({"watched", "_watcher", "_name"})

    def __init__(self, watcher: Watcher, proxy: Any, name: str) -> None:
        self.watched = proxy
        self._watcher = watcher
        self._name = name

    def __repr__(self) -> str:
        return f"<recorded {self.watched!r}>"

    def _record[T](self, target: str, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]) -> T:
        """Calls `perform`, and records it as `operation` on the object `target`, with the grant of an acquire."""
        call, value = self._watcher.run(target, operation, arguments, perform)
        grant = None
        if operation == "acquire" and value is True:
            grant = self._fetch_grant()
        recorded = copy.copy(value) if operation == "get_many" else value  # the caller may consume its list
        self._watcher.returned(call, recorded, grant)
        return value

    def _fetch_grant(self) -> HeldGrant | None:
        """Returns what this thread has just been granted; None if the primitive has no fences.

        Like reading `lock.fence`, this restarts the lock's count of uses. Otherwise the process would soon keep the
        lock between acquires, and they would share a fence.
        """
        lock = implementation_of(getattr(self.watched, "_lock", self.watched))  # a Condition has its lock there
        if not hasattr(lock, "holds"):
            return None
        lock.holds.uses.restart()
        # `lock.fence` is not used, since it may be the fence of another thread's hold.
        hold: HeldGrant | None = lock.holds.of(runtime.thread_token())
        return hold

    def _record_one_way[T](
        self, target: str, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]
    ) -> T:
        """Records a call that may return before the log has it. Its end is recorded only once that is confirmed."""
        session = NO_SESSION
        if isinstance(self.watched, ProxyHandle):
            session = runtime.client(group_of(self.watched)).session
        call, value = self._watcher.run(target, operation, arguments, perform)
        if session != NO_SESSION and not self._confirm_logged(session):
            # The caller gets no error. This one tells the watcher that the outcome is unknown.
            error_class = LockLost if operation in NEVER_RETRIED else OutcomeUnknown
            self._watcher.failed(call, error_class("its session ended on the way"))
        else:
            self._watcher.returned(call, None)
        return value

    def _confirm_logged(self, session: int) -> bool:
        """Makes a read, which is ordered after all earlier calls. Returns False if the session has ended by then."""
        proxy = implementation_of(self.watched)
        if not proxy.is_local:
            read, *_ = proxy.probe  # any read will do
            if proxy.peek(read) is None:
                return False
        return runtime.client(group_of(self.watched)).session == session

    # --- translating methods into operations

    def __getattr__(self, attribute: str) -> Any:
        if attribute in METHODS:
            method = getattr(self.watched, attribute)
            if attribute in LABEL_METHODS and getattr(method, "__func__", None) is not getattr(Queue, attribute):
                return method
            return lambda *args, **kwargs: self._record_method(method, attribute, args, kwargs)
        if attribute == "resize":
            return partial(self._record_resize, self.watched.resize)
        if attribute == "within":
            return partial(self._within, self.watched.within)
        if attribute in {"reader", "writer"}:
            return WatchedSide(self._watcher, getattr(self.watched, attribute), self._name)
        if attribute in READS:
            return self._record(self._name, attribute, (), lambda: getattr(self.watched, attribute))
        return getattr(self.watched, attribute)

    def __setattr__(self, attribute: str, value: object) -> None:
        if attribute in self._OWN_ATTRIBUTES:
            object.__setattr__(self, attribute, value)
        elif attribute == "maxsize":
            self._record(self._name, "set_maxsize", (value,), lambda: setattr(self.watched, attribute, value))
        else:
            setattr(self.watched, attribute, value)

    def _record_method(
        self, method: Callable[..., object], name: str, args: tuple[object, ...], kwargs: dict[str, object]
    ) -> object:
        target = self._name
        if name == "acquire":
            self._note_permits(kwargs)
        if name in LOCK_METHODS:
            target = self._watcher.history.lock_of(target)
        record = self._record_one_way if name in ONE_WAY else self._record
        return record(target, name, _by_position(name, args, kwargs), lambda: method(*args, **kwargs))

    def _within[T](self, within: Callable[..., T], /, *args: object, **kwargs: object) -> T:
        self._note_permits(kwargs)
        return within(*args, **kwargs)

    def _note_permits(self, kwargs: dict[str, object]) -> None:
        """Marks a semaphore as uncheckable if several permits are asked for.

        Such a call may hold back later ones, and the model has no wait queue with which to explain that.
        """
        if kwargs.get("n", 1) != 1:
            self._watcher.mark_uncheckable(self._name, SEVERAL_PERMITS)

    def _record_resize[T](self, resize: Callable[..., T], /, *args: object, **kwargs: object) -> T:
        """Records a `resize`. It is not among METHODS, since the name of its parameter differs by class."""
        return self._record(self._name, "resize", (*args, *kwargs.values()), lambda: resize(*args, **kwargs))

    # --- queues

    def put(self, *args: object, **kwargs: object) -> object:
        """Recorded with its delay and its label, if it has them. A subclass gets only the caller's arguments."""
        arguments = _by_position("put", args, kwargs)
        if delay_and_label := _put_keywords(kwargs):
            item, block, timeout, *_ = (*arguments, None, None)
            arguments = (item, block, timeout, *delay_and_label)
        return self._record(self._name, "put", arguments, lambda: self.watched.put(*args, **kwargs))

    def put_nowait(self, item: object) -> None:
        """Recorded as a `put`."""
        self.put(item, block=False)

    def get_nowait(self) -> object:
        """Recorded as a `get`."""
        return self.get(block=False)

    def put_many(
        self, items: Iterable[object], block: bool = True, timeout: float | None = None, **keywords: object
    ) -> None:
        """Recorded with the answer (how many were put, the name of the error that stopped it or None).

        Such an error is part of the answer, so it is raised only after the call is recorded.
        """
        items = list(items)
        refusals: list[Exception] = []  # carries at most one error out of `perform`

        def perform() -> tuple[int, str | None]:
            try:
                self.watched.put_many(items, block, timeout, **keywords)
            except (Full, ShutDown, TypeError) as error:
                count = vars(error).get("put", 0)  # added by the queue, unless the arguments did not fit its method
                if isinstance(error, TypeError) and count == 0:  # the call never reached the queue
                    raise
                refusals.append(error)
                return count, type(error).__name__
            return len(items), None

        self._record(self._name, "put_many", (items, block, timeout, *_put_keywords(keywords)), perform)
        if refusals:
            raise refusals.pop()

    @contextlib.contextmanager
    def task(self, block: bool = True, timeout: float | None = None) -> Iterator[object]:
        """Recorded as `tasks(1)`."""
        with self._record_block(self.watched.task(block, timeout), (1, block, timeout), lambda item: [item]) as item:
            yield item

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> contextlib.AbstractContextManager[list[object]]:
        """Recorded as `tasks` and `end_tasks`."""
        return self._record_block(self.watched.tasks(max_items, block, timeout), (max_items, block, timeout), list)

    @contextlib.contextmanager
    def _record_block[T](
        self,
        manager: contextlib.AbstractContextManager[T],
        arguments: tuple[object, ...],
        as_list: Callable[[T], list[object]],
    ) -> Iterator[T]:
        """Enters `manager`, and records the block as `tasks(*arguments, number)` and `end_tasks(number, is_done)`.

        `as_list` converts the value of the `with` statement to the list of items that is recorded.
        """
        number = next(_block_numbers)
        call, received = self._watcher.run(self._name, "tasks", (*arguments, number), manager.__enter__)
        self._watcher.returned(call, as_list(received))
        try:
            yield received
        except BaseException as error:
            exit_block = partial(manager.__exit__, type(error), error, error.__traceback__)
            if not self._record_one_way(self._name, *_end_of_block(number, error), exit_block):
                raise
        else:
            self._record_one_way(self._name, "end_tasks", (number, True), lambda: manager.__exit__(None, None, None))

    # --- locks, conditions, events and barriers

    def wait(self, timeout: float | None = None) -> object:
        return self._record(self._name, "wait", (timeout,), lambda: self.watched.wait(timeout))

    def wait_for[T](self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        """Recorded as the calls of `wait` that it consists of. A false predicate always causes at least one."""
        deadline = None
        remaining = timeout
        result = predicate()
        while not result:
            if deadline is not None:
                remaining = deadline - time.monotonic()
                if remaining <= 0:
                    break
            elif timeout is not None:  # the first wait
                deadline = time.monotonic() + timeout
            self.wait(remaining)
            result = predicate()
        return result

    def __enter__(self) -> object:
        return self.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self.release()
        except Exception:
            if kind is None:  # else the block's own exception goes on
                raise


class WatchedSide(Watched):
    """Wraps a side of a ReadWriteLock. Its calls are recorded as the lock's, with the side as their last argument."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> object:
        return self._record(self._name, "acquire", (blocking, timeout), lambda: self.watched.acquire(blocking, timeout))

    def release(self) -> None:
        """Unlike the release of a plain lock, it returns only when the log has it."""
        self._record(self._name, "release", (), self.watched.release)

    def _record[T](self, target: str, operation: str, arguments: tuple[object, ...], perform: Callable[[], T]) -> T:
        is_writer = self.watched._dthreading_impl.role == "writer"
        return super()._record(target, operation, (*arguments, is_writer), perform)

    def _fetch_grant(self) -> HeldGrant | None:
        """Returns this thread's hold of the side; None while the lock is private, and so has no fences."""
        side = self.watched._dthreading_impl
        lock = side.lock._dthreading_impl  # `fence` would share it
        return None if lock.is_local else lock.side_of(runtime.thread_token(), side.role == "writer")


# --- Declaring an object, and choosing its wrapper

UNRECORDED: Final = frozenset({"__iter__"})
"""Methods of users' classes that are not recorded, because their result can be read only once."""


def watch(watcher: Watcher, proxy: Any, name: str | None, made_with: tuple[object, ...] | None) -> object:
    """Declares `proxy` in the watcher's history, and returns its recording wrapper. Implements `History.watch`.

    If `name` or `made_with` (the model's arguments) is None, it is derived from the object. A Condition and an object
    of a user's class ignore `made_with`.
    """
    kind = _kind_of(proxy)
    watcher.check_group(proxy)
    if kind in WRAPPERS:
        return _watch_container(watcher, proxy, kind, name, made_with)
    if not name:
        name = getattr(proxy, "name", None) or f"{kind} {len(watcher.history.objects) + 1}"
    if isinstance(proxy, Shared):
        watcher.add(name, proxy)
        args, kwargs = proxy._dthreading_impl.given  # the arguments of its constructor
        watcher.history.declare(name, kind, name_of(type(proxy)), args, tuple(kwargs.items()))
        return _record_methods(watcher, proxy, name)
    if kind == "Condition":
        _declare_condition(watcher, proxy, name)
    else:
        if made_with is None:
            made_with = _model_arguments(kind, proxy)
        watcher.history.declare(name, kind, *made_with, *_sharing_of(kind, proxy))
    watcher.add(name, proxy)
    if not getattr(implementation_of(proxy), "is_owned", True):
        watcher.mark_uncheckable(name, UNOWNED)
    return Watched(watcher, proxy, name)


def _watch_container(
    watcher: Watcher, proxy: Any, kind: str, name: str | None, made_with: tuple[object, ...] | None
) -> object:
    if not name:
        name = proxy._dthreading_impl.name  # `proxy.name` would read an entry of a Namespace
    if made_with is None:
        made_with = (content_of(kind, proxy),)
    watcher.history.declare(name, kind, *made_with)
    watcher.add(name, proxy)
    return WRAPPERS[kind](watcher, proxy, name)


def _declare_condition(watcher: Watcher, condition: Any, name: str) -> None:
    """Declares a condition together with its lock, which keeps any name that it already has."""
    lock = condition._lock  # noqa: SLF001 - a Condition has no public name for its lock
    lock_name = watcher.name_of(lock) or getattr(lock, "name", None) or f"{name}.lock"
    watcher.history.declare(lock_name, _kind_of(lock), *_sharing_of(_kind_of(lock), lock))
    watcher.history.declare(name, "Condition", lock_name)


def _record_methods(watcher: Watcher, proxy: Shared, name: str) -> Shared:
    """Makes an object of a user's class record its calls, and returns the same object.

    All its calls go through `_shared_call_once`, which passes them to the `watcher` of its proxy.
    """

    def record(handle: object, method: Method, values: list[object], perform: Callable[[], object]) -> object:
        if method.name in UNRECORDED:
            return perform()
        call, answer = watcher.run(name, method.name, tuple(values), perform)
        value = None if answer is handle else answer  # the model has no proxy to compare it with
        watcher.returned(call, value)
        return answer

    proxy._dthreading_impl.watcher = record
    return proxy


def _kind_of(proxy: object) -> str:
    """Returns the object's kind: the name of its class, or of the nearest base class that has a model."""
    if isinstance(proxy, type(threading.Lock())):  # its class is named "lock"
        return "Lock"
    if isinstance(proxy, Shared):
        return "Object"
    for base in type(proxy).__mro__:
        name = base.__name__.lstrip("_")
        if name in MODELS or name == "Condition":
            return name
    raise TypeError(f"there is no model of a {type(proxy).__qualname__}")


def _sharing_of(kind: str, proxy: object) -> tuple[str, ...]:
    """Returns NAMED or PRIVATE as a last argument, if the object's model depends on that."""
    impl = implementation_of(proxy)
    if impl is None or kind not in {"Lock", "Semaphore", "BoundedSemaphore"}:
        return ()
    if impl.is_local or impl.target.lifetime == Lifetime.PRIVATE:
        return () if kind == "Lock" else (PRIVATE,)
    return (NAMED,) if impl.has_given_name() else ()


def _model_arguments(kind: str, proxy: Any) -> tuple[object, ...]:
    """Returns the arguments with which the model of a primitive or queue is created."""
    impl = implementation_of(proxy)
    match kind:
        case "Semaphore" | "BoundedSemaphore":
            return (proxy._value,)  # noqa: SLF001 - the history begins with the current value
        case "Barrier" if impl is not None:
            return (proxy.parties, impl.action is not None, impl.timeout)
        case "Barrier":
            return (proxy.parties, proxy._action is not None, proxy._timeout)  # noqa: SLF001 - no public names
        case "Queue" | "LifoQueue" | "PriorityQueue":
            if impl is None:
                redeliver = False
                return (proxy.maxsize, redeliver)
            # The original maxsize is outdated after a resize.
            _maxsize, *options = impl.arguments() if impl.is_local else impl.target.arguments
            return (proxy.maxsize, *options)
    return ()
