# SPDX-License-Identifier: Apache-2.0
"""Encodes the keys and values that a program stores in a container.

Values are encoded as the items of a queue are. Keys need more care, because the replicas compare only bytes. Pickle
would give 1, 1.0 and True different bytes although they are one key, and may give two equal objects different bytes
too. So each key is reduced to its *identity*: a tag and a canonical form, which are the same in every process for all
keys that are equal. A type for which that cannot be promised is refused.

Some keys cannot be restored from their identity, such as `True` or a member of an Enum. Such a key is *spelled*: its
ordinary encoding follows its identity, and the replicas ignore that part when they compare.
"""

# ruff: noqa: SLF001 - nodes and proxies know each other; the underscore is for users

import sys
import weakref
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, Flag
from numbers import Integral, Number
from operator import itemgetter
from types import FunctionType
from typing import Any, Final

from dthreading._client.containers.nested_values import lost_changes, parts
from dthreading._client.containers.nested_values.nodes import Node
from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.process.logger import warn_once
from dthreading._system.modules.module_names import module_name
from dthreading.errors import LimitExceeded
from dthreading.wire.kinds.containers import SPELLED, identity_of, pack_strings, spelled, unpack_strings
from dthreading.wire.limits import KEY_BYTES_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.sizes import check_item_size
from dthreading.wire.values import PICKLED, Serializer, decode_item, encode_item, encode_items

# --- values

_stored_proxies: Final[dict[str, ProxyHandle]] = {}
"""The private objects that this process has stored in containers, by name.

This dict keeps the proxies alive, since a private object ends with its last proxy.
"""

STORED_PROXIES_WARNED: Final = 10_000
"""The length of `_stored_proxies` that causes a warning. Each proxy takes a few kilobytes.

None can be dropped, since another process may still read its object.
"""

_readable: Final = weakref.WeakSet[type]()
"""The classes of which an instance has been read back."""


def is_serializer(value: object) -> bool:
    """Returns whether the object has the methods of a serializer."""
    return callable(getattr(value, "dumps", None)) and callable(getattr(value, "loads", None))


def encode(value: object, serializer: Serializer | None = None, stop_bytes: int | None = None) -> bytes:
    """Returns the bytes of a value that the program stores, and notes that the objects in it are stored.

    Without a `serializer`, the default encoding is used, and is checked to be readable. `stop_bytes` is for
    `pickles.dump`.

    Raises:
        TypeError: it cannot be encoded, or could not be read back.

    """
    if type(value) in parts.SCALARS:
        return encode_item(value, serializer)
    objects = parts.objects_in(value)
    nodes = [instance for instance in objects if isinstance(instance, Node)]
    try:
        plain = parts.deep_copy(value) if nodes else value  # the copy has plain dicts, lists and sets instead
        body = encode_item(plain, serializer, stop_bytes)
    except TypeError as error:
        error.add_note("A shared container takes the same values as a queue.")
        raise
    if objects and serializer is None:
        _check_readable(objects)
    for instance in objects:
        _note_stored(instance)
    return body


def encode_many(many: list[object], serializer: Serializer | None = None) -> list[bytes]:
    """Returns `encode` of each value. If all are plain data, one walk and one call encode them."""
    if len(many) > 1 and serializer is None and not parts.objects_in(many):
        with suppress(TypeError):  # `encode` raises it again, with its note
            return encode_items(many)
    return [encode(value, serializer) for value in many]


def _note_stored(instance: object) -> None:
    """Keeps a stored private object alive. For any other object, prevents the warning that its changes were lost."""
    if isinstance(instance, Node):
        instance._node_mark_stored()
    elif isinstance(instance, ProxyHandle):
        impl = instance._dthreading_impl
        if impl.is_local or impl.target.lifetime == Lifetime.PRIVATE:
            _stored_proxies[impl.name] = instance
            if len(_stored_proxies) >= STORED_PROXIES_WARNED:
                warn_once(
                    f"this process has stored {STORED_PROXIES_WARNED:,} private objects in containers, and keeps each"
                    " until it exits, even if its entry is removed: make them with name= instead"
                )
    else:
        lost_changes.forget(instance)


def _check_readable(objects: Iterable[object]) -> None:
    """Reads back one instance of each class, since not all that can be pickled can be loaded."""
    samples = {type(instance): instance for instance in objects}
    for kind, instance in samples.items():
        if kind in _readable or _loading_may_have_effects(kind):
            continue
        try:
            decode_item(encode_item(instance))  # only to see whether it raises
        except Exception as error:
            raise TypeError(
                f"a {kind.__qualname__} cannot be stored, since it cannot be read back: {error!r}"
            ) from error
        _readable.add(kind)


def _loading_may_have_effects(kind: type) -> bool:
    """Returns whether loading or dropping an instance runs Python code of its class, which a check must not do."""
    hooks = ("__reduce__", "__reduce_ex__", "__setstate__", "__del__")
    return any(type(getattr(kind, hook, None)) is FunctionType for hook in hooks)


# --- keys

# The tags of identities. They are stored in the group, so they can never change.
_STR: Final = b"s"
_INT: Final = b"i"
_BYTES: Final = b"b"
_NONE: Final = b"n"
_TUPLE: Final = b"t"
_FROZENSET: Final = b"z"
_FROZENDICT: Final = b"m"
_SENTINEL: Final = b"u"
_RATIO: Final = b"r"
_DATETIME: Final = b"d"
_TIME: Final = b"h"
_TIMEDELTA: Final = b"l"
_ENUM: Final = b"e"
_CLASS: Final = b"c"
_TEXT_FORM: Final = b"o"
_WINDOWS_PATH: Final = b"w"
_IP_ADDRESS: Final = b"a"
_DATACLASS: Final = b"f"

_PARTS_BYTES_MAX: Final = 16 * KEY_BYTES_MAX
"""The size at which a key with parts is refused, since a part counts each time that it occurs.

No such key can be stored. The margin lets a lookup of a key that is merely too long find nothing.
"""

_TEXT_FORMS: Final = (("uuid", "UUID"), ("datetime", "date"), ("pathlib", "PurePosixPath"), ("pathlib", "PosixPath"))
"""The classes whose instances are equal exactly if their str() is, as pairs of module and class name."""

_IP_CLASS_NAMES: Final = tuple(
    f"IPv{version}{kind}" for version in (4, 6) for kind in ("Address", "Interface", "Network")
)


def encode_key(key: object, serializer: Serializer | None = None) -> bytes:
    """Returns the key as bytes. A container that has a `serializer` takes no key that would be pickled.

    Raises:
        TypeError: equal keys of its type may have different encodings.
        LimitExceeded: the key is far too large.
        RecursionError: the key is nested too deeply.

    """
    if type(key) is str and len(key) <= KEY_BYTES_MAX:  # a shortcut for the usual key, which takes a third of the time
        return _STR + key.encode(errors="surrogatepass")
    try:
        identity = _identity(key)
        if _is_plain(key):
            return identity
    except RecursionError:
        raise RecursionError(
            "maximum recursion depth exceeded while encoding a key of a shared Dict or an element of a Set:"
            " is it nested too deeply?"
        ) from None
    original = encode(key)
    if serializer is not None and original.startswith(PICKLED):
        raise TypeError(
            f"a key that is a {type(key).__qualname__} would be pickled, which serializer= rules out: use a key of a"
            " built-in type, such as str"
        )
    return spelled(identity, original)


def decode_key(key: bytes, serializer: Serializer | None = None) -> Any:
    """Returns the key that `encode_key` has encoded."""
    tag, rest = key[:1], key[1:]
    if tag == _STR:
        return rest.decode(errors="surrogatepass")
    if tag == _INT:
        return int(rest, 16)
    if tag == _TUPLE:
        return tuple([decode_key(part, serializer) for part in unpack_strings(rest, len(rest))])
    if tag == SPELLED:
        prefix = spelled(identity_of(key), b"")
        return decode_item(key[len(prefix) :], serializer)
    if tag == _BYTES:
        return rest
    return None  # the tag is _NONE, since keys with any other identity are SPELLED


def encode_keys(keys: list[Any], serializer: Serializer | None = None) -> list[bytes]:
    """Returns `encode_key` of each key. It has fast paths for keys that are all strings, or all ints."""
    kinds = set(map(type, keys))
    if kinds == {str} and max(map(len, keys)) <= KEY_BYTES_MAX:
        return [_STR + key.encode("utf-8", "surrogatepass") for key in keys]
    if kinds == {int}:
        return [_INT + b"%x" % key for key in keys]
    return [encode_key(key, serializer) for key in keys]


def decode_keys(keys: list[bytes], serializer: Serializer | None = None) -> list[Any]:
    """Returns the keys that `encode_keys` has encoded."""
    tags = bytes(set(map(itemgetter(0), keys)))
    if tags == _STR:
        return [key.decode("utf-8", "surrogatepass")[1:] for key in keys]
    if tags == _INT:
        return [int(key[1:], 16) for key in keys]
    return [decode_key(key, serializer) for key in keys]


def _is_plain(key: object) -> bool:
    """Returns whether `decode_key` can restore the key from its identity alone."""
    if type(key) is tuple:
        return all(map(_is_plain, key))
    kind = type(key)
    return kind is str or kind is int or kind is bytes or key is None


def _identity(key: object, bytes_left: int = _PARTS_BYTES_MAX) -> bytes:
    """Returns the bytes that stand for this key and for all keys that equal it, such as 1, 1.0 and True.

    `bytes_left` is the most bytes that its parts may take.
    """
    match key:
        case str():
            check_item_size(len(key))
            return _STR + str.encode(key, errors="surrogatepass")
        case int() | Integral():
            return _INT + b"%x" % int(key)
        case bytes():
            check_item_size(len(key))
            return _BYTES + key
        case None:
            return _NONE
        case tuple():
            return _TUPLE + pack_strings(_identities(key, bytes_left))
        case frozenset():
            return _FROZENSET + pack_strings(sorted(_identities(key, bytes_left)))
        case frozendict():
            return _FROZENDICT + pack_strings(sorted(_identities(key.items(), bytes_left)))
    if isinstance(key, Number) and not isinstance(key, complex):
        return _number_identity(key)
    if (identity := _time_identity(key)) is not None:
        return identity
    return _object_identity(key, bytes_left)


def _identities(parts: Iterable[object], bytes_left: int) -> list[bytes]:
    """Returns the identities of a key's parts. Raises LimitExceeded as soon as they exceed `bytes_left`."""
    identities = []
    for part in parts:
        identity = _identity(part, bytes_left)
        bytes_left -= len(identity)
        if bytes_left < 0:
            raise LimitExceeded(
                f"a key of more than {_PARTS_BYTES_MAX} bytes; the limit is {KEY_BYTES_MAX} (KEY_BYTES_MAX). A part"
                " counts each time that it occurs"
            )
        identities.append(identity)
    return identities


def _number_identity(number: Any) -> bytes:
    """The identity of a float, Fraction or Decimal: its exact ratio, or the identity of the int that it equals."""
    try:
        numerator, denominator = number.as_integer_ratio()
    except OverflowError:  # infinity
        if number > 0:
            return _RATIO + b"+inf"
        return _RATIO + b"-inf"
    except ValueError:
        raise TypeError("NaN cannot be a key of a shared Dict or an element of a Set: it is equal to nothing") from None
    if denominator == 1:
        return _INT + b"%x" % numerator
    return _RATIO + b"%x/%x" % (numerator, denominator)


def _name_of(named: Any) -> tuple[str | None, str]:
    """The module and name of a class or a sentinel, as all processes know them."""
    name = named.__qualname__ if isinstance(named, type) else named.__name__
    module = sys.modules.get(named.__module__)
    if module is None:
        return named.__module__, name
    return module_name(vars(module)), name


def _has_type(key: object, module: str, name: str) -> bool:
    """Returns whether the key is of exactly that class. It imports nothing: a class with instances is loaded."""
    return type(key) is getattr(sys.modules.get(module), name, None)


def _compared_fields(kind: type) -> list[str] | None:
    """Returns the fields by which a frozen dataclass compares; None for other classes, or with its own `__eq__`."""
    cls: Any = next(base for base in kind.__mro__ if "__eq__" in vars(base))  # the class whose `__eq__` applies
    options = vars(cls).get("__dataclass_params__")
    if options is None or not options.frozen:
        return None
    if cls.__eq__.__code__.co_filename != "<string>":  # the file name of the methods that `dataclasses` generates
        return None
    dataclasses = sys.modules["dataclasses"]  # loaded, since it has made this class
    return [field.name for field in dataclasses.fields(cls) if field.compare]


def _time_identity(key: Any) -> bytes | None:
    """The identity of a datetime, time or timedelta; None for any other key.

    Aware values are compared in UTC, and never equal naive ones.
    """
    if _has_type(key, "datetime", "datetime"):
        offset = key.utcoffset()
        elapsed = key.replace(tzinfo=None) - type(key).min  # a timedelta, so subtracting the offset cannot overflow
        if offset:
            elapsed -= offset
        return _DATETIME + _identity((offset is None, str(elapsed)))
    if _has_type(key, "datetime", "time"):
        offset = key.utcoffset()
        seconds = (key.hour * 60 + key.minute) * 60 + key.second
        if offset:
            seconds -= int(offset.total_seconds())
        return _TIME + _identity((offset is None, seconds, key.microsecond))
    if _has_type(key, "datetime", "timedelta"):
        return _TIMEDELTA + _identity((key.days, key.seconds, key.microseconds))
    return None


def _ip_identity(key: Any) -> bytes:
    """The identity of an IP address, interface or network. Their str() differs between versions of Python."""
    address = getattr(key, "network_address", key)  # only a network is not itself an address
    mask = int(getattr(key, "netmask", 0))  # a plain address has none
    scope = getattr(address, "scope_id", None)  # only IPv6 has one
    return _IP_ADDRESS + _identity((type(key).__name__, int(address), scope, mask))


def _object_identity(key: object, bytes_left: int) -> bytes:
    """The identity of an Enum member, class, sentinel, UUID, date, path, IP address or frozen dataclass, or raises."""
    kind = type(key)
    if isinstance(key, Enum):
        member = key.value if isinstance(key, Flag) else key.name  # a value of a Flag may have no name
        return _ENUM + _identity((*_name_of(kind), member))
    if isinstance(key, type):
        return _CLASS + _identity(_name_of(key))
    if kind is sentinel:
        return _SENTINEL + _identity(_name_of(key))
    for module_path, name in _TEXT_FORMS:
        if _has_type(key, module_path, name):
            return _TEXT_FORM + _identity((module_path, str(key)))
    if _has_type(key, "pathlib", "PureWindowsPath") or _has_type(key, "pathlib", "WindowsPath"):
        return _WINDOWS_PATH + _identity(str(key).lower())  # as pathlib compares them
    if kind.__name__ in _IP_CLASS_NAMES and _has_type(key, "ipaddress", kind.__name__):
        return _ip_identity(key)
    identity = None
    if (fields := _compared_fields(kind)) is not None:  # first, since `hash` would expand shared parts without a limit
        identity = _DATACLASS + _identity((_name_of(kind), *[getattr(key, field) for field in fields]), bytes_left)
    hash(key)  # an unhashable key raises what a dict would
    if identity is not None:
        return identity
    raise TypeError(
        f"a value of type {kind.__qualname__!r} cannot be a key of a shared Dict or an element of a Set. Use a string,"
        " a real number, bytes, None, a member of an Enum, a class, a sentinel(), a UUID, a date, a time, a duration, a"
        " path, an IP address, or a tuple, frozenset, frozendict or frozen dataclass of these"
    )
