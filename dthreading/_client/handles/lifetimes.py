# SPDX-License-Identifier: Apache-2.0
"""Detaches this process from the objects that it no longer uses, and implements `dthreading.delete`.

The group retains an object while any process is *attached* to it. A process stays attached until its last proxy of the
object is collected, which that proxy's `Pin` notices. If the object was sent to another process, the attachment lingers
for a while, since the receiver may not have attached yet.
"""

import contextlib
import sys
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from dthreading._client.holds.records import deleting, stop_keeping
from dthreading._client.naming.names import Name, ScopedName
from dthreading._client.session.calls import OWN_GROUP, Target
from dthreading._client.settings import config
from dthreading._client.settings.projects import place_of
from dthreading._client.transport import runtime
from dthreading._client.transport.deletion import delete_object
from dthreading._client.transport.unused_objects import is_collecting, sweeps
from dthreading._system.os_calls import monotonic
from dthreading.wire.messages import Lifetime

LINGER_S: Final = 60.0
"""How long a private object that was pickled or forked stays attached after its last proxy here is gone.

The other process may not have attached yet: `Process(args=(Lock(),)).start()` keeps nothing of its arguments once the
child runs.
"""

in_transit: Final[weakref.WeakSet[Target]] = weakref.WeakSet()
"""Private and borrowed objects that another process may be about to attach. Pickling and forking add them."""


class Pin:
    """Keeps a target attached. Its proxy holds the reference, so the target is detached when the proxy is collected."""

    __slots__ = ("__weakref__", "target")

    def __init__(self, target: Target) -> None:
        self.target = target

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # The function is a default argument because this module's globals may be gone at interpreter shutdown.
        if is_finalizing():
            return  # the end of the session detaches everything
        if not hasattr(self, "target"):
            return  # an interrupt has cut `__init__` short
        # During a garbage collection, another finalizer may resurrect the proxy. The target is then detached only if
        # this weak reference is dead after the collection.
        reference = weakref.ref(self) if is_collecting() else None
        _drop_or_linger(self.target, reference)


class _Lingering(NamedTuple):
    """A target that stays attached although its last proxy is gone."""

    since: float
    target: Target
    pin: Callable[[], object] | None
    """A weak reference to its `Pin`, if a finalizer may have resurrected the proxy; None if the proxy is gone."""


_lingering: Final[deque[_Lingering]] = deque()
"""The lingering targets, oldest first. There is no lock, since `Pin.__del__` may interrupt a use of this deque."""


def _drop_or_linger(target: Target, pin: Callable[[], object] | None) -> None:
    """Detaches the target, or postpones that if it is `in_transit`. `pin` is as in `_Lingering`."""
    if target in in_transit:
        _lingering.append(_Lingering(monotonic(), target, pin))
    else:
        runtime.drop(target, pin)


def _drop_overdue() -> None:
    """Detaches the targets that have lingered for `LINGER_S`."""
    while _lingering:
        with contextlib.suppress(IndexError, ValueError):  # another thread or a finalizer has taken the oldest
            oldest = _lingering[0]
            if monotonic() < oldest.since + LINGER_S:
                return
            _lingering.remove(oldest)
            runtime.drop(oldest.target, oldest.pin)


sweeps.append(_drop_overdue)


def delete(name: str, *, namespace: str | None = None) -> bool:
    """Delete the shared object with the given name, and return True if it existed.

    The object is deleted even if it is in use, and calls that are waiting on it raise `ObjectGone`. Deleting a queue
    also deletes its failed items.

    Args:
        name: The object's name. For an object of another group, pass the result of `Group.name()`.
        namespace: The object's namespace. The default is the namespace that `Lock(name=name)` would use at the same
            place in your program.

    Raises:
        TypeError: `name` or `namespace` is not a string, or `namespace` is combined with a result of `Group.name()`.
        GroupUnreachable: No server has answered, and the object may or may not have been deleted. If the session ended
            during the call, the error is also an `OutcomeUnknown`.

    """
    given: object = name
    group = OWN_GROUP
    if isinstance(given, ScopedName):
        if namespace is not None:
            raise TypeError(f"{given!r} has its namespace already")
        name, namespace, group = given.text, given.scope.resolve(), given.scope.key
    elif not isinstance(given, str):
        raise TypeError(f"name must be a str, not {type(given).__name__}: write delete({_name_argument(given)})")
    if not isinstance(namespace, str | None):
        raise TypeError(f"namespace must be a str, not {type(namespace).__name__}")
    # Neither branch calls for a new client, so `configure` can still change `lease`, `patience` and `on_lost`.
    if group == OWN_GROUP:
        # This binds the process, so a later `configure` with other servers raises WrongGroup. Otherwise the program
        # would go on in one group, unaware that it has deleted the object in another.
        settings = runtime.bind_for_name()
    else:
        settings = runtime.client(group).settings if group in runtime.clients else config.of_group(group)
    if namespace is None and settings.by_project:
        caller = sys._getframe(1)  # noqa: SLF001 - the only way to see whose project it is
        namespace = place_of(caller.f_globals, caller.f_code.co_filename).namespace(named=True)
    if namespace is None:
        namespace = settings.namespace
    # If this process keeps the lock, a new proxy could go on using it until the group's recall arrives.
    stop_keeping()
    with deleting(group, namespace, name):
        if runtime.is_in_process():
            test_client: Any = runtime.client()
            return bool(test_client.delete(namespace, name))
        return delete_object(settings, namespace, name)


def _name_argument(given: object) -> str:
    """Returns the argument to suggest for `delete`, as source text. `obj.name` would lose the object's Group."""
    implementation = getattr(given, "_dthreading_impl", None)
    named = getattr(getattr(implementation, "proxy", implementation), "named", None)
    if isinstance(named, Name) and named.lifetime is Lifetime.NAMED:
        if named.scope is not None:
            return f"group.name({named.text!r})"
        if named.place is not None:  # it was made in this process, so `delete` derives the same namespace
            return repr(named.text)
    return '"NAME"'


delete.__module__ = "dthreading._client.proxies.lifetimes"  # its name in stored pickles
