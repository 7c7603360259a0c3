# SPDX-License-Identifier: Apache-2.0
"""Encodes queue items as bytes, and decodes them. Servers never look inside; see also `priorities`.

An item's first byte says how the rest was made:

- PLAIN: by msgpack, for small values whose types it keeps exactly. Subclasses, such as an IntEnum, do not qualify.
- PICKLED: by pickle, for all other values. Only clients of the group load these.
- SERIALIZED: by the queue's own `serializer=`.

An unnamed queue also puts a number in front of these bytes: see `numbered`.
"""

import pickle
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter, length_hint
from typing import Any, Final, Protocol

import msgpack

from dthreading.errors import ProtocolError
from dthreading.wire import pickles
from dthreading.wire.codec import LARGE_BYTES, SHORT_BYTES, check_cost, packing
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX, NESTING_MAX
from dthreading.wire.priorities import Priority, priority_of
from dthreading.wire.sizes import check_item_size, known_size, size_of, too_large

__all__ = [
    "ItemStart",
    "Priority",
    "Serializer",
    "are_plain_scalars",
    "decode_item",
    "decode_items",
    "encode_item",
    "encode_items",
    "number_of",
    "numbered",
    "priority_of",
    "script_needed_by",
    "without_number",
]

_global_named = pickles.global_named
"""The pickles of sentinels, in every release, look the function up under this module and name."""

PLAIN: Final = b"m"
PICKLED: Final = b"p"
SERIALIZED: Final = b"s"

# A numbered item is a pickle that ignores eight bytes, and then calls `decode_item` on the item's ordinary bytes.
_NUMBERED_START: Final = PICKLED + b"cdthreading.wire.values\ndecode_item\n" + pickle.SHORT_BINBYTES + b"\x08"
_NUMBERED_END: Final = pickle.TUPLE1 + pickle.REDUCE + pickle.STOP
_NUMBER: Final = slice(len(_NUMBERED_START), len(_NUMBERED_START) + 8)
_LENGTH: Final = slice(_NUMBER.stop + 2, _NUMBER.stop + 6)

PLAIN_ELEMENTS_MAX: Final = 64
"""The most elements whose types are checked in Python; above it pickle, which is written in C, is faster."""

_UNMEASURED_LENGTH_MAX: Final = LARGE_ITEM_BYTES_MAX // 4
"""Longer strings and bytes are measured before they are packed. A character takes up to four bytes."""

# Our extension types of msgpack, which has no ints beyond 64 bits, and would turn a tuple into a list.
_BIG_INT: Final = 1
_TUPLE: Final = 2

_ARRAY_HEADER: Final = b"\xdd"
"""msgpack's header of an array whose length follows in four bytes."""

_SCALAR_STARTS: Final = frozenset(
    PLAIN + bytes([byte])
    for byte in (*range(0x80), *range(0xA0, 0xC7), *range(0xCA, 0xD4), *range(0xD9, 0xDC), *range(0xE0, 0x100))
)
"""The first two bytes of all plain items that are no map, array or extension type of msgpack."""

_BYTES_HEADER: Final = b"\xc6"
"""msgpack's header of bytes whose length follows in four bytes. It is used from a length of 65,536 on."""

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class Serializer(Protocol):
    """The interface that `Queue(serializer=...)` takes. `pickle` and `json` have it, and so may a class of yours."""

    def dumps(self, item: Any, /) -> bytes | str:
        """Returns the item as bytes, or as text that is then encoded in UTF-8."""

    def loads(self, data: bytes, /) -> Any:
        """Returns the item from which `dumps` has made these bytes."""


def encode_item(item: object, serializer: Serializer | None = None, stop_bytes: int | None = None) -> bytes:
    """Returns the item as bytes. `stop_bytes` is passed to `pickles.dump`.

    Raises:
        TypeError: the item cannot be serialized; nothing was sent.
        LimitExceeded: it is too large.

    """
    if serializer is not None:
        body = SERIALIZED + _serialize(serializer, item)
    elif type(item) in _SCALARS:
        if length_hint(item) > _UNMEASURED_LENGTH_MAX:
            check_item_size(size_of(item))
        if type(item) is bytes and len(item) > LARGE_BYTES:  # one copy, where msgpack and the prefix would make three
            body = PLAIN + _BYTES_HEADER + len(item).to_bytes(4) + item
        else:
            body = _pack_or_pickle(item)
    elif (scalars := _plain_scalars(item)) is not None:
        if sum(map(length_hint, scalars)) > _UNMEASURED_LENGTH_MAX:
            check_item_size(_least_size(scalars))
        body = _pack_or_pickle(item)
    else:
        body = PICKLED + pickles.dump(item, stop_bytes)
    if len(body) > LARGE_ITEM_BYTES_MAX:
        raise too_large(len(body))
    return body


def numbered(body: bytes, number: int) -> bytes:
    """Returns the encoded item with a number in front, by which its putter recognises it at a get.

    The result has the form of a pickle, so that every release can decode it, even one that knows nothing of numbers.
    """
    middle = pickle.POP + pickle.BINBYTES + len(body).to_bytes(4, "little")
    return b"".join((_NUMBERED_START, number.to_bytes(8), middle, body, _NUMBERED_END))


def number_of(body: bytes) -> int | None:
    """Returns the number that `numbered` has given the encoded item, or None if it has none."""
    return int.from_bytes(body[_NUMBER]) if body.startswith(_NUMBERED_START) else None


def without_number(body: bytes, size: int = 0) -> tuple[bytes, int]:
    """Undoes `numbered`, and returns the item's own bytes and their size. Other items stay as they are.

    `body` may be only the beginning of an encoded item of `size` bytes.
    """
    if not body.startswith(_NUMBERED_START):
        return body, size
    size = int.from_bytes(body[_LENGTH], "little")
    return body[_LENGTH.stop : _LENGTH.stop + size], size


class ItemStart:
    """Encodes a value once for several items that contain it. `decode_item` takes `body + rest_of(item)`."""

    def __init__(self, value: object) -> None:
        self._pickle = pickles.PickleStart(value)
        self.body = PICKLED + self._pickle.body

    def rest_of(self, item: object) -> bytes:
        """Returns the bytes that follow `body` for this item. Raises LimitExceeded, or pickle's own errors."""
        rest = self._pickle.rest_of(item)
        size = len(self.body) + len(rest)
        if size > LARGE_ITEM_BYTES_MAX:
            raise too_large(size)
        return rest


def script_needed_by(body: bytes) -> str | None:
    """Returns the name under which a program must import the sender's before it decodes the item, or None."""
    return pickles.script_needed_by(body[1:]) if body.startswith(PICKLED) else None


def decode_item(body: bytes, serializer: Serializer | None = None) -> Any:
    """Decode the bytes of an item, such as the `payload` of an `ItemUnreadable`, and return a copy of the item.

    Args:
        body: The encoded item.
        serializer: The `serializer` of the item's queue or container, if that has one.

    Raises:
        ProtocolError: The item consists of plain values, and its bytes are damaged.
        TypeError: A newer version of dthreading has written the item, or the item needs a `serializer` and you have
            passed none. The error is also raised for a pickled item if you have passed a `serializer`, since you may
            have chosen one to avoid unpickling, which can run code.

    """
    prefix = body[:1]
    if prefix == PLAIN:  # a view saves a copy, but takes longer than that of a short item
        return _unpack(body[1:] if len(body) <= LARGE_BYTES else memoryview(body)[1:], NESTING_MAX)
    if body.startswith(_NUMBERED_START):  # quicker than unpickling it, and no pickle if the item is none
        return decode_item(without_number(body)[0], serializer)
    rest = body[1:]
    if prefix == PICKLED and serializer is not None:
        raise TypeError("this item was pickled, which serializer= rules out; write it with the same one")
    if prefix == PICKLED:
        return pickles.load(rest)  # made by a client that knows the group's secret; servers never load it
    if prefix != SERIALIZED:
        raise TypeError(f"an item of kind {prefix!r}: it was put by a newer version")
    if serializer is None:
        raise TypeError("this item was written with a serializer=; give the same one here")
    return serializer.loads(rest)


def encode_items(items: list[Any], serializer: Serializer | None = None) -> list[bytes]:
    """Returns `encode_item` of each item. Scalars are packed without a loop in Python (benchmark `queue_rates`)."""
    if serializer is None and _SCALARS.issuperset(map(type, items)):
        if sum(map(length_hint, items)) > _UNMEASURED_LENGTH_MAX:
            check_item_size(max(map(size_of, items)))
        with suppress(ValueError, OverflowError):  # lone surrogates, or an int beyond 64 bits
            bodies = list(map(PLAIN.__add__, map(msgpack.Packer(buf_size=SHORT_BYTES).pack, items)))
            if max(map(len, bodies), default=0) <= LARGE_ITEM_BYTES_MAX:
                return bodies
    return [encode_item(item, serializer) for item in items]


def decode_items(bodies: list[bytes], serializer: Serializer | None = None) -> list[Any]:
    """Returns `decode_item` of each body. Short plain values are unpacked together (benchmark `queue_rates`)."""
    if len(bodies) == 1:
        return [decode_item(bodies[0], serializer)]
    if bodies and bodies[0].startswith(_NUMBERED_START):
        bodies = [without_number(body)[0] for body in bodies]
    if bodies and max(map(len, bodies)) <= SHORT_BYTES:
        with suppress(ProtocolError, *_DAMAGE_ERRORS):  # `decode_item` raises the proper error below
            if (items := _unpack_together(bodies)) is not None:
                return items
    return [decode_item(body, serializer) for body in bodies]


def are_plain_scalars(bodies: list[bytes]) -> bool:
    """Whether all bodies are scalars that msgpack has packed, without decoding them."""
    return _SCALAR_STARTS.issuperset(map(itemgetter(slice(2)), bodies))


def _unpack_together(bodies: list[bytes]) -> list[Any] | None:
    """Unpacks short bodies with one call of msgpack. Returns None unless each is exactly one plain value.

    To msgpack, the first byte PLAIN is a small int. So the joined bodies are the elements of an array in which that int
    and the items alternate.
    """
    prefixes = PLAIN * len(bodies)
    if bytes(map(itemgetter(0), bodies)) != prefixes:
        return None
    length = 2 * len(bodies)
    data = b"".join([_ARRAY_HEADER, length.to_bytes(4), *bodies])
    values: list[Any] = msgpack.unpackb(
        data, strict_map_key=False, ext_hook=_HOOK_AT_DEPTH[NESTING_MAX], max_array_len=max(length, SHORT_BYTES)
    )
    if bytes(values[::2]) != prefixes:  # a damaged body has shifted the others
        return None
    return values[1::2]


# --- Plain values


def _plain_scalars(item: Any) -> Sequence[object] | None:
    """Returns the scalars in a plain container, and None for any other item. A flat one needs no `_PlainWalk`."""
    kind = type(item)
    if (kind is not tuple and kind is not list and kind is not dict) or len(item) > PLAIN_ELEMENTS_MAX:
        return None
    elements: Sequence[object] = (*item, *item.values()) if kind is dict else item
    if _SCALARS.issuperset(map(type, elements)):
        return elements
    walk = _PlainWalk()
    return walk.scalars if walk.visit(item, NESTING_MAX) else None


def _least_size(scalars: Sequence[object]) -> int:
    """Returns a lower bound of a plain container's size.

    A container with a lone surrogate is pickled, and then each object counts only once.
    """
    if any(type(text) is str and not text.isascii() and re.search("[\ud800-\udfff]", text) for text in scalars):
        return known_size(*scalars)
    return sum(map(size_of, scalars))


class _PlainWalk:
    """One walk through an item, which finds out whether it is plain. It gives up after PLAIN_ELEMENTS_MAX elements."""

    def __init__(self) -> None:
        self._elements_left = PLAIN_ELEMENTS_MAX
        self._container_ids: set[int] = set()
        self.scalars: list[object] = []

    def visit(self, item: Any, depth: int) -> bool:
        """Returns whether msgpack keeps the types of `item`, and it has at most `depth` levels of containers."""
        if type(item) in _SCALARS:
            self.scalars.append(item)
            return True
        if type(item) not in {list, tuple, dict} or depth == 0:
            return False
        if id(item) in self._container_ids:
            return False  # a list that occurs twice is one list in pickle, and two in msgpack
        self._elements_left -= len(item)
        if self._elements_left < 0:
            return False
        self._container_ids.add(id(item))
        if isinstance(item, dict):
            self.scalars += item
            return all(type(key) in _SCALARS and self.visit(value, depth - 1) for key, value in item.items())
        return all(self.visit(element, depth - 1) for element in item)


def _pack_or_pickle(item: object) -> bytes:
    """Returns the whole body of a plain item, including its first byte."""
    try:
        return PLAIN + _pack_strictly(item)
    except UnicodeEncodeError, ValueError:
        return PICKLED + pickles.dump(item)  # msgpack refuses strings with lone surrogates


def _pack_extension(item: object) -> msgpack.ExtType:
    """Encodes the plain values that msgpack cannot: tuples, and ints beyond 64 bits."""
    if type(item) is tuple:
        # ExtType's own constructor checks its arguments in Python, which takes as long as the packing.
        return tuple.__new__(msgpack.ExtType, (_TUPLE, _pack_strictly(list(item))))
    assert type(item) is int, item
    return msgpack.ExtType(_BIG_INT, item.to_bytes(item.bit_length() // 8 + 1, "big", signed=True))


_pack_strictly: Final = packing(_pack_extension, strict_types=True)


class _FromNewerVersion(TypeError):
    """The bytes are valid, but come from a newer version."""


def _unpack_extension(depth: int, code: int, inner: bytes) -> object:
    if code == _BIG_INT:
        return int.from_bytes(inner, "big", signed=True)
    if code != _TUPLE:
        raise _FromNewerVersion(f"a value of extension type {code}: it was put by a newer version")
    if depth == 0:
        raise ProtocolError(f"an item with tuples nested deeper than {NESTING_MAX} levels")
    elements = _unpack(inner, depth - 1)
    if type(elements) is not list:
        raise ProtocolError("an item with a tuple that is not an array")
    return tuple(elements)


_DAMAGE_ERRORS: Final = (ValueError, TypeError, IndexError, OverflowError, RecursionError, msgpack.UnpackException)
"""The errors that msgpack raises for damaged bytes. Any other, as from a signal handler, must reach the caller."""

_HOOK_AT_DEPTH: Final = [partial(_unpack_extension, depth) for depth in range(NESTING_MAX + 1)]
"""The `ext_hook` for each number of nested tuples that is still allowed. They are made once, not for each item."""


def _unpack(data: bytes | memoryview, depth: int) -> object:
    """Unpacks a plain value with at most `depth` nested tuples.

    Each tuple takes a recursive call of msgpack, so unlimited nesting could overflow the C stack.
    """
    if len(data) > SHORT_BYTES:
        check_cost(data)
    try:
        return msgpack.unpackb(data, strict_map_key=False, ext_hook=_HOOK_AT_DEPTH[depth])
    except ProtocolError, _FromNewerVersion:
        raise  # from `_unpack_extension`, whose message the next clause must not replace
    except _DAMAGE_ERRORS as error:
        raise ProtocolError(f"an item of damaged bytes: {type(error).__name__}") from None


# --- Serializers


def _serialize(serializer: Serializer, item: object) -> bytes:
    if serializer is pickle:  # another serializer may compress the item
        check_item_size(known_size(item))
    try:
        body: object = serializer.dumps(item)
    except Exception as error:
        raise TypeError(f"serializer= cannot serialize a {type(item).__qualname__}: {error}") from error
    check_item_size(size_of(body))
    if isinstance(body, str):
        return _encode_text(serializer, body)
    if not isinstance(body, bytes):
        raise TypeError(f"serializer.dumps() must return bytes or str, not {type(body).__name__}")
    return body


def _encode_text(serializer: Serializer, text: str) -> bytes:
    """Encodes the text that `serializer.dumps` has returned, and checks that `loads` accepts the bytes.

    Readers pass bytes to `loads`, so a serializer that reads only text must be refused before the item
    is stored.
    """
    body = text.encode(errors="surrogatepass")
    try:
        serializer.loads(body)
    except Exception as error:
        raise TypeError(
            f"serializer.dumps() must return bytes, or text that loads() takes as UTF-8: {error}"
        ) from error
    return body
