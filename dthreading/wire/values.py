# SPDX-License-Identifier: Apache-2.0
"""Encodes queue items as bytes, and decodes them. Servers never look inside; see also `priorities`.

An item's first byte says how the rest was made. msgpack where that keeps every type exactly, as decided by `type() is`
(a list is no tuple, an IntEnum no int, a bytearray no bytes); pickle elsewhere, which only clients of the group load;
or the queue's own `serializer=`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any, Final, Protocol

import msgpack

from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire import pickles
from dthreading.wire.codec import packing
from dthreading.wire.frame_cost import SHORT_BYTES, check_cost
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX, NESTING_MAX
from dthreading.wire.priorities import Priority, priority_of

__all__ = ["Priority", "Serializer", "decode_item", "decode_items", "encode_item", "encode_items", "priority_of"]

_global_named = pickles.global_named
"""Named so in the pickles of sentinels, of all versions."""

PLAIN: Final = b"m"
PICKLED: Final = b"p"
SERIALIZED: Final = b"s"

PLAIN_ELEMENTS_MAX: Final = 64
"""The most elements whose types are checked in Python; above it pickle, which is written in C, is faster."""

_BIG_INT: Final = 1
_TUPLE: Final = 2
_ARRAY: Final = b"\xdd"
"""msgpack's header of an array whose length follows in four bytes."""
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class Serializer(Protocol):
    """What `Queue(serializer=...)` takes: `pickle`, `json` behind two small functions, or a class of yours."""

    def dumps(self, item: Any, /) -> bytes:
        """The item as bytes."""

    def loads(self, data: bytes, /) -> Any:
        """The item that `dumps` made these bytes of."""


def encode_item(item: object, serializer: Serializer | None = None) -> bytes:
    """The item as bytes.

    Raises:
        TypeError: the item cannot be serialized; nothing was sent.
        LimitExceeded: it is too large.

    """
    if serializer is not None:
        body = SERIALIZED + _dump(serializer, item)
    elif type(item) in _SCALARS or _is_flat(item) or _is_plain(item, _Budget(PLAIN_ELEMENTS_MAX), NESTING_MAX):
        body = _pack(item)
    else:
        body = PICKLED + pickles.dump(item)
    if len(body) > LARGE_ITEM_BYTES_MAX:
        raise LimitExceeded(
            f"an item of {len(body)} bytes; at most {LARGE_ITEM_BYTES_MAX} (LARGE_ITEM_BYTES_MAX) can be queued. Put it"
            " into a file or a database, and its key into the queue"
        )
    return body


def decode_item(body: bytes, serializer: Serializer | None = None) -> Any:
    """Returns the item that the bytes `body` encode, such as the `payload` of an `ItemUnreadable`.

    Pass the `serializer` of the queue, if it has one. The result is equal to what was put, not identical with it.

    Raises:
        ProtocolError: the bytes of plain values are damaged.
        TypeError: the item was put by a newer version, or with a serializer although none is given. Or it was pickled
            although one is given: a serializer may have been chosen because unpickling runs code.

    """
    kind, rest = body[:1], body[1:]
    if kind == PLAIN:
        return _unpack(rest, NESTING_MAX)
    if kind == PICKLED and serializer is not None:
        raise TypeError("this item was pickled, which serializer= rules out; write it with the same one")
    if kind == PICKLED:
        return pickles.load(rest)  # made by a client that knows the group's secret; servers never load it
    if kind != SERIALIZED:
        raise TypeError(f"an item of kind {kind!r}: it was put by a newer version")
    if serializer is None:
        raise TypeError("this item was written with a serializer=; give the same one here")
    return serializer.loads(rest)


def encode_items(items: list[Any], serializer: Serializer | None = None) -> list[bytes]:
    """`encode_item` of each item. Scalars are packed without a loop in Python: see the benchmark `queue_rates`."""
    if serializer is None and _SCALARS.issuperset(map(type, items)):
        with suppress(ValueError, OverflowError):  # lone surrogates, or an int beyond 64 bits
            bodies = list(map(PLAIN.__add__, map(msgpack.Packer(buf_size=SHORT_BYTES).pack, items)))
            if max(map(len, bodies), default=0) <= LARGE_ITEM_BYTES_MAX:
                return bodies
    return [encode_item(item, serializer) for item in items]


def decode_items(bodies: list[bytes], serializer: Serializer | None = None) -> list[Any]:
    """`decode_item` of each body. Short plain values are unpacked together: see the benchmark `queue_rates`."""
    count = len(bodies)
    if count > 1 and max(map(len, bodies)) <= SHORT_BYTES:
        with suppress(ProtocolError, *_DAMAGED):  # damaged bytes, for which `decode_item` has the error
            if bytes(map(itemgetter(0), bodies)) == PLAIN * count:
                # To msgpack, PLAIN is a small int. So the bodies form an array in which every other value is an item.
                data = b"".join([_ARRAY, (2 * count).to_bytes(4), *bodies])
                longest, hook = max(2 * count, SHORT_BYTES), _HOOK_AT_DEPTH[NESTING_MAX]
                found: list[Any] = msgpack.unpackb(data, strict_map_key=False, ext_hook=hook, max_array_len=longest)
                if bytes(found[::2]) == PLAIN * count:
                    return found[1::2]
    return [decode_item(body, serializer) for body in bodies]


# --- plain values --------------------------------------------------------------------------------------------------


class _Budget:
    """How many elements may still be checked, and the ids of the containers seen so far."""

    def __init__(self, elements: int) -> None:
        self.elements = elements
        self.seen: set[int] = set()


def _is_flat(item: Any) -> bool:
    """Whether it is a short container of scalars: `_is_plain` for the usual case, without a loop in Python."""
    kind = type(item)
    if kind is dict:
        return len(item) <= PLAIN_ELEMENTS_MAX and _SCALARS.issuperset(map(type, (*item, *item.values())))
    return (kind is tuple or kind is list) and len(item) <= PLAIN_ELEMENTS_MAX and _SCALARS.issuperset(map(type, item))


def _is_plain(item: object, budget: _Budget, depth: int) -> bool:
    """Whether msgpack gives this back with the very same types."""
    if type(item) in _SCALARS:
        return True
    if type(item) not in {list, tuple, dict} or depth == 0 or id(item) in budget.seen:
        return False  # a list that occurs twice is one list in pickle, and two in msgpack
    assert isinstance(item, (list, tuple, dict))
    budget.elements -= len(item)
    if budget.elements < 0:
        return False
    budget.seen.add(id(item))
    if isinstance(item, dict):
        return all(type(key) in _SCALARS and _is_plain(value, budget, depth - 1) for key, value in item.items())
    return all(_is_plain(element, budget, depth - 1) for element in item)


def _pack(item: object) -> bytes:
    try:
        return PLAIN + _pack_strictly(item)
    except (UnicodeEncodeError, ValueError):
        return PICKLED + pickles.dump(item)  # lone surrogates


def _pack_other(item: object) -> msgpack.ExtType:
    if type(item) is tuple:
        # ExtType's own constructor checks its arguments in Python, which takes as long as the packing.
        return tuple.__new__(msgpack.ExtType, (_TUPLE, _pack_strictly(list(item))))
    assert type(item) is int, item
    return msgpack.ExtType(_BIG_INT, item.to_bytes(item.bit_length() // 8 + 1, "big", signed=True))


_pack_strictly: Final = packing(_pack_other, strict_types=True)


def _unpack_extension(depth: int, code: int, inner: bytes) -> Any:
    if code == _BIG_INT:
        return int.from_bytes(inner, "big", signed=True)
    if code != _TUPLE:
        raise _Newer(f"a value of extension type {code}: it was put by a newer version")
    if depth == 0:
        raise ProtocolError(f"an item with tuples nested deeper than {NESTING_MAX} levels")
    elements = _unpack(inner, depth - 1)
    if type(elements) is not list:
        raise ProtocolError("an item with a tuple that is none")
    return tuple(elements)


_DAMAGED: Final = (ValueError, TypeError, IndexError, OverflowError, RecursionError, msgpack.UnpackException)
"""What damaged bytes make msgpack raise. Any other exception, as from a signal handler, must reach the caller."""

_HOOK_AT_DEPTH: Final = [partial(_unpack_extension, depth) for depth in range(NESTING_MAX + 1)]


def _unpack(data: bytes, depth: int) -> Any:
    """Plain values, at most `depth` tuples in each other: each is unpacked inside the one around it, on the C stack."""
    if len(data) > SHORT_BYTES:
        check_cost(data)
    try:
        return msgpack.unpackb(data, strict_map_key=False, ext_hook=_HOOK_AT_DEPTH[depth])
    except (ProtocolError, _Newer):
        raise
    except _DAMAGED as error:
        raise ProtocolError(f"an item of damaged bytes: {type(error).__name__}") from None


class _Newer(TypeError):
    """The bytes are valid, but come from a newer version."""


def _dump(serializer: Serializer, item: object) -> bytes:
    try:
        body: object = serializer.dumps(item)
    except Exception as error:
        raise TypeError(f"serializer= cannot serialize a {type(item).__qualname__}: {error}") from error
    if not isinstance(body, bytes):
        raise TypeError(f"serializer.dumps() must return bytes, not {type(body).__name__}")
    return body
