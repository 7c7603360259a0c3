# SPDX-License-Identifier: Apache-2.0
"""Private objects stay in their process, until they are shared: pickled, inherited by a fork, or asked for a
`fence`. Nobody else can reach them before, so they are the interpreter's own and cost what those cost.

A class that can do this has a second one, derived from it, which its private objects have while they are local
(`Local`). Sharing makes a *twin* in the group, puts into it all that is in and around the object, and then the object
becomes its twin: it gets the twin's name and its own class back. What is shared pays nothing for what is local.

Whoever is in the middle of a call while the object moves finds its local object closed, and goes on in the group.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import contextlib
import operator
import os
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading import config
from dthreading.primitives.local_classes import LocalClass
from dthreading.primitives.naming import Name, mint, name_at
from dthreading.primitives.proxy import Proxy, local_class_of, remember
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Local", "busy", "forget", "has_complaint", "homes", "moving", "on_its_way", "share", "sharing", "soon_s"]

sharing: Final = _thread.RLock()
"""Held while an object moves. Whoever has to know where it has gone waits for this."""

homes: Final[set[weakref.ref[Local]]] = set()
"""All that are local. Each operation of a set is one step in C, as its objects have no `__hash__` of their own."""

forget: Final = homes.discard

moving: Final[dict[int, Proxy]] = {}
"""The twins of those that are on their way, by id. An item of a queue may have that queue in it."""

_TWINS: Final = ("_proxy_target", "_proxy_pin", "_proxy_settled", "_proxy_holds", "_proxy_taken", "_proxy_born")
"""What a proxy knows of its object in the group."""


def on_its_way(proxy: Local) -> Proxy | None:
    """Its twin. What an interrupt left behind of an earlier object in the same place is not."""
    twin = moving.get(id(proxy))
    return twin if twin is not None and twin._proxy_target is getattr(proxy, "_proxy_target", None) else None


def has_complaint(proxy: Proxy) -> bool:
    """Whether its first use is worth a word, and is still to come."""
    return proxy._local_site is None and proxy._proxy_named.complaint is not None


class Local(Proxy, metaclass=LocalClass):
    """An object that nobody outside this process can reach. Its class has the layout of the shared one."""

    __slots__ = ()

    _local_methods: ClassVar[Callable[[type[Proxy]], Any]]
    """Gets those methods of a class that this one has others of."""
    _local_replaces: ClassVar[Any]
    """What they are in the shared class."""

    def __init_subclass__(cls, *, shared: type[Proxy] | None = None) -> None:
        super().__init_subclass__()
        if shared is not None:
            shared._local_shared = shared  # for calls that are under way when it moves
            own = [name for name in dir(shared) if getattr(cls, name, None) is not getattr(shared, name, None)]
            cls._local_methods = operator.attrgetter("__init__", *(name for name in own if not name.startswith("_")))
            cls._local_replaces = cls._local_methods(shared)
            local_class_of[shared] = cls
        if hasattr(cls, "_local_shared"):
            for name in ("__module__", "__name__", "__qualname__", "__doc__"):
                setattr(cls, name, getattr(cls._local_shared, name))

    def _local_arguments(self) -> tuple[Any, ...]:
        """With which its twin is made."""
        return ()

    def _local_move(self) -> None:
        """Makes it the group's, with `sharing` held; or raises, and it is as it was."""
        raise NotImplementedError

    def _local_left(self, reference: weakref.ref[Any], seed: str) -> bool:  # noqa: ARG002 - of a lock
        """A fork comes. Whether this object can do without the group until parent or child come to it."""
        return False

    def _local_inherited(self, why: object) -> None:
        """In a forked child that it could not be shared with: from here on it is the child's own."""
        raise NotImplementedError

    # --- its name, which few ever ask for

    def _local_name(self) -> Name:
        site = self._local_site
        if site is not None:
            self._proxy_named = name_at(site, id(self))
            self._local_site = None
        return self._proxy_named

    def _local_seed(self, seed: str) -> None:
        """On both sides of a fork it gets its name from this."""
        site = self._local_site
        if site is not None and not site[3]:
            self._local_site = (site[0], site[1], site[2], seed)

    def _local_call(self, named: Name) -> None:
        """Nobody in the group knows it yet, so it can still be called otherwise."""
        self._local_site = None
        self._proxy_named = named
        for name in _TWINS:
            with contextlib.suppress(AttributeError):
                delattr(self, name)
        self._proxy_settled = False

    def _local_known(self) -> None:
        """It has the name that it will have when it is shared."""
        if not hasattr(self, "_proxy_target"):
            self._local_shared._proxy_be(self, self._local_name(), self._local_arguments())

    def _proxy_text(self) -> str:
        if not hasattr(self, "_proxy_target"):
            with sharing:
                if isinstance(self, Local):  # else it has just moved
                    self._local_known()
        return self._proxy_target.name

    def _proxy_settle(self) -> None:
        """Somebody has called a method of the shared class, as `map(Queue.get, queues)` does."""
        share(self)
        if not self._proxy_settled:
            self._proxy_settle()

    # --- the moment in which it is shared

    def _local_twin(self) -> Any:
        """The same object in the group, as yet unknown to anybody but the caller."""
        twin = self._local_shared._proxy_called(self._local_name(), self._local_arguments())
        twin._proxy_revived(self._proxy_state())
        return twin

    def _local_become(self, twin: Proxy) -> None:
        """It knows what its twin knows. The local object is still what counts."""
        for name in _TWINS:
            if hasattr(twin, name):
                setattr(self, name, getattr(twin, name))
        remember(self)

    def _local_stay(self) -> None:
        """It was not to be. Next time its twin is another one, since the group may still know this one."""
        self._local_call(self._local_name()._replace(text=mint("private"), lifetime=Lifetime.PRIVATE))

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        twin = on_its_way(self)
        if twin is not None:
            return twin.__reduce_ex__(protocol)
        share(self)
        return self.__reduce_ex__(protocol)


def soon_s() -> float:
    """How long a fork or a pickle waits for the group, beyond its patience: one that is away must not hold up a fork. A
    local one may have to be started first, which takes a while on a busy machine.
    """
    settings = config.bind()
    return settings.lease if settings.embedded else 1e-3


_NEVER: Final = contextlib.nullcontext()


def busy(proxy: object) -> Any:
    """The lock under which a private object runs the user's code: a barrier its action. That code may need `sharing`,
    so a move takes this one first.
    """
    return getattr(proxy, "_local_busy", _NEVER)


def share(proxy: Proxy, named: Name | None = None) -> None:
    """From here on the group has it, and this process is one of those that use it.

    Args:
        proxy: whatever is local; what is shared stays as it is.
        named: what it is called there, if not by a name of its own.

    Raises:
        GroupUnreachable: the group did not answer; the object stays local.
        TypeError: it is a queue with an item that cannot be sent, and stays local.

    """
    with busy(proxy), sharing:
        if isinstance(proxy, Local):
            forget(weakref.ref(proxy))
            if named is not None:
                proxy._local_call(named)
            try:
                proxy._local_move()
            finally:
                if isinstance(proxy, Local):
                    homes.add(weakref.ref(proxy, forget))


if hasattr(os, "register_at_fork"):
    # Nothing is half way when a process forks. One step in C each: no interrupt can come between.
    os.register_at_fork(
        before=sharing.acquire,
        after_in_parent=sharing.release,
        after_in_child=sharing._at_fork_reinit,  # type: ignore[attr-defined]
    )
