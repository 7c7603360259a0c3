# SPDX-License-Identifier: Apache-2.0
"""Wrappers of the containers that record each call and its outcome in a history.

They return plain copies of the values: a change that is written through would be missing from the history.
"""

from __future__ import annotations

import copy
import operator
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from dthreading.testing.history.recorded import Call
from dthreading.testing.history.recording import Recording

__all__ = ["WRAPPERS", "content_of"]

_FORWARDED: Final = frozenset({
    "append", "clear", "copy", "count", "get", "index", "insert", "pop", "popitem", "remove", "reverse", "setdefault",
    "sort",
})  # fmt: skip
"""The methods that are recorded under their own names, with their positional arguments."""

_NOT_RECORDED: Final = frozenset({"name", "get_lock"})


class _Watcher(Protocol):
    history: Recording

    def begin(self, target: str, operation: str, arguments: tuple[Any, ...]) -> Call: ...
    def returned(self, call: Call, value: Any) -> None: ...
    def failed(self, call: Call, error: BaseException) -> None: ...


def content_of(kind: str, proxy: Any) -> Any:
    """What the model of that container begins with: its present content."""
    if kind == "Value":
        return {"value": copy.deepcopy(proxy.value)}
    return proxy._proxy_run(proxy._proxy_copy())  # noqa: SLF001 - a Namespace has no public methods


class _Wrapper:
    """`watched` is the container itself."""

    def __init__(self, watcher: _Watcher, proxy: Any, name: str) -> None:
        vars(self).update(watched=proxy, _watcher=watcher, _name=name)

    watched: Any
    _watcher: _Watcher
    _name: str

    def _record(self, operation: str, arguments: tuple[Any, ...], make: Callable[[], Any]) -> Any:
        call = self._watcher.begin(self._name, operation, copy.deepcopy(arguments))
        try:
            value = copy.deepcopy(make())
        except BaseException as error:
            self._watcher.failed(call, error)
            raise
        self._watcher.returned(call, copy.deepcopy(value))
        return value

    def _record_change(self, key: Any, change: Callable[[Any], Any], function: Any, *default: Any) -> Any:
        """Records the read that `function` got and the write of its result as one call. An attempt that is repeated had
        no effect, so it is forgotten.
        """
        calls: list[Call] = []
        began = self._watcher.begin(self._name, "len", ())

        def attempt(value: Any) -> Any:
            while calls:
                self._watcher.history.forget(calls.pop())
            old, new = copy.deepcopy(value), function(value)
            calls.append(self._watcher.begin(self._name, "replace", (key, old, copy.deepcopy(new), *default)))
            calls[0].called, calls[0].at = began.called, began.at  # an unchanged value is only read
            return new

        self._watcher.history.forget(began)
        try:
            value = change(attempt)
        except BaseException as error:
            for call in calls:
                self._watcher.failed(call, error)
            raise
        self._watcher.returned(calls[0], None)
        return copy.deepcopy(value)

    def __repr__(self) -> str:
        return f"<recorded {self.watched!r}>"


class _Collection(_Wrapper):
    def __getattr__(self, attribute: str) -> Any:
        if attribute in _NOT_RECORDED:
            return getattr(self.watched, attribute)
        if attribute not in _FORWARDED:
            raise AttributeError(f"a history does not record {attribute!r}")
        method = getattr(self.watched, attribute)
        return lambda *arguments: self._record(attribute, arguments, lambda: method(*arguments))

    def _record_operator(self, operation: str, *arguments: Any) -> Any:
        if any(isinstance(argument, slice) for argument in arguments):
            raise TypeError("a history does not record slices")
        return self._record(operation, arguments, lambda: getattr(operator, operation)(self.watched, *arguments))

    def __getitem__(self, key: Any) -> Any:
        return self._record_operator("getitem", key)

    def __setitem__(self, key: Any, value: Any) -> None:
        self._record_operator("setitem", key, value)

    def __delitem__(self, key: Any) -> None:
        self._record_operator("delitem", key)

    def __contains__(self, key: Any) -> bool:
        return bool(self._record_operator("contains", key))

    def __len__(self) -> int:
        return int(self._record("len", (), lambda: len(self.watched)))

    def __iter__(self) -> Iterator[Any]:
        return iter([*self._content()])

    def _content(self) -> Any:
        return self._record("copy", (), lambda: copy.deepcopy(self.watched))

    def change(self, key: Any, function: Callable[[Any], Any], *default: Any) -> Any:
        """Recorded as a `replace`."""
        return self._record_change(key, lambda each: self.watched.change(key, each, *default), function, *default)


class _Dict(_Collection):
    def set(self, key: Any, value: Any, ttl: float | None = None) -> None:
        self._record("set", (key, value, ttl), lambda: self.watched.set(key, value, ttl))

    def add(self, key: Any, value: Any, ttl: float | None = None) -> Any:
        return self._record("add", (key, value, ttl), lambda: self.watched.add(key, value, ttl))

    def touch(self, key: Any, ttl: float | None) -> Any:
        return self._record("touch", (key, None, ttl), lambda: self.watched.touch(key, ttl))

    def increment(self, key: Any, n: Any = 1, ttl: float | None = None) -> Any:
        return self._record("increment", (key, n, ttl), lambda: self.watched.increment(key, n, ttl))

    def keys(self) -> Any:
        return self._content().keys()

    def values(self) -> Any:
        return self._content().values()

    def items(self) -> Any:
        return self._content().items()

    def update(self, other: Any = (), /, **more: Any) -> None:
        pairs = dict(other, **more)
        self._record("update", (pairs,), lambda: self.watched.update(pairs))

    def wait_for(self, key: Any, predicate: Any = None, timeout: float | None = None) -> Any:
        return self._record("wait_for", (key,), lambda: self.watched.wait_for(key, predicate, timeout))


class _List(_Collection):
    def extend(self, values: Any) -> None:
        values = list(values)
        self._record("extend", (values,), lambda: self.watched.extend(values))

    def wait_for(self, predicate: Any, timeout: float | None = None) -> Any:
        return self._record("wait_for", (), lambda: self.watched.wait_for(predicate, timeout))


class _Set(_Collection):
    def __getattr__(self, attribute: str) -> Any:
        if attribute in {"add", "discard"}:
            return lambda value: self._record(attribute, (value,), lambda: getattr(self.watched, attribute)(value))
        if attribute.endswith("update"):
            method = getattr(self.watched, attribute)
            return lambda *others: self._record(attribute, sets := (*map(set, others),), lambda: method(*sets))
        return super().__getattr__(attribute)


class _Namespace(_Wrapper):
    def __getattr__(self, name: str) -> Any:
        try:
            return self._record("getitem", (name,), lambda: self._as_key(getattr, name))
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: Any) -> None:
        self._record("setitem", (name, value), lambda: setattr(self.watched, name, value))

    def __delattr__(self, name: str) -> None:
        try:
            self._record("delitem", (name,), lambda: self._as_key(delattr, name))
        except KeyError:
            raise AttributeError(name) from None

    def _as_key(self, access: Callable[[Any, str], Any], name: str) -> Any:
        try:
            return access(self.watched, name)
        except AttributeError:
            raise KeyError(name) from None


class _Value(_Wrapper):
    @property
    def value(self) -> Any:
        return self.get()

    @value.setter
    def value(self, value: Any) -> None:
        self.set(value)

    def get(self) -> Any:
        return self._record("getitem", ("value",), self.watched.get)

    def set(self, value: Any) -> None:
        self._record("setitem", ("value", value), lambda: self.watched.set(value))

    def increment(self, n: Any = 1) -> Any:
        return self._record("increment", ("value", n, None), lambda: self.watched.increment(n))

    def get_lock(self) -> Any:
        return self.watched.get_lock()

    def change(self, function: Callable[[Any], Any]) -> Any:
        return self._record_change("value", self.watched.change, function)

    def wait_for(self, predicate: Any = None, timeout: float | None = None) -> Any:
        return self._record("wait_for", ("value",), lambda: self.watched.wait_for(predicate, timeout))


WRAPPERS: Final = {"Dict": _Dict, "List": _List, "Array": _List, "Namespace": _Namespace, "Value": _Value, "Set": _Set}
"""By kind."""
