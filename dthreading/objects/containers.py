# SPDX-License-Identifier: Apache-2.0
"""What the proxy of a subclass of dict, list, set or deque has beyond that of any other class.

It derives from none of them, since C code would then read and write a second, empty storage.

The worker stores such a container as its items and attributes, whatever its base's `__reduce__` says.
"""

# ruff: noqa: SLF001 - a proxy's members are private only to avoid users' names

import _thread
import copy
import inspect
import weakref
from collections import deque
from collections.abc import (
    Callable,
    Collection,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    MappingView,
    MutableMapping,
    MutableSequence,
    MutableSet,
)
from typing import Any, Final

from dthreading._client.containers.nested_values import copies
from dthreading._client.session.calls import READ
from dthreading.objects import lost_changes
from dthreading.objects.class_proxy import Method, ResultHandler, Shared, make_attribute
from dthreading.objects.container_items import protected, with_protected_items
from dthreading.wire.classes.c_bases import is_container
from dthreading.wire.classes.data import NotPlain, stored_contents

__all__ = ["proxy_class", "result_handler_of"]

_REFLECTED_SET_OPERATORS: Final = ("__ror__", "__rand__", "__rsub__", "__rxor__")
"""With these, `local |= proxy` would bind `local` to a new set, and leave the caller's set as it is."""

_EQUALS: Final = Method("__eq__", "look", READ)


def proxy_class(name: str, container: type, base: type, namespace: dict[str, object]) -> type:
    """Makes the proxy's class for a subclass of `container`, from the `namespace` that any other class would get."""
    namespace = {"__eq__": _is_equal, "__hash__": None, "__copy__": _copy, "__deepcopy__": _deep_copy, **namespace}
    if issubclass(container, set):
        for operator in _REFLECTED_SET_OPERATORS:
            namespace.pop(operator, None)
    if issubclass(container, deque):
        namespace["maxlen"] = make_attribute("maxlen")
    if inspect.ismethoddescriptor(fromkeys := namespace.get("fromkeys")) and hasattr(fromkeys, "__objclass__"):
        namespace["fromkeys"] = classmethod(_from_keys)  # the one in C takes only real dicts
    kind = next(kind for kind in (MutableMapping, MutableSequence, MutableSet) if issubclass(container, kind))
    return kind.register(type(name, (base,), namespace))  # or `Counter(proxy)` would count the keys


def _is_equal(proxy: Shared, other: Any) -> object:
    if other is proxy:
        return True
    if isinstance(other, Shared) and other._shared_known.container is not None:
        other = _copy(other)
    if is_container(type(other)):  # an instance of a subclass may be impossible to send
        other = stored_contents(other)
    elif isinstance(other, KeysView | ItemsView) and isinstance(proxy, MutableSet):
        other = set(other)
    elif isinstance(other, MappingView | Iterator):  # it would arrive as a list
        return NotImplemented
    try:
        return proxy._shared_call(_EQUALS, [other])
    except NotPlain:
        if isinstance(other, Collection):  # it might be equal
            raise
        return NotImplemented


def _copy(proxy: Any) -> object:
    return proxy.copy()


def _deep_copy(proxy: Any, memo: dict[int, object]) -> object:
    return copy.deepcopy(proxy.copy(), memo)


def _from_keys(cls: Any, keys: Iterable[object], value: object = None, /) -> object:
    proxy = cls()
    for key in keys:
        proxy[key] = value
    return proxy


# --- results


def result_handler_of(name: str, function: Callable[..., object], container: type) -> ResultHandler:
    """What the proxy does with the result of the method `name`. An override counts as the method that it overrides."""
    if _is_c_method(function):
        name = function.__name__  # it may have an alias
    handler = _protecting_handler(name, function, container)
    if not issubclass(container, list):
        return handler
    if name == "__iter__":
        return _loop_over_list
    if "reads" in vars(function) or name == "__setitem__":
        return handler
    return _noting_write(handler)


def _is_c_method(function: Callable[..., object]) -> bool:
    return "inherited" in vars(function)


def _protecting_handler(name: str, function: Callable[..., object], container: type) -> ResultHandler:
    standard_bases = [base for base in container.__mro__ if base.__module__ in {"builtins", "collections"}]
    is_standard = name == "peekitem" or any(hasattr(base, name) for base in standard_bases)
    if not is_standard:  # such as a `get` that a subclass of list has added
        return Shared._shared_watch_result
    if _is_c_method(function) and name in _C_VIEWS:
        return _C_VIEWS[name]
    if function.__module__ == "sortedcontainers.sorteddict" and name in _SORTED_DICT_VIEWS:
        return _sorted_view
    return _METHODS.get(name, _collection)


def _removed_item(_proxy: Shared, _method: Method, _values: list[Any], result: Any) -> object:
    return result


def _collection(proxy: Shared, _method: Method, _values: list[Any], result: Any) -> Any:
    return with_protected_items(result, type(proxy).__name__, proxy._shared_known.codec)


def _item_or_slice(proxy: Shared, method: Method, values: list[Any], result: Any) -> object:
    match values:
        case [slice(), *_] | [(slice(),), *_]:  # the second is for `*args`
            return _collection(proxy, method, values, result)
    return protected(result, type(proxy).__name__, proxy._shared_known.codec)


def _keys(proxy: Shared, method: Method, values: list[Any], keys: Any) -> object:
    """A view arrives as a list, which would neither equal a set nor have its operators."""
    return dict.fromkeys(_collection(proxy, method, values, keys)).keys()


def _items(proxy: Shared, method: Method, values: list[Any], pairs: Any) -> object:
    return dict(_collection(proxy, method, values, pairs)).items()


def _sorted_view(proxy: Shared, method: Method, values: list[Any], elements: Any) -> object:
    """A SortedDict's view can delete entries. It arrives as a list, which stays writable since programs may sort it."""
    # The list refers to its items, so it has to be checked before they can count as dropped.
    lost_changes.watch_view(proxy._shared_title(method), elements)
    return _collection(proxy, method, values, elements)


_METHODS: Final[dict[str, ResultHandler]] = {
    # These return an item that stays in the container, so a change of the caller's copy would be lost.
    **dict.fromkeys(["__getitem__", "get", "setdefault", "peekitem"], _item_or_slice),
    # These return an item that has left the container, so the caller may change it.
    **dict.fromkeys(["pop", "popitem", "popleft"], _removed_item),
}
"""The handlers for the methods of the standard containers and of SortedDict, and for their overrides.

Any other standard method returns a new value, which the caller may change. If that is a collection or an iterator, its
items are still in the container, so its handler is `_collection`.
"""

_C_VIEWS: Final[dict[str, ResultHandler]] = {"keys": _keys, "items": _items}
_SORTED_DICT_VIEWS: Final = frozenset({"keys", "values", "items"})
"""These two list the methods that return views. They do not apply to overrides, which may return anything."""


# --- loops over a list


class _Loop:
    """The running loops of one thread over one list."""

    writes = 0
    """The number of that thread's calls that may have added elements."""
    additions = 0
    """How many of those were calls of `_ADDING`."""


_ADDING: Final = frozenset({"append", "extend", "insert", "__iadd__"})
"""The methods that are meant to add elements. After any other, a longer list may be the work of another process."""


_loops: Final = weakref.WeakValueDictionary[tuple[object, ...], _Loop]()


def _loop_key(proxy: Shared) -> tuple[object, ...]:
    return _thread.get_ident(), *proxy._dthreading_impl.target.address


def _noting_write(handler: ResultHandler) -> ResultHandler:
    def handle_write(proxy: Shared, method: Method, values: list[Any], result: Any) -> object:
        if (loop := _loops.get(_loop_key(proxy))) is not None:
            loop.writes += 1
            loop.additions += method.name in _ADDING
        return handler(proxy, method, values, result)

    return handle_write


def _loop_over_list(proxy: Shared, method: Method, values: list[Any], result: Any) -> object:
    elements = _collection(proxy, method, values, result)
    if type(elements) is not type(iter(())):  # the class has an iterator of its own
        return elements
    return _checking_additions(proxy, elements)


def _checking_additions(proxy: Any, elements: Iterator[object]) -> Iterator[object]:
    """Yields the elements, and then checks if the loop's body has added more, which a plain loop would reach."""
    loop = _loops.setdefault(_loop_key(proxy), _Loop())
    writes_before, additions_before = loop.writes, loop.additions
    count = 0
    for element in elements:
        count += 1
        yield element
    if loop.writes != writes_before and len(proxy) > count:
        if loop.additions != additions_before:
            raise RuntimeError(
                f"a loop over {type(proxy).__name__} cannot reach the elements that were added during it. Loop over a"
                " copy() to leave them out, or by index to reach them"
            )
        copies.warn(
            f"a loop over {type(proxy).__name__} has ended without the elements that were added during it. Loop by"
            " index to reach them, or over a copy() to leave them out"
        )
