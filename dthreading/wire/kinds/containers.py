# SPDX-License-Identifier: Apache-2.0
"""The formats of containers' keys and batches, and of transactions, which both clients and replicas read.

Keys that are equal in Python, such as 1, 1.0 and True, are encoded to the same bytes, their *identity*. Where that
would lose the key's type, the key is *spelled*: it also carries its original form, so that it is read back as it
was written. A spelled key consists of `SPELLED`, the identity's length, the identity, and the original form.

All numbers are big-endian. A batch is one byte string rather than a msgpack array, so that it is cheap to check and
can be sent in parts.

A transaction travels as the handles of its objects, and a packed list of steps. Each step is a tuple: the *index* of
its object among the handles, a verb, and the verb's arguments. A step's *position* is its place in the list.
"""

import struct
from array import array
from collections.abc import Sequence
from io import BytesIO
from operator import itemgetter
from typing import Any, Final

# --- Keys and batches

CUT_EXTENDED: Final = "thin"
"""The operation that removes a slice with a step, as in `del items[::2]`. Stored logs fix its name."""

WITHOUT_TTL: Final = -1
"""Stands for the version that a `store` expects, and accepts any version unless the entry has a time to live.

Below `ASSIGNMENTS_SINCE` it is a version that no entry has, so the write fails as after a conflict.
"""

KEYS_AT_ONCE_MAX: Final = 4096
"""The most keys in one `values_at` call. Other calls wait for the lookups, which take some ten milliseconds."""

READ_AHEAD_ENTRIES_MAX: Final = 256
"""The most entries in an answer to `entries_after`. With this many, the round trip is a small part of their cost."""

READ_AHEAD_BYTES_MAX: Final = 256 * 1024
"""The most bytes of keys and values in that answer, so that entries which are never used cost little."""

SPELLED: Final = b"+"
"""The first byte of a spelled key."""

_LENGTH_BYTES: Final = 4
_IS_LITTLE_ENDIAN: Final = struct.pack("=H", 1) == struct.pack("<H", 1)
"""Found without `sys.byteorder`, since the modules of the replicated state must not import `sys`."""


def spelled(identity: bytes, original: bytes) -> bytes:
    """Makes a spelled key from its identity and its encoded original form."""
    return SPELLED + len(identity).to_bytes(_LENGTH_BYTES) + identity + original


def identity_of(key: bytes) -> bytes:
    """Returns the part of a key by which it is compared."""
    if key[:1] != SPELLED:
        return key
    start = 1 + _LENGTH_BYTES
    length = int.from_bytes(key[1:start])
    return key[start : start + length]


def identities_of(keys: list[bytes]) -> list[bytes]:
    """Returns `identity_of` each key. If no key is spelled, the result is the same list."""
    if all(keys) and SPELLED not in bytes(map(itemgetter(0), keys)):
        return keys
    return list(map(identity_of, keys))


def interleaved[T](*columns: Sequence[T]) -> list[T]:
    """Returns the first element of each column, then the second of each, and so on. All have the same length."""
    elements: list[Any] = [None] * sum(map(len, columns))
    for index, column in enumerate(columns):
        elements[index :: len(columns)] = column
    return elements


def pack_numbers(numbers: Sequence[int]) -> bytes:
    """Packs non-negative numbers into one byte string, with eight bytes for each."""
    packed = array("Q", numbers)  # copies an array at once, where `struct` would make an int of each
    if _IS_LITTLE_ENDIAN:
        packed.byteswap()
    return packed.tobytes()


def unpack_numbers(packed: bytes) -> array[int]:
    """The inverse of `pack_numbers`. An array makes ints only of the numbers that are read."""
    numbers = array("Q", packed)
    if _IS_LITTLE_ENDIAN:
        numbers.byteswap()
    return numbers


def pack_strings(strings: Sequence[bytes]) -> bytes:
    """Makes a batch of byte strings: their number, their lengths, and then their contents."""
    header = struct.pack(f">{len(strings) + 1}I", len(strings), *map(len, strings))
    return b"".join([header, *strings])


def unpack_strings(packed: bytes, count_max: int) -> list[bytes]:
    """The inverse of `pack_strings`.

    Raises:
        ValueError: the bytes are damaged, or hold more than `count_max` strings.

    """
    lengths = string_lengths(packed, count_max)
    return strings_at(packed, index=0, count=len(lengths), bytes_before=0)


def string_count(packed: bytes) -> int:
    """Returns the number of strings that a batch claims to have."""
    return int.from_bytes(packed[:_LENGTH_BYTES])


def string_lengths(packed: bytes, count_max: int) -> tuple[int, ...]:
    """Validates a batch, and returns the lengths of its strings. Raises ValueError like `unpack_strings`."""
    count = string_count(packed)
    first = _LENGTH_BYTES * (count + 1)
    if count > count_max or first > len(packed):
        raise ValueError("a batch has too many elements, or is cut short")
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES)
    if first + sum(lengths) != len(packed):
        raise ValueError("the lengths in a batch do not add up to its size")
    return lengths


def strings_at(packed: bytes, index: int, count: int, bytes_before: int) -> list[bytes]:
    """Returns `count` strings of a valid batch, from `index` on. `bytes_before` is the size of the earlier strings."""
    total = string_count(packed)
    first = _LENGTH_BYTES * (total + 1) + bytes_before
    lengths = struct.unpack_from(f">{count}I", packed, _LENGTH_BYTES * (index + 1))
    contents = BytesIO(packed)  # it does not copy the batch, and reads twice as fast as a loop makes slices
    contents.seek(first)
    return list(map(contents.read, lengths))


# --- Transactions

TRANSACT: Final = "transact"
"""The name of the operation."""

STEPS_MAX: Final = 8192
"""The most steps of one transaction, besides FINISH. It is applied at once, so all other calls wait for it."""

LABELLED_STEPS_MAX: Final = 1024
"""The most steps that put an item with an id or a lane. Replicas handle those one by one, in about 15 ms."""

TOO_MANY_LABELS: Final = (
    f"a transaction puts at most {LABELLED_STEPS_MAX} items with an id or a lane (LABELLED_STEPS_MAX): use several"
)

# The verbs, with their arguments. Times are in microseconds.
EXPECT: Final = 0  # key, value or None for a missing key
SET: Final = 1  # key, value or None to remove the key, time to live or None
INCREMENT: Final = 2  # key, amount, time to live or None
APPEND: Final = 3  # value
PUT: Final = 4  # item, priority, delay, and perhaps a label
FINISH: Final = 5  # the token of a `with task()` block, and perhaps its outcome as for `FINISH_BLOCK`

# The answer is True, or False if the called queue is full, or one of these tags and a value. Only True means a change.
WAIT_AT: Final = 0  # the index of another object, which is full or busy; the called object is neither
UNUSABLE: Final = 1  # the index of another object, whose handle is refused
DIFFERS: Final = 2  # (position, stored value or None) for the first EXPECT steps whose bytes differ

OMITTED: Final = b""
"""Takes the place of a stored value that the client need not compare, or that is too large for an answer."""

_PLAIN_PUT_ARGUMENTS: Final = 3
_NUMBER: Final = struct.Struct(">Q")


def has_label(verb: int, arguments: Sequence[object]) -> bool:
    """Whether a step puts an item with an id or a lane."""
    return verb == PUT and len(arguments) > _PLAIN_PUT_ARGUMENTS


def pack_step_numbers(numbers: Sequence[int]) -> bytes:
    """Packs handles or indexes into one argument. A transaction may have more objects than a call has arguments."""
    return b"".join(map(_NUMBER.pack, numbers))


def unpack_step_numbers(data: bytes) -> list[int]:
    """The inverse of `pack_step_numbers`. Raises ValueError for bytes that no transaction has."""
    count, rest = divmod(len(data), _NUMBER.size)
    if rest or count > STEPS_MAX + 1:
        raise ValueError("these are not the handles or indexes of a transaction")
    return [number for (number,) in _NUMBER.iter_unpack(data)]
