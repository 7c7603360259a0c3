# SPDX-License-Identifier: Apache-2.0
"""Value and Array, as in `multiprocessing`: one shared value, or a fixed number of them, with a lock of their own."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import copy
import functools
import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final, Generic, SupportsIndex, TypeVar, overload

from dthreading._client.containers import steps
from dthreading._client.containers.base import MISSING, Container
from dthreading._client.containers.expiring import Expiring
from dthreading._client.containers.keys import encode_key
from dthreading._client.containers.sequences import Indexed, SharedSequence, listed
from dthreading._client.containers.steps import Steps
from dthreading._client.primitives.locks import RLock
from dthreading._client.primitives.managed_locks import ValueLock
from dthreading._client.primitives.threads_only import ThreadsOnly
from dthreading._client.process.interpreter import Forwarded
from dthreading.wire.values import Serializer, encode_items

if TYPE_CHECKING:
    from dthreading._client.naming.names import Name

__all__ = ["Array", "ArrayBase", "Value", "ValueBase", "WithLock"]

T = TypeVar("T")

_KEY: Final = encode_key("value")

_NUMBER_CODES: Final = frozenset("bBhHiIlLqQfd")
_ZEROS: Final = dict.fromkeys(_NUMBER_CODES, 0) | {
    "f": 0.0,
    "d": 0.0,
    "g": 0.0,
    "c": b"\0",
    "u": "\0",
    "w": "\0",
    "?": False,
}
"""By type code, the value of a variable that was given none."""

_TEXT_ATTRIBUTES: Final = {"c": ("value", "raw"), "u": ("value",), "w": ("value",)}


def _code_of(kind: Any) -> str | None:
    """The type code for a code of `array` or a simple type of `ctypes`; None for anything else."""
    code = getattr(kind, "_type_", None) if isinstance(kind, type) else kind
    return code if isinstance(code, str) and code in _ZEROS else None


def _converted(code: str, value: Any) -> Any:
    """The value as a variable of that type code holds it. An int is not limited to the type's range."""
    if code in _NUMBER_CODES or code == "g":
        if code in "fdg" and not hasattr(value, "__float__"):
            raise TypeError(f"must be a real number, not {type(value).__name__}")
        return float(value) if code in "fdg" else int(operator.index(value))
    if code == "?":
        return bool(value)
    if code == "c" and isinstance(value, int | bytearray):
        value = bytes([value] if isinstance(value, int) else value)
    kind = bytes if code == "c" else str
    if not isinstance(value, kind) or len(value) != 1:
        raise TypeError(f"must be one character as {kind.__name__}, not {value!r}")
    return value


class WithLock(Container):
    """A container that has a lock for its users. Its own operations do not take it."""

    _proxy_lock: Any

    def _proxy_set_lock(self, lock: Any) -> None:
        if lock is True or lock is None:
            lock = self._proxy_new_lock(self._proxy_named.of_lock())
        elif lock is not False and not hasattr(lock, "acquire"):
            raise AttributeError(f"{lock!r} has no method 'acquire'")  # as in `multiprocessing`
        self._proxy_lock = lock

    def _proxy_new_lock(self, named: Name) -> Any:
        return RLock._proxy_with_name(named)

    def _proxy_get_lock(self) -> Any:
        if self._proxy_lock is False:
            raise AttributeError(f"this {type(self).__name__} was made with lock=False")
        lock = self._proxy_lock
        if type(lock) is RLock and lock._proxy_get_name() == f"{self._proxy_get_name()}.lock":
            lock.__class__ = ValueLock
        return lock


class _Synchronized(WithLock, ThreadsOnly):
    """The lock's methods, for threads."""

    def get_lock(self) -> RLock:
        """The lock that it was made with, or else its own RLock. Raises AttributeError after `lock=False`."""
        lock: RLock = self._proxy_get_lock()
        return lock

    def acquire(self, *arguments: Any, **named: Any) -> bool:
        """Acquire the lock that `get_lock` returns. `arguments` and `named` are passed to that lock's `acquire`."""
        # A call with `*` would let an interrupt in after the grant: see `interpreter`.
        (acquired,) = map(operator.call, [functools.partial(self._proxy_get_lock().acquire, *arguments, **named)])
        return acquired  # type: ignore[no-any-return]

    def release(self) -> None:
        """Release its lock."""
        self._proxy_get_lock().release()

    def __enter__(self) -> bool:
        return self._proxy_get_lock().__enter__()  # type: ignore[no-any-return]  # no call may follow the grant

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        __exit__ = Forwarded(lambda self: self._proxy_get_lock().__exit__)  # as in `Condition`


class ValueBase(WithLock, Expiring, Generic[T]):
    """The constructor and the operations of both classes named Value."""

    _proxy_kind: ClassVar = "Value"
    _proxy_code: str | None = None

    @overload
    def __init__(
        self,
        value: T = ...,
        *,
        lock: Any = True,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None: ...
    @overload
    def __init__(
        self,
        typecode: str | type,
        value: T,
        lock: Any = True,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None: ...
    def __init__(  # type: ignore[misc]  # a value that stands alone arrives as `typecode`
        self,
        typecode: Any = MISSING,
        value: Any = MISSING,
        lock: Any = True,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None:
        self._proxy_set_serializer(serializer)
        code = _code_of(typecode)
        if value is MISSING:
            value = _ZEROS[code] if code is not None else typecode
        elif code is None and isinstance(typecode, str):
            raise TypeError(f"{typecode!r} is not a type code, such as 'i' or 'd'. A name is given as name=")
        self._proxy_code = code
        strings = [] if value is MISSING else [_KEY, self._proxy_encode_value(value)]
        self._proxy_init(name, private=private, temporary=temporary)
        self._proxy_set_lock(lock)
        self._proxy_set_initial(strings)

    def _proxy_encode_value(self, value: object) -> bytes:
        return super()._proxy_encode_value(value if self._proxy_code is None else _converted(self._proxy_code, value))

    def __deepcopy__(self, memo: object) -> Any:
        """A plain Value of `multiprocessing.managers`, as its proxies give."""
        from multiprocessing import managers  # noqa: PLC0415 - few programs need it

        value = copy.deepcopy(self._proxy_run(self._proxy_read()))
        return managers.Value(self._proxy_code, value)  # type: ignore[attr-defined]

    def _proxy_read(self) -> Steps[Any]:
        value = yield from self._proxy_get(_KEY)
        return None if value is MISSING else value

    def _proxy_write(self, value: object) -> Steps[None]:
        return self._proxy_set(_KEY, value)

    def _proxy_change_value(self, function: Callable[[Any], Any]) -> Steps[Any]:
        return self._proxy_change(_KEY, function, lambda: None)

    def _proxy_increment_value(self, n: Any) -> Steps[Any]:
        if self._proxy_code is not None and self._proxy_code not in _NUMBER_CODES | {"g"}:
            raise TypeError(f"a Value of type {self._proxy_code!r} holds no number")
        return self._proxy_increment(_KEY, n if self._proxy_code is None else _converted(self._proxy_code, n), None)

    def _proxy_wait_for_value(self, predicate: Callable[[Any], object] | None, timeout: float | None) -> Steps[Any]:
        return self._proxy_wait_for(_KEY, predicate, timeout)


class Value(ValueBase[T], _Synchronized):
    """One variable for all processes that use the group: `Value(0)`, or `Value("i", 0)` as in `multiprocessing`.

    It holds whatever a `Dict` does. `counter.value += 1` is a read and a write, so it needs `with counter.get_lock():`;
    `change` needs no lock.

    Args:
        typecode: a type code or `ctypes` type. Values must then be of its type, though an int may be of any size.
            Alone, it means that the initial value is zero. Anything else that stands alone here is the initial value.
        value: the initial value, which is used only if none was ever written under this name. Without one, it reads as
            None until it is set.
        lock: what `get_lock` returns. True makes an RLock named `<name>.lock`, and False makes none.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        serializer: as for `List`.

    """

    __module__ = "dthreading"
    _proxy_later_methods = ("increment",)

    @property
    def value(self) -> T:
        """The current value. Assign to it to set it."""
        value: T = self._proxy_run(self._proxy_read())
        return value

    @value.setter
    def value(self, value: T) -> None:
        self._proxy_run(self._proxy_write(value))

    def get(self) -> T:
        """Return the current value."""
        return self.value

    def set(self, value: T) -> None:
        """Replace the current value with `value`."""
        self.value = value

    def increment(self, n: Any = 1) -> T:
        """Add the number `n` atomically, and return the sum. A Value that was never set counts as 0."""
        total: T = self._proxy_run(self._proxy_increment_value(n))
        return total

    def change(self, function: Callable[[T], T]) -> T:
        """Set it to `function(value)` atomically, as `Dict.change` does, and return the new value."""
        value: T = self._proxy_run(self._proxy_change_value(function))
        return value

    def wait_for(self, predicate: Callable[[T], object] | None = None, timeout: float | None = None) -> T:
        """Wait until it has a value that satisfies `predicate`, as `Dict.wait_for` does, and return that value.

        Raises:
            TimeoutError: `timeout` seconds have passed.

        """
        value: T = self._proxy_run(self._proxy_wait_for_value(predicate, timeout))
        return value

    def __repr__(self) -> str:
        try:
            return self._proxy_repr(f"value={self._proxy_run(self._proxy_read())!r}")
        except Exception:  # noqa: BLE001 - repr must not fail; the error comes again at the next use
            return self._proxy_repr("unknown")


class ArrayBase(WithLock, Indexed):
    """The constructor and the operations of both classes named Array."""

    _proxy_kind: ClassVar = "Array"

    def __init__(
        self,
        typecode: Any,
        size_or_content: SupportsIndex | Iterable[Any],
        lock: Any = True,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None:
        self._proxy_set_serializer(serializer)
        code = _code_of(typecode)
        if code is None:
            raise TypeError(f"{typecode!r} is neither a type code, such as 'i' or 'd', nor a simple type of ctypes")
        self._proxy_code = code
        if not isinstance(size_or_content, Iterable):
            steps.check_size(size := operator.index(size_or_content))
            if size < 0:
                raise ValueError(f"an Array cannot have {size} elements")
            strings = self._proxy_encode([_ZEROS[code]]) * size
        else:
            strings = self._proxy_encode(size_or_content)
        self._proxy_init(name, private=private, temporary=temporary)
        self._proxy_set_lock(lock)
        self._proxy_set_initial(strings)

    def _proxy_encode(self, values: Iterable[Any]) -> list[bytes]:
        import array  # noqa: PLC0415 - few programs need it

        if self._proxy_code in _NUMBER_CODES:
            values = array.array(self._proxy_code, listed(values))
        else:
            values = [_converted(self._proxy_code, value) for value in listed(values)]
        return encode_items(list(values), self._proxy_serializer)

    def _proxy_is_text(self, name: str) -> bool:
        """Whether `name` is the `value` or `raw` of an Array of characters."""
        return name in _TEXT_ATTRIBUTES.get(vars(self).get("_proxy_code", ""), ()) and not hasattr(type(self), name)

    def _proxy_text(self, name: str) -> Steps[Any]:
        zero: Any = _ZEROS[self._proxy_code]
        text = zero[:0].join((yield from self._proxy_copy()))
        return text if name == "raw" else text.partition(zero)[0]

    def _proxy_set_text(self, name: str, text: Any) -> Steps[None]:
        zero: Any = _ZEROS[self._proxy_code]
        text = bytes(memoryview(text)) if name == "raw" else text
        if not isinstance(text, type(zero)):
            raise TypeError(f"{type(zero).__name__} expected instead of {type(text).__name__} instance")
        if len(text) > (size := (yield from steps.size())):
            raise ValueError(f"a string of {len(text)} characters is too long for an Array of {size}")
        text = text if name == "raw" else (text + zero)[:size]
        yield from steps.splice(slice(len(text)), self._proxy_encode(text))

    def _proxy_assign(self, where: SupportsIndex | slice, value: Any) -> Steps[None]:
        if isinstance(where, slice):
            value = listed(value)
            if len(value) != len(range((yield from steps.size()))[where]):
                raise ValueError("Can only assign sequence of same size")  # as in `multiprocessing`
        yield from super()._proxy_assign(where, value)

    def _proxy_change_at(self, index: SupportsIndex, function: Callable[[Any], Any]) -> Steps[Any]:
        return super()._proxy_change_at(
            index, lambda value: self._proxy_decode(self._proxy_encode([function(value)])[0])
        )


class Array(ArrayBase, _Synchronized, SharedSequence, Sequence[T]):
    """A fixed number of numbers or characters for all processes that use the group, as in `multiprocessing`.

    Elements and slices can be read and assigned, each atomically. A slice is a plain list. An Array of characters also
    has `value`, the text up to the first NUL, and one of bytes has `raw`, all of it. Both can be assigned.

    Args:
        typecode: a type code of `array`, or a simple `ctypes` type. Numbers are checked and converted as `array` does.
        size_or_content: the initial elements, or how many zeros. Used only if nothing was ever written under this name.
        lock: as for `Value`.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        serializer: as for `List`.

    Raises:
        TypeError: the type code is unknown, or an element does not have its type.
        OverflowError: an element is out of the type's range.

    """

    __module__ = "dthreading"

    if TYPE_CHECKING:
        value: Any
        raw: bytes

        def __iter__(self) -> Iterator[T]: ...

    else:

        def __getattr__(self, name: str) -> Any:
            return self._proxy_run(self._proxy_text(name)) if self._proxy_is_text(name) else self.__getattribute__(name)

        def __setattr__(self, name: str, value: Any) -> None:
            if self._proxy_is_text(name):
                self._proxy_run(self._proxy_set_text(name, value))
            else:
                super().__setattr__(name, value)

    @overload
    def __getitem__(self, where: SupportsIndex) -> T: ...
    @overload
    def __getitem__(self, where: slice) -> list[T]: ...
    def __getitem__(self, where: SupportsIndex | slice) -> Any:
        return self._proxy_run(self._proxy_at(where))

    def __setitem__(self, where: SupportsIndex | slice, value: T | Iterable[T]) -> None:
        self._proxy_run(self._proxy_assign(where, value))

    def change(self, index: SupportsIndex, function: Callable[[T], T]) -> T:
        """Set the element at `index` to `function(element)` atomically, as `Dict.change` does, and return it."""
        value: T = self._proxy_run(self._proxy_change_at(index, function))
        return value
