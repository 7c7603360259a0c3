# SPDX-License-Identifier: Apache-2.0
"""Wrappers of the containers that record each call and its outcome in a history.

A container returns values that write their changes back to it, as in `shared["key"].append(1)`. Such a write would be
missing from the history, so the wrappers return plain copies. `models.containers` describes the recorded operations.
"""

import copy
import operator
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from dthreading.testing.history.recorded import Call
from dthreading.testing.history.watcher import Watcher

__all__ = ["WRAPPERS", "content_of"]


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


class _Wrapper:
    """The base class of the wrappers. `watched` is the container itself.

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


class _Collection(_Wrapper):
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


class _Namespace(_Wrapper):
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


class _Value(_Wrapper):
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
