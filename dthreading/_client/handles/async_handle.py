# SPDX-License-Identifier: Apache-2.0
"""The base of the public classes of `dthreading.asyncio`: how an object gets its name, and how it becomes shared.

A public object is a *handle*, whose implementation is in its attribute `_dthreading_impl`:

- A private object runs asyncio's own methods. Their state is in the attributes of the handle, where the hooks of
  subclasses expect it. The implementation is a `LocalState`, which has only the rest.
- A shared object's implementation is an `AsyncProxy`, which calls the group.

An object with a name is shared from the start. A private one becomes shared when it *moves* to the group, as when it is
pickled (see `_client/async_sharing.py`). So each public method first asks its implementation whether it `is_local`.
"""

# ruff: noqa: SLF001 - asyncio's state is in private attributes

from importlib import import_module
from typing import Any, SupportsIndex

from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import MovedWhileWaiting
from dthreading._client.handles.handle import Handle, is_private, place
from dthreading._client.naming import diagnostics, names
from dthreading._client.process.coroutines import require_loop
from dthreading._system.modules.lazy_import import loading
from dthreading._system.stdlib_compat import COPY_PROTOCOL, copy_by_reduction


def _load(module: str) -> Any:
    """Imports a module that only shared objects need.

    It is given by its name, as the modules in `kinds.py` are, since it knows all subjects and so lies above this one.
    """
    with loading():
        return import_module(f"dthreading.{module}")


def implement(
    handle: Shareable, chosen: names.Name | names.Site, local: type[LocalState], *arguments: object, **options: object
) -> bool:
    """Gives a new object its implementation. Returns whether it is local, so that asyncio's constructor has to run."""
    if is_private(chosen):
        handle._dthreading_impl = local(chosen, arguments, options)
        return True
    share_as(handle, handle._dthreading_kind, chosen, *arguments, **options)
    return False


def share_as(
    handle: Shareable, kind: str, chosen: names.Name | names.Site, *arguments: object, **options: object
) -> None:
    """Makes a new object shared. Unlike `make_shared`, this has no state to move."""
    sharing = _load("_client.async_sharing")
    named = chosen
    if is_private(chosen) or not isinstance(named, names.Name):
        named = names.private_name(kind)
    twin = sharing.twin_for(kind, named, *arguments, **options)
    handle._dthreading_impl = sharing.implementation_for(type(handle), twin)
    if diagnostics.IS_ON and kind == handle._dthreading_kind:  # otherwise it is the lock of another object
        diagnostics.report(type(handle), _made_at(chosen), diagnostics.reason_for_new(kind, named.attribute))


def _made_at(chosen: names.Name | names.Site | None) -> str:
    """Returns the file and line under which DTHREADING_EXPLAIN reports the object, or ""."""
    if chosen is None:
        return ""
    return (chosen if isinstance(chosen, names.Name) else names.name_at(chosen, 0)).made_at


def make_shared(handle: Any, named: names.Name | None = None, reason: diagnostics.Reason = diagnostics.CALL) -> Any:
    """Moves a private object to the group, under the name `named` or a private one. Returns its implementation."""
    if handle._dthreading_impl.is_local:
        for moved, local in _load("_client.async_sharing").share(handle, named):
            if diagnostics.IS_ON and (moved is not handle or named is None):
                diagnostics.report(type(moved), _made_at(local.chosen), reason)
    return handle._dthreading_impl


class Shareable(Handle):
    """The base of the objects that behave as asyncio's own while they are private, and can move to the group."""

    def _get_loop(self) -> Any:
        """Called by asyncio's methods just before they wait. Raises if the object has moved, so that they do not.

        The public method catches `MovedWhileWaiting`, and repeats the call in the group.
        """
        if not self._dthreading_impl.is_local:
            raise MovedWhileWaiting
        require_loop()  # for a clear error outside a loop of asyncio
        return super()._get_loop()  # type: ignore[misc]

    def __repr__(self) -> str:
        if self._dthreading_impl.is_local:
            return super().__repr__()
        return f"<{type(self).__module__}.{type(self).__qualname__} object {place(self)}>"  # without a round trip

    def __str__(self) -> str:
        return super().__str__() if self._dthreading_impl.is_local else Shareable.__repr__(self)

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        """Copies a private object as asyncio does. For one in the group, see `ProxyHandle.__deepcopy__`."""
        if not self._dthreading_impl.is_local:
            return copy_by_reduction(self, self.__reduce_ex__(COPY_PROTOCOL), memo)
        copy = copy_by_reduction(self, object.__reduce_ex__(self, COPY_PROTOCOL), memo)
        if self._dthreading_kind == "Condition" and isinstance(copy._lock, Shareable):
            copy._lock._dthreading_impl.add_condition(copy)
        return copy

    def _dthreading_share(self) -> Any:
        """Calls `make_shared`, for modules that cannot import this one without a cycle."""
        return make_shared(self)

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        """Moves the object to the group. The state is a Condition's lock, and what a subclass has added."""
        impl = make_shared(self, reason=diagnostics.PICKLE)
        state = {name: value for name, value in vars(self).items() if name not in impl.obsolete}
        del state["_dthreading_impl"]
        return _load("asyncio.async_proxies")._revive, (type(self), impl.twin), state or None
