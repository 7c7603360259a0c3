# SPDX-License-Identifier: Apache-2.0
"""The base of the handles whose shared implementation is a `Proxy`, and how they are pickled and copied.

These are all handles for threads, and the containers for coroutines. The locks and queues of `dthreading.asyncio`
wrap such a handle instead: see `async_proxy`.

A copy or a pickle is another handle of the same object. The pickle is a stored format, which all releases read: the
class, the group, the target, and one dict with both the options of the proxy and the attributes of the handle.
"""

from types import ModuleType, SimpleNamespace
from typing import Any, ClassVar, Final, SupportsIndex

from dthreading._client.handles import lifetimes
from dthreading._client.handles.handle import Handle, handle_for, is_private
from dthreading._client.handles.origins import SERVERS_OMITTED
from dthreading._client.handles.reprs import ReprInOutage
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming import diagnostics, names
from dthreading._client.settings import config
from dthreading._system.stdlib_compat import COPY_PROTOCOL, copy_by_reduction
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.handles.origins import Origin
lazy from dthreading._client.handles.proxy import Proxy

type _PickledTarget = tuple[str, str, str, tuple[object, ...], Lifetime]
"""The object's namespace, name, kind, arguments and lifetime."""


_CONTAINERS: Final = kinds_of(Family.CONTAINER)

# The keys of a pickled state, as stored pickles have them.
_FLAGS: Final = "_proxy_flags"
_OBSOLETE: Final = "_acquired_in"
_SET_ASIDE: Final = "_dthreading_attributes"
"""The key for those attributes of a subclass whose names clash with the other keys of the state."""


def _stored_key(proxy: Proxy, option: str) -> str:
    """Returns the key under which pickles store that option of the proxy."""
    return f"_proxy_{option}" if proxy.kind in _CONTAINERS or option == "is_owned" else f"_{option}"


class ProxyHandle(Handle):
    """A handle whose implementation is a `Proxy`, or a `Local` that moves to one."""

    __slots__ = ("__weakref__", "_dthreading_impl")

    _dthreading_proxy: ClassVar[Any]
    """The class of its proxy."""
    _dthreading_may_be_local: ClassVar[bool] = True
    """If false, even a private object is shared from the start."""

    __sentry_repr__ = ReprInOutage()

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        proxy: Proxy = self._dthreading_impl.share(diagnostics.PICKLE)
        group = proxy.pickled_group()  # first, since it may replace the target
        target = proxy.target
        if target.lifetime == Lifetime.PRIVATE or target.is_borrowed:
            lifetimes.in_transit.add(target)
            proxy.named = proxy.named._replace(is_for_others=True)
        fields = (target.namespace, target.name, target.kind, proxy.pickled_arguments(), target.lifetime)
        return _revive, (type(self), group, fields, _state_of(self, proxy))

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        """Refuses a private object, as `threading` does, unless it is meant for other processes."""
        named = self._dthreading_impl.named  # a local object may have no name yet
        if named is None or (named.as_decided().lifetime == Lifetime.PRIVATE and not named.is_for_others):
            raise TypeError(
                f"cannot copy a private {type(self).__name__}: make a new one in the __deepcopy__ of the class that has"
                " it, or give it a name if the copies are to share it"
            )
        if self._dthreading_kind == "Condition":  # the copy needs the same lock, even one that was never pickled
            lock = self._dthreading_impl.lock
            memo.setdefault(id(lock), lock)
        return copy_by_reduction(self, self.__reduce_ex__(COPY_PROTOCOL), memo)


def starts_local(handle: ProxyHandle, chosen: names.Name | names.Site) -> bool:
    """Whether a new object gets a local implementation, given the result of `choose_name`."""
    return handle._dthreading_may_be_local and is_private(chosen)


def make_proxy(handle: ProxyHandle, chosen: names.Name | names.Site, *arguments: object, flags: int = 0) -> Any:
    """Makes the proxy of an object that is shared from the start: see `Proxy.begin`."""
    proxy = handle._dthreading_proxy(type(handle))
    proxy.begin(chosen, arguments, flags)
    return proxy


def with_name[H: ProxyHandle](cls: type[H], named: names.Name, arguments: tuple[object, ...] = ()) -> H:
    """Makes a shared object whose name is derived from another object's."""
    proxy = cls._dthreading_proxy(cls)
    proxy.set_name(named, arguments)
    return handle_for(cls, proxy)


def companion_of[H: ProxyHandle](
    main: Proxy, cls: type[H], suffix: str, arguments: tuple[object, ...] = (), flags: int = 0
) -> H:
    """Makes the object whose name is that of `main` with a suffix, and which has its group, namespace and lifetime."""
    if not main.is_resolved:
        main.resolve()
    origin, scope = main.target, main.named.scope
    flags |= origin.flags & TEMPORARY
    named = names.Name(origin.name + suffix, Lifetime(origin.lifetime), flags=flags, scope=scope)
    companion = with_name(cls, named, arguments)
    proxy = companion._dthreading_impl
    proxy.resolve_to(origin.namespace if scope is None else scope.resolve(proxy), origin.group)
    return companion


def _state_of(handle: ProxyHandle, proxy: Proxy) -> dict[str, object]:
    """Returns the dict for a pickle, with the attributes of the handle and the options of the proxy."""
    state = dict(getattr(handle, "__dict__", {}))
    keys = {_stored_key(proxy, option): option for option in proxy.options}
    if set_aside := {key: state.pop(key) for key in (*keys, _OBSOLETE) if key in state}:
        state[_SET_ASIDE] = set_aside
    for key, option in keys.items():
        value = state[key] = getattr(proxy, option)
        if option == "serializer" and isinstance(value, ModuleType):  # which cannot be pickled, unlike its functions
            state[key] = SimpleNamespace(dumps=value.dumps, loads=value.loads)
    if proxy.target.flags and hasattr(handle, "__dict__"):  # a lock needs no flags
        state[_FLAGS] = proxy.target.flags
    return state


def _revive(cls: type[ProxyHandle], group: Origin, fields: _PickledTarget, state: dict[str, Any]) -> ProxyHandle:
    """Unpickles or copies a handle."""
    _, servers = group
    if servers and not config.is_configured() and not config.other_groups:  # a process without settings joins them
        config.configure(servers=",".join(servers))

    namespace, name, _, arguments, lifetime = fields
    named = names.Name(name, lifetime, flags=state.pop(_FLAGS, 0), origin=group, is_for_others=True)
    handle = with_name(cls, named, tuple(arguments))
    proxy: Proxy = handle._dthreading_impl
    for option in proxy.options:
        if (key := _stored_key(proxy, option)) in state:
            setattr(proxy, option, state.pop(key))
    state.pop(_OBSOLETE, None)
    state.update(state.pop(_SET_ASIDE, ()))
    getattr(handle, "__dict__", {}).update(state)

    proxy.target.namespace = namespace
    proxy.target.is_borrowed = bool(named.flags & TEMPORARY)
    # A private object that has ended must not come back empty, unless it had no state to lose.
    proxy.target.create = lifetime != Lifetime.PRIVATE or proxy.is_made_anew()
    proxy.try_to_attach(involves_other_group=servers == SERVERS_OMITTED or bool(config.other_groups))
    return handle


_revive.__module__ = "dthreading.proxy"  # its name in stored pickles
