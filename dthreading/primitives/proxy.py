# SPDX-License-Identifier: Apache-2.0
"""What every primitive and queue is on the user's side: a proxy, which knows its name and asks the group.

A proxy settles at its first use, not when it is made: until then its namespace is open (`configure()` may follow the
import of the module that makes it), and a `Condition` may still give an unnamed lock a name.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from dthreading import config
from dthreading.connection import runtime
from dthreading.errors import WrongGroup
from dthreading.primitives import exit_warning, legacy_pickles, lifetimes, naming
from dthreading.primitives.lifetimes import Pin
from dthreading.session.calls import READ, Target
from dthreading.wire.group_ids import descends
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.session.calls import Answer, CallPolicy

__all__ = ["Proxy", "private", "timeout_in_seconds"]

FOR_EVER_S = 10.0 * 365 * 24 * 3600
"""A wait that is longer than this ends with its process; it is sent without a deadline, which no timer can overflow."""


def timeout_in_seconds(timeout: float | None) -> float | None:
    """The stdlib's `timeout=None` argument: None for ever, at least 0 otherwise.

    Raises:
        OverflowError: above TIMEOUT_MAX, as in `threading`.

    """
    if timeout is None:
        return None
    if timeout > runtime.TIMEOUT_MAX:
        raise OverflowError("timeout value is too large")
    return None if timeout > FOR_EVER_S else max(0.0, float(timeout))


_PRIVATE: Final = Lifetime.PRIVATE


class _Shown:
    """A read-only attribute that gives way when a program sets one of that name, as subclasses in the wild do."""

    def __get__(self, proxy: Proxy | None, owner: type[Proxy]) -> Any:
        return self if proxy is None else proxy._proxy_text()


local_class_of: Final[dict[type[Proxy], Any]] = {}
"""Of each class whose private objects stay in this process until they are shared: the class that these have till then.
An object of a class that is not here, one of the user's own for instance, is the group's from the start."""


def _local_of(cls: type[Proxy]) -> Any:
    """That class, unless somebody has replaced methods of the one that he knows, as tests do: it has others."""
    local = local_class_of.get(cls)
    return local if local is not None and local._local_methods(cls) == local._local_replaces else None


class Proxy:
    """The base of all primitives and queues."""

    __slots__ = (
        "__weakref__",
        "_local",
        "_local_site",
        "_proxy_named",
        "_proxy_pin",
        "_proxy_settled",
        "_proxy_target",
    )

    _proxy_kind: ClassVar[str]
    """What the replicas call it."""
    _proxy_probe: ClassVar[tuple[str, tuple[Any, ...]]]
    """The cheapest operation that changes nothing, with its arguments."""

    _local: Any
    """What it is in this process, if not a lock."""
    _local_site: naming.Site | None
    """Where it was made, until it needs a name."""
    _local_shared: ClassVar[type[Any]]
    """Of a class that has a local one, and of what its objects have while local: itself."""

    _proxy_target: Target
    _proxy_named: naming.Name
    _proxy_settled: bool
    _proxy_pin: Pin

    if TYPE_CHECKING:

        @property
        def name(self) -> str:
            """The name under which the group knows it."""
            ...
    else:
        name = _Shown()

    def _proxy_init(self, name: str | None, *arguments: Any, stays: bool = True) -> None:
        """Names the object under construction, unless it stays in this process."""
        if name is not None:
            self._proxy_be(naming.name_given(self, name, 1), arguments)
            return
        local = _local_of(type(self)) if stays else None
        site = naming.private_site(2, self._proxy_kind) if local is not None else None
        if site is None:
            named = naming.name_for(self, type(self).__name__)
            if local is None or named.lifetime != Lifetime.PRIVATE:
                self._proxy_be(named, arguments)
                return
            self._proxy_named = named
        assert local is not None
        self.__class__ = local
        self._proxy_settled = False
        self._local_site = site
        self._local_begin(*arguments)

    def _local_begin(self, *arguments: Any) -> None:
        """Of a class that has a local one: what the object is in this process."""
        raise NotImplementedError

    def _proxy_be(self, named: naming.Name, arguments: tuple[Any, ...]) -> None:
        self._proxy_settled = False
        self._proxy_named = named
        lifetime = named.lifetime
        self._proxy_target = target = Target("", named.text, self._proxy_kind, arguments, lifetime)
        self._proxy_pin = Pin(target)
        if lifetime == _PRIVATE:
            remember(self)
        elif named.attribute and self._proxy_kind.endswith("Queue"):
            exit_warning.leaves_items()

    def _proxy_settle(self) -> None:
        """The first use. It may run in two threads at once; both do the same."""
        self._proxy_complain()
        target = self._proxy_target
        target.namespace, target.name, target.lifetime = self._proxy_named.settle(config.bind())
        self._proxy_on_record()
        self._proxy_settled = True  # last: another thread goes by it, and so does this one after an interrupt

    def _proxy_complain(self) -> None:
        """Says what is to be said of its name, once."""
        named = self._proxy_named
        if named.complaint is not None:
            self._proxy_named = named._replace(complaint=None)
            named.complaint.utter()

    def _proxy_on_record(self) -> None:
        """Looks up what this process knows of the object: it goes by its name, and outlives this proxy."""

    def _proxy_point_to(self, target: Target) -> None:
        self._proxy_target = target
        self._proxy_pin = Pin(target)

    def _ask(
        self,
        operation: str,
        arguments: tuple[Any, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        others: tuple[Target, ...] = (),
        kept: Callable[[Answer], object] | None = None,
        within: int = 0,
        begun: Callable[[], object] | None = None,
    ) -> Answer:
        if not self._proxy_settled:
            self._proxy_settle()
        target = self._proxy_target
        return runtime.client().call(
            target, operation, arguments, policy, timeout, others=others, kept=kept, within=within, begun=begun
        )

    def _proxy_exist(self, policy: CallPolicy, seconds: float | None) -> None:
        """Has the group make the object, if there is none yet."""
        self._ask(*self._proxy_probe, policy, seconds)

    def _peek(self, operation: str) -> Any:
        """What a read answers; None when it cannot be had, for `repr`, which must not fail."""
        try:
            return self._ask(operation, (), READ).value
        except Exception:  # noqa: BLE001 - whatever is wrong will be said to whoever uses the object
            return None

    def _proxy_text(self) -> str:
        return self._proxy_target.name

    def _proxy_place(self) -> str:
        """The `at 0x... name='...'` of a `repr`."""
        return f"at {id(self):#x} name={self._proxy_text()!r}"

    def _proxy_repr(self, state: str) -> str:
        """Of whatever is no lock."""
        cls = type(self)
        return f"<{cls.__module__}.{cls.__qualname__} {self._proxy_place()}: {state}>"

    # --- copies and pickles are other proxies of the same object ---------------------------------------------------

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        target = self._proxy_target
        if not target.known:
            # A private object exists once somebody has used it. It must before its name travels, since whoever finds
            # it gone may not make it anew; and whether the group is the right one is asked of the group itself.
            self._proxy_exist(READ, None)
            target = self._proxy_target
        if target.lifetime == Lifetime.PRIVATE:
            lifetimes.travelling.add(target)
        servers = config.bind().servers or (legacy_pickles.SERVERS if target in legacy_pickles.stayed else "")
        group = (runtime.client().cluster, servers)
        described = (target.namespace, target.name, target.kind, target.arguments, target.lifetime)
        return (_revive, (type(self), group, described, self._proxy_state()))

    def _proxy_state(self) -> dict[str, Any]:
        """What the proxy itself knows besides, for its copies."""
        return dict(getattr(self, "__dict__", {}))

    def _proxy_revived(self, state: dict[str, Any]) -> None:
        """The inverse, on a proxy that ran no `__init__`."""
        if state:
            self.__dict__.update(state)
        if self._proxy_settled:
            self._proxy_on_record()

    def _proxy_moved(self) -> None:
        """It was unpickled, and lives in another namespace than its pickle says."""

    @classmethod
    def _proxy_called(cls, named: naming.Name, arguments: tuple[Any, ...] = ()) -> Self:
        """One that gets its name from another: the lock of a Condition."""
        proxy = cls.__new__(cls)
        proxy._proxy_be(named, arguments)
        proxy._proxy_revived({})
        return proxy


private: Final[dict[int, weakref.ref[Proxy]]] = {}
"""The private proxies of this process. A plain dictionary, since each operation of it is one step in C."""


def remember(proxy: Proxy) -> None:
    """A private proxy was made or unpickled."""
    number = id(proxy)
    private[number] = weakref.ref(proxy, functools.partial(_forget, private, number))


def _forget(proxies: dict[int, weakref.ref[Proxy]], number: int, _: object) -> None:
    """Uses no name of this module, which may have none any more when the interpreter ends."""
    proxies.pop(number, None)


def _revive(cls: type[Proxy], group: tuple[str, Any], described: Any, state: dict[str, Any]) -> Proxy:
    """What a pickled proxy becomes in another process, or a copied one in this."""
    cluster, servers = group
    if servers and not config.is_configured():
        config.configure(servers=",".join(servers))
    namespace, name, kind, arguments, lifetime = described
    create = lifetime != Lifetime.PRIVATE
    target = Target(namespace, name, kind, tuple(arguments), lifetime, create=create)
    proxy = cls.__new__(cls)
    proxy._proxy_named = naming.Name(name, lifetime)
    proxy._proxy_point_to(target)
    client = runtime.client()
    if descends(cluster, client.cluster):  # ours may have been restored since this process has last asked anything
        client.call(target, *cls._proxy_probe, READ)
    if (here := client.cluster) != cluster and not descends(here, cluster):
        raise WrongGroup(
            f"{kind} {name!r} belongs to the group {cluster} ({', '.join(servers) or 'embedded'}), and this process is"
            f" bound to the group {here}"
        )
    proxy._proxy_settled = True
    if servers == legacy_pickles.SERVERS:
        target.namespace = legacy_pickles.namespace_of(namespace, name, kind, lifetime)
        if target.namespace == namespace:
            legacy_pickles.stayed.add(target)
    proxy._proxy_revived(state)
    if target.namespace != namespace:
        proxy._proxy_moved()
    if not create:
        remember(proxy)
        proxy._ask(*proxy._proxy_probe, READ)  # from here on it is kept for us, whoever else lets it go
    return proxy


_revive.__module__ = "dthreading.proxy"  # where processes of released versions look for it
