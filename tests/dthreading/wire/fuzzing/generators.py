# SPDX-License-Identifier: Apache-2.0
"""Input generators for the fuzzers: values and messages that (nearly) match a class's annotations, and bad bytes.

Everything is drawn from one `random.Random`, so a seed determines a case. Hypothesis (`st.randoms`) and the
coverage-guided fuzzer (fuzz.py) pass in one that they control.
"""

import random
import struct
from typing import Any, get_args, get_origin, get_type_hints

import msgpack

from dthreading.wire import codec, limits

EDGES = (0, 1, 2, 3, 5, 127, 128, 255, 256, 2**16, 2**31, 2**32 - 1, 2**32, 2**48, 2**63 - 1, 2**63, 2**64 - 1, 2**64)
"""Ints at which something changes: a head of msgpack, a width of ours, a sign."""

HUGE = (2**127, 2**2047 - 1, 2**2047, 2**2111, 2**2112, 10**4400, -(2**2048), -(10**4400))
"""Beyond 64 bits, around INT_BYTES_MAX, and beyond what Python writes as text."""

TEXTS = (
    "",
    "a",
    "acquire",
    "release",
    "x" * 40,
    "n\0ul",
    "\u00e9\u4e16",
    "\U0001f40d",
    "{}%s",
    "Lock",
    "'\"\\",
    "\ud7ff",
)

HEADS = bytes([0x80, 0x81, 0x8F, 0x90, 0x91, 0x9F, 0xA0, 0xBF, *range(0xC0, 0xE0), 0xFF])

ALIENS: tuple[Any, ...] = (
    msgpack.ExtType(0, b""),
    msgpack.ExtType(1, b""),
    msgpack.ExtType(1, b"\0" * 300),
    msgpack.ExtType(7, b"x"),
    msgpack.ExtType(127, b"y" * 20),
    msgpack.Timestamp(1, 2),
    float("nan"),
    float("-inf"),
)


def integer(rng: random.Random) -> int:
    """Small mostly; sometimes at an edge, sometimes huge."""
    dice = rng.random()
    if dice < 0.6:
        return rng.randrange(-1, 9)
    if dice < 0.95:
        return rng.choice(EDGES) * rng.choice((1, 1, -1)) + rng.randrange(-1, 2)
    return rng.choice(HUGE)


def plain(rng: random.Random, depth: int = 3) -> Any:
    """A valid argument, and now and then an invalid one."""
    match rng.randrange(9 if depth else 6):
        case 0:
            return None
        case 1:
            return rng.random() < 0.5
        case 2:
            return integer(rng)
        case 3:
            return rng.choice((0.0, -1.5, 1e308, float("nan"), float("inf")))
        case 4:
            return text(rng)
        case 5:
            return rng.randbytes(rng.choice((0, 1, 5, 31, 32, 300)))
        case 6 | 7:
            return tuple(plain(rng, depth - 1) for _ in range(rng.choice((0, 1, 2, 3, 15, 16, 17))))
        case _:
            return {text(rng): plain(rng, depth - 1) for _ in range(rng.randrange(4))}


def text(rng: random.Random) -> str:
    """Short, and sometimes just longer than a limit."""
    if rng.random() < 0.03:
        return "y" * rng.choice((limits.OP_BYTES_MAX + 1, limits.NAME_BYTES_MAX, limits.NAME_BYTES_MAX + 1))
    return rng.choice(TEXTS)


def deep(rng: random.Random) -> Any:
    """A deeply nested value."""
    value: Any = plain(rng, 1)
    for _ in range(rng.choice((1, limits.NESTING_MAX - 1, limits.NESTING_MAX, limits.NESTING_MAX + 1, 100))):
        value = {"k": value} if rng.random() < 0.2 else (value,)
    return value


def fitting(rng: random.Random, hint: Any) -> Any:
    """A value that matches the annotation."""
    if hint is int:
        return integer(rng)
    if hint is str:
        return text(rng)
    if hint is bytes:
        return rng.randbytes(rng.choice((0, 1, 12, 16, 32, 60)))
    if hint is bool:
        return rng.random() < 0.5
    if hint is float:
        return rng.choice((0.0, -2.5, float("nan")))
    if hint is Any:
        return deep(rng) if rng.random() < 0.05 else plain(rng)
    if get_origin(hint) is tuple:
        inner = get_args(hint)
        if len(inner) == 2 and inner[1] is Ellipsis:
            return tuple(fitting(rng, inner[0]) for _ in range(rng.choice((0, 0, 1, 1, 2, 3, 17))))
        return tuple(fitting(rng, one) for one in inner)
    return message(rng, hint)


def message(rng: random.Random, cls: Any) -> Any:
    """A well-formed message of the class; what it says may be absurd."""
    return cls._make([fitting(rng, hint) for hint in get_type_hints(cls).values()])


def misfit(rng: random.Random, fields: tuple[Any, ...]) -> tuple[Any, ...]:
    """Fields of which a few have the wrong type, or of which there are too many or too few."""
    changed = list(fields)
    for _ in range(rng.randrange(1, 3)):
        match rng.randrange(6):
            case 0 if changed:
                changed.pop(rng.randrange(len(changed)))
            case 1:
                changed.insert(rng.randrange(len(changed) + 1), plain(rng))
            case 2 if changed:
                place = rng.randrange(len(changed))
                if isinstance(changed[place], tuple):
                    changed[place] = misfit(rng, changed[place])
            case 3 if changed:
                changed[rng.randrange(len(changed))] = rng.choice(ALIENS)
            case 4 if changed:
                changed[rng.randrange(len(changed))] = deep(rng)
            case _ if changed:
                changed[rng.randrange(len(changed))] = plain(rng)
    return tuple(changed)


def damaged(rng: random.Random, body: bytes) -> bytes:
    """The bytes with a few changed, removed or repeated, or with a msgpack header inserted."""
    data = bytearray(body)
    for _ in range(rng.randrange(1, 5)):
        place = rng.randrange(len(data) + 1)
        match rng.randrange(6):
            case 0:
                data[place:] = b""
            case 1:
                data[place:place] = rng.randbytes(rng.randrange(1, 6))
            case 2:
                data[place:place] = data[: rng.randrange(1, 40)]
            case 3:
                data[place : place + 1] = bytes([rng.choice(HEADS)])
            case 4:
                data[place : place + rng.randrange(4)] = struct.pack(">BI", rng.choice(HEADS), rng.getrandbits(32))
            case _:
                data[place : place + 1] = rng.randbytes(1)
    return bytes(data)


def hostile(rng: random.Random) -> bytes:
    """Bytes that are costly to decode: nested headers, large claimed lengths, and repeated keys."""
    match rng.randrange(5):
        case 0:
            return rng.randbytes(rng.choice((1, 3, 10, 100, 1000)))
        case 1:
            return bytes(rng.choices(HEADS, k=rng.choice((1, 5, 50, 600, 5000))))
        case 2:
            head = rng.choice((b"\xdc\xff\xff", b"\xdd\0\1\0\0", b"\xde\xff\xff", b"\x91", b"\x81\xa0", b"\xdc\0\x20"))
            return b"\x92\x0f" * rng.randrange(2) + head * rng.choice((3, 16, 17, 170, 1500))
        case 3:
            key = msgpack.packb(rng.choice((b"k", "k", 1, None, "")))
            return b"\x92\x0f\x82" + key + b"\x01" + key + rng.choice((b"\x02", b"\xa1\xff", b"\xc1"))
        case _:
            size = rng.choice((0, 1, 2**8 - 1, 2**16, 2**31, 2**32 - 1))
            return b"\x92\x0f" + bytes([rng.choice((0xC6, 0xC9, 0xDB, 0xDD, 0xDF))]) + size.to_bytes(4, "big") + b"\1\2"


def body(rng: random.Random, table: dict[int, Any]) -> bytes:
    """One frame's body for the codec of the table: valid, slightly wrong, or random."""
    dice = rng.random()
    if dice < 0.1:
        return hostile(rng)
    tag = rng.choice(list(table))
    fields = tuple(message(rng, table[tag]))
    if dice < 0.5:
        fields = misfit(rng, fields)
    if dice > 0.98:
        tag = rng.choice((integer(rng), True, None, "15", 1.0, rng.choice(ALIENS)))
    whole = codec.pack((tag, *fields))
    return damaged(rng, whole) if 0.4 < dice < 0.8 else whole


def sight(value: Any) -> Any:
    """A comparable form with exact types at every depth, in which NaN equals itself and a list is a tuple."""
    if isinstance(value, list):
        return tuple, tuple(map(sight, value))
    if isinstance(value, tuple):
        return type(value), tuple(map(sight, value))
    if isinstance(value, dict):
        return dict, tuple((sight(key), sight(element)) for key, element in value.items())
    return type(value), "nan" if value != value else value  # noqa: PLR0124 - that is how NaN is known
