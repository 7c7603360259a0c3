# SPDX-License-Identifier: Apache-2.0
"""Declares an object in a history, and wraps it so that its calls are recorded.

The object may be of any class of dthreading, `threading` or `queue` that has a model. These have no common interface,
so `proxy` is typed `Any`, and its kind decides which attributes are read.
"""

import threading
from collections.abc import Callable
from typing import Any, Final

from dthreading.objects.class_proxy import Method, Shared
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.models.replicated import name_of
from dthreading.testing.history.recorded import NAMED, PRIVATE, UNOWNED
from dthreading.testing.history.watched_containers import WRAPPERS, content_of
from dthreading.testing.history.watched_primitives import Watched
from dthreading.testing.history.watcher import Watcher, implementation_of
from dthreading.wire.messages import Lifetime

__all__ = ["watch"]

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
