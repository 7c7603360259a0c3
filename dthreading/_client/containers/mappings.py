# SPDX-License-Identifier: Apache-2.0
"""Dict and Namespace: shared values by key and by attribute."""

# ruff: noqa: SLF001 - views know their Dict; `sys._getframe` is the only way to see who calls

from __future__ import annotations

import _thread
import sys
from collections import deque
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, NoReturn, Self, TypeAlias, TypeVar

from dthreading._client.containers import nested, steps, turns, values
from dthreading._client.containers.base import MISSING, Container
from dthreading._client.containers.expiring import Expiring
from dthreading._client.containers.steps import Row, Steps
from dthreading._client.naming.names import TemporaryName
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading._client.process import notices

__all__ = ["Dict", "DictBase", "KeyList", "Keyed", "Namespace", "NamespaceBase"]

K = TypeVar("K")
V = TypeVar("V")

_ABSENT: Final = object()


def _or_default(value: Any, default: Any, key: object) -> Any:
    if value is MISSING and default is MISSING:
        raise KeyError(key)
    return default if value is MISSING else value


class Keyed(Container):
    """The operations by key, for threads and coroutines."""

    def _proxy_encode_pairs(self, pairs: dict[Any, Any]) -> list[bytes]:
        steps.check_size(len(pairs))
        encode = self._proxy_encode_value
        return [string for key, value in pairs.items() for string in (self._proxy_key(key), encode(value))]

    def _proxy_take_serializer(self, keywords: dict[str, Any]) -> None:
        """Takes `serializer=` out of a constructor's keywords. Anything else of that name is an entry."""
        if values.is_serializer(keywords.get("serializer")):
            self._proxy_serializer = keywords.pop("serializer")

    def _proxy_lookup(self, key: object, default: Any = MISSING) -> Steps[Any]:
        return _or_default((yield from self._proxy_get(self._proxy_key(key))), default, key)

    def _proxy_delete(self, key: object) -> Steps[None]:
        if (removed := (yield from steps.delete(self._proxy_key(key)))) is None:
            raise KeyError(key)
        nested.release(self, [removed])

    def _proxy_pop(self, key: object, default: Any) -> Steps[Any]:
        row = yield from self._proxy_pop_row(self._proxy_key(key))
        return _or_default(MISSING if row is None else self._proxy_popped(row), default, key)

    def _proxy_popitem(self) -> Steps[Any]:
        row = yield from self._proxy_pop_row(-1)
        if row is None:
            raise KeyError("popitem(): dictionary is empty")
        return self._proxy_decode_key(row.key), self._proxy_popped(row)

    def _proxy_setdefault(self, key: object, default: object) -> Steps[Any]:
        def first(row: Row | None) -> bytes:
            return self._proxy_encode_value(default) if row is None else row.value

        yield from self._proxy_write_inserted(place := self._proxy_key(key))
        return nested.load(self, (yield from turns.modify(place, first)))

    def _proxy_update(self, pairs: dict[Any, Any]) -> Steps[None]:
        yield from steps.update(strings := self._proxy_encode_pairs(pairs))
        if nested.has_values(self):
            for key, body, value in zip(strings[::2], strings[1::2], pairs.values(), strict=True):
                nested.stored(self, Row(key, body, 0, 0), value)

    def _proxy_change_key(self, key: object, function: Callable[[Any], Any], default: Any) -> Steps[Any]:
        return self._proxy_change(self._proxy_key(key), function, lambda: _or_default(MISSING, default, key))

    def _proxy_keys(self) -> Steps[list[Any]]:
        return [self._proxy_decode_key(row.key) for row in (yield from steps.snapshot(with_values=False)).rows]

    def _proxy_items(self) -> Steps[Iterator[tuple[Any, Any]]]:
        rows = yield from self._proxy_rows()
        return ((self._proxy_decode_key(row.key), nested.load(self, row)) for row in rows)

    def _proxy_copy(self) -> Steps[dict[Any, Any]]:
        return {
            self._proxy_decode_key(row.key): self._proxy_decode(row.value) for row in (yield from self._proxy_rows())
        }


def _warn_of_entry(name: str | None, entries: Mapping[str, Any]) -> None:
    """`temporary=True` is an entry here, as it was in release 0.3.0, whose programs must keep their data."""
    if name is not None and entries.get("temporary") is True and not isinstance(name, TemporaryName):
        notices.report(
            f"temporary=True is an entry of {name!r}, whose data is permanent. For data that lasts for one run, write"
            f" name=dthreading.TemporaryName({name!r})"
        )


class DictBase(Keyed, Expiring, Generic[K, V]):
    """The constructor of both classes named Dict."""

    _proxy_kind: ClassVar = "Dict"

    @named_by_keyword
    def __init__(
        self,
        content: Mapping[K, V] | Iterable[tuple[K, V]] = (),
        /,
        *,
        name: str | None = None,
        private: bool = False,
        **more: V,
    ) -> None:
        _warn_of_entry(name, more)
        self._proxy_take_serializer(more)
        strings = self._proxy_encode_pairs({**dict(content), **more})
        self._proxy_init(name, private=private)
        self._proxy_set_initial(strings)

    def _proxy_missing(self, key: K) -> Any:
        """What a subclass's `__missing__` returns."""
        if (missing := getattr(type(self), "__missing__", None)) is None:
            raise KeyError(key)
        return missing(self, key)


class Dict(DictBase[K, V], MutableMapping[K, V]):
    """A `dict` for all processes that use the group. Each method is atomic, and a loop sees the Dict at one moment.

    Values are sent as queue items are. A dict, list or set that is read from it writes its changes through, as in
    `jobs[key]["log"].append(line)`; any other object is a copy. Keys are strings, numbers, bytes, None, members of an
    Enum, classes, UUIDs, dates, times, durations, paths, IP addresses, and tuples, frozensets and frozen dataclasses of
    these. A subclass may define `__missing__`.

    Args:
        content: the initial content, as for `dict`. It is used only if nothing was ever written under this name.
        name: as for `Lock`. A `TemporaryName` takes the place of `temporary=True`, which is an entry here.
        private: as for `Lock`.
        **more: further initial entries. `serializer=` with an object that has `dumps` and `loads` is not an entry: it
            encodes the values, as for `queue.Queue`, and the Dict then loads no pickle.

    Raises:
        TypeError: a key or value cannot be sent.

    """

    __module__ = "dthreading"
    _proxy_later_methods = ("set", "add", "touch", "increment")

    def __getitem__(self, key: K) -> V:
        row = _prefetch.take(self, key, sys._getframe().f_back) if _prefetch.rows else None
        value: V = (
            self._proxy_run(self._proxy_get(self._proxy_key(key))) if row is None else self._proxy_decode(row.value)
        )
        if value is MISSING:
            value = self._proxy_missing(key)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self._proxy_run(self._proxy_set(self._proxy_key(key), value))

    def __delitem__(self, key: K) -> None:
        self._proxy_run(self._proxy_delete(key))

    def __contains__(self, key: object) -> bool:
        return self._proxy_run(steps.exists(self._proxy_key(key)))

    def __len__(self) -> int:
        return self._proxy_run(steps.size())

    def __iter__(self) -> Iterator[K]:
        return iter(self._proxy_run(self._proxy_keys()))

    def __reversed__(self) -> Iterator[K]:
        return iter(self._proxy_run(self._proxy_keys())[::-1])

    def keys(self) -> KeysView[K]:
        """A view of the keys. Each loop over it reads them anew."""
        return _Keys(self, _site_of(sys._getframe().f_back))

    def values(self) -> ValuesView[V]:
        """A view of the values. Each loop over it reads them anew."""
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        """A view of the pairs. Each loop over it reads them anew."""
        return _Items(self)

    def copy(self) -> dict[K, V]:
        """A plain, deep copy, whose changes stay in this process."""
        return self._proxy_run(self._proxy_copy())

    if not TYPE_CHECKING:  # they have the overloads of `MutableMapping`

        def get(self, key: K, default: Any = None) -> V:
            """Return the value of `key`, or `default` if the key is missing."""
            return self._proxy_run(self._proxy_lookup(key, default))

        def pop(self, key: K, default: Any = MISSING) -> V:
            """Remove `key` and return its value, or else `default`. Only one caller gets the value.

            Raises:
                KeyError: the key is missing, and there is no default.

            """
            return self._proxy_run(self._proxy_pop(key, default))

        def setdefault(self, key: K, default: Any = None) -> V:
            """Return the value of `key`, after setting it to `default` if it is missing. Only one caller sets it."""
            return self._proxy_run(self._proxy_setdefault(key, default))

        def update(self, other: Any = (), /, **more: V) -> None:
            """Set the keys of the mapping or pairs `other`, and the keywords `more`, in one atomic step."""
            self._proxy_run(self._proxy_update(dict(other, **more)))

    def popitem(self) -> tuple[K, V]:
        """Remove and return the pair that was inserted last. Raises KeyError if there is none."""
        pair: tuple[K, V] = self._proxy_run(self._proxy_popitem())
        return pair

    def clear(self) -> None:
        """Remove all entries."""
        self._proxy_run(self._proxy_clear())

    def set(self, key: K, value: V, ttl: float | None = None) -> None:
        """Set `key` to `value`. The entry expires after `ttl` seconds; with None it stays, as after an assignment."""
        self._proxy_run(self._proxy_store(self._proxy_key(key), value, ttl))

    def add(self, key: K, value: V, ttl: float | None = None) -> bool:
        """Set `key` to `value` for `ttl` seconds if it is missing, and return whether it was. One caller gets True."""
        return self._proxy_run(self._proxy_store(self._proxy_key(key), value, ttl, 0))

    def touch(self, key: K, ttl: float | None) -> bool:
        """Let `key` expire `ttl` seconds from now, or never if that is None. Return whether it exists."""
        return self._proxy_run(self._proxy_touch(self._proxy_key(key), ttl))

    def increment(self, key: K, n: Any = 1, ttl: float | None = None) -> V:
        """Add the number `n` to the value of `key` atomically, and return the sum.

        A missing key counts as 0, and then expires after `ttl` seconds. An existing one keeps its time to live.
        """
        total: V = self._proxy_run(self._proxy_increment(self._proxy_key(key), n, ttl))
        return total

    def change(self, key: K, function: Callable[[V], V], default: V = MISSING) -> V:
        """Set the key to `function(value)` atomically, and return the new value.

        Args:
            key: the key.
            function: gets a copy of the value and returns the new one. It runs in this process, and again whenever
                another write came first, so it should have no other effects. If it raises, nothing is written.
            default: what the function gets if the key is missing.

        Raises:
            KeyError: the key is missing, and there is no default.

        """
        value: V = self._proxy_run(self._proxy_change_key(key, function, default))
        return value

    def wait_for(self, key: K, predicate: Callable[[V], object] | None = None, timeout: float | None = None) -> V:
        """Wait until the key exists and its value satisfies `predicate`, and return that value.

        Args:
            key: the key.
            predicate: runs in this process, at first and after each change of the key. It may miss a value that is
                replaced at once. With None, any value will do.
            timeout: the most seconds to wait; None for no limit.

        Raises:
            TimeoutError: the time has run out.

        """
        value: V = self._proxy_run(self._proxy_wait_for(self._proxy_key(key), predicate, timeout))
        return value

    @classmethod
    def fromkeys(cls, keys: Iterable[K], value: Any = None) -> dict[K, Any]:
        """Return a plain dict that maps each of `keys` to `value`. It is not shared, as with `multiprocessing`."""
        return dict.fromkeys(keys, value)

    def __or__(self, other: object) -> dict[K, V]:
        return {**self._proxy_run(self._proxy_copy()), **other} if isinstance(other, Mapping) else NotImplemented

    def __ror__(self, other: object) -> dict[K, V]:
        return {**other, **self._proxy_run(self._proxy_copy())} if isinstance(other, Mapping) else NotImplemented

    def __ior__(self, other: Any) -> Self:  # type: ignore[misc]  # `|` gives a plain dict
        self._proxy_run(self._proxy_update(dict(other)))
        return self

    def __str__(self) -> str:
        return str(self._proxy_run(self._proxy_copy()))


# --- views. `dict(d)` and `{**d}` call `keys()`, loop over it, and look up each key, all in one instruction of their
# caller. That is recognised by the instruction, and served from one snapshot. No other lookup is answered from it.

_Site: TypeAlias = tuple[int, object, int] | None


def _site_of(frame: Any) -> _Site:
    return None if frame is None else (id(frame), frame.f_code, frame.f_lasti)


class _Prefetch(_thread._local):
    """The entries that this thread's current instruction is about to look up."""

    rows: deque[tuple[Any, Row]] | None = None
    reader: tuple[int, _Site] | None = None

    def begin(self, owner: Dict[Any, Any], site: _Site) -> Iterator[Any]:
        """Reads all entries for the instruction at `site`, and returns their keys."""
        rows = deque((owner._proxy_decode_key(row.key), row) for row in owner._proxy_run(owner._proxy_rows()))
        self.rows, self.reader = rows, (id(owner), site)
        return iter([key for key, _ in rows])

    def take(self, owner: object, key: object, frame: Any) -> Row | None:
        if self.rows and self.rows[0][0] is key and self.reader == (id(owner), _site_of(frame)):
            _, row = self.rows.popleft()
            return row
        self.rows = None
        return None


_prefetch: Final = _Prefetch()


class _Keys(KeysView[Any]):
    __slots__ = ("_site",)
    _mapping: Dict[Any, Any]

    def __init__(self, mapping: Dict[Any, Any], site: _Site) -> None:
        super().__init__(mapping)
        self._site = site

    def __iter__(self) -> Iterator[Any]:
        owner, site = self._mapping, self._site
        if site is None or site != _site_of(sys._getframe().f_back):
            return iter(owner._proxy_run(owner._proxy_keys()))
        return _prefetch.begin(owner, site)

    def __repr__(self) -> str:
        return f"dict_keys({list(self)})"


class KeyList(list[Any]):
    """The keys as a list, from which `dict(d)` still gets one snapshot. `frame` is that of the caller of `keys`."""

    def __init__(self, mapping: Dict[Any, Any], frame: Any) -> None:
        super().__init__(mapping._proxy_run(mapping._proxy_keys()))
        self._mapping, self._site = mapping, _site_of(frame)

    def __iter__(self) -> Iterator[Any]:
        if self._site is None or self._site != _site_of(sys._getframe().f_back):
            return super().__iter__()
        return _prefetch.begin(self._mapping, self._site)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self[:],)


class _Items(ItemsView[Any, Any]):
    __slots__ = ()
    _mapping: Dict[Any, Any]

    def __repr__(self) -> str:
        return f"dict_items({list(self)})"

    def __contains__(self, pair: Any) -> bool:
        key, value = pair
        found = self._mapping.get(key, _ABSENT)
        return found is not _ABSENT and (found is value or bool(found == value))

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return self._mapping._proxy_run(self._mapping._proxy_items())


class _Values(ValuesView[Any]):
    __slots__ = ()
    _mapping: Dict[Any, Any]

    def __iter__(self) -> Iterator[Any]:
        return (value for _, value in _Items(self._mapping))

    def __contains__(self, wanted: object) -> bool:
        return wanted in iter(self)

    def __repr__(self) -> str:
        return f"dict_values({list(self)})"


# --- attributes


class NamespaceBase(Keyed):
    """The constructor of both classes named Namespace."""

    _proxy_kind: ClassVar = "Namespace"

    @named_by_keyword
    def __init__(self, *, name: str | None = None, private: bool = False, **attributes: Any) -> None:
        _warn_of_entry(name, attributes)
        self._proxy_take_serializer(attributes)
        strings = self._proxy_encode_pairs(attributes)
        self._proxy_init(name, private=private)
        self._proxy_set_initial(strings)

    def __deepcopy__(self, memo: object) -> SimpleNamespace:
        return SimpleNamespace(**self._proxy_run(self._proxy_copy()))


class Namespace(NamespaceBase):
    """An object whose attributes are shared by all processes that use the group. Values behave as in a `Dict`.

    Attributes that begin with an underscore stay in this process. It has no public methods, and `name` is an attribute
    like any other.

    Args:
        name: as for `Lock`. A `TemporaryName` takes the place of `temporary=True`, which is an entry here.
        private: as for `Lock`.
        **attributes: the initial attributes. They are used only if nothing was ever written under this name.
            `serializer=` is as for `Dict`.

    """

    __module__ = "dthreading"

    def __init_subclass__(cls) -> None:
        """Refuses defaults in a class body, which would hide the shared attributes of their names."""
        super().__init_subclass__()
        for name, member in vars(cls).items():
            if not name.startswith("_") and not hasattr(member, "__get__"):
                raise TypeError(f"{cls.__qualname__}.{name} would hide the shared attribute: pass it to __init__")

    @property
    def name(self) -> Any:
        """The shared attribute `name`."""
        raise AttributeError  # so that `__getattr__` is asked

    @name.setter
    def name(self, value: Any) -> None:
        self._proxy_run(self._proxy_set(self._proxy_key("name"), value))

    def __getattr__(self, name: str) -> Any:
        value = MISSING if name.startswith("_") else self._proxy_run(self._proxy_get(self._proxy_key(name)))
        return self._proxy_no_attribute(name) if value is MISSING else value

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("_") or hasattr(type(self), name):
            super().__setattr__(name, value)
        else:
            self._proxy_run(self._proxy_set(self._proxy_key(name), value))

    def __delattr__(self, name: str) -> None:
        if name.startswith("_"):
            super().__delattr__(name)
        elif (removed := self._proxy_run(steps.delete(self._proxy_key(name)))) is None:
            self._proxy_no_attribute(name)
        else:
            nested.release(self, [removed])

    def _proxy_no_attribute(self, name: str) -> NoReturn:
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    def __dir__(self) -> list[str]:
        return [*(name for name in super().__dir__() if name != "name"), *self._proxy_run(self._proxy_keys())]

    def __str__(self) -> str:
        pairs = sorted(self._proxy_run(self._proxy_copy()).items())
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in pairs)})"
