# SPDX-License-Identifier: Apache-2.0
"""Hostile frames: small on the wire, but large, deep or endless for a naive decoder.

Cost is measured in bytes with tracemalloc, never in seconds. Cases that the fuzzers find are added here.
"""

import tracemalloc
from typing import Any

import msgpack
import pytest

from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire import codec, limits, messages
from dthreading.wire.auth.handshake import UNIX, HandshakeAcceptor
from dthreading.wire.auth.keys import Keys
from tests.tracing import traced

HUGE = msgpack.ExtType(1, b"\x7f" * 1900)
"""An int of 4,577 digits, which fits a handshake frame. Python refuses to convert it to text."""

ARRAY_16, ARRAY_32 = b"\xdc\xff\xff", b"\xdd\x00\x01\x00\x00"


def peak_of(body: bytes) -> int:
    """The most memory that decoding the body took."""
    tracemalloc.start()
    try:
        with pytest.raises(ProtocolError):
            codec.decode(body)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("head", "end"), [(b"\x92", b"\xa1\xff"), (b"\x92", b"\x81\x90\xc0"), (b"\x81", b"")], ids=["text", "key", "value"]
)
def test_malformed_frame_leaks_no_memory(head: bytes, end: bytes) -> None:
    """An unauthenticated peer may send any number of them. Up to version 1.2.0, msgpack leaked what it had read."""
    body = head + msgpack.packb(bytes(2000)) + end
    peak_of(body)  # the first error of a kind may leave something in a cache
    tracemalloc.start()
    try:
        for _ in range(100):
            with pytest.raises(ProtocolError):
                codec.decode(body)
        assert tracemalloc.get_traced_memory()[0] < 50 * len(body)
    finally:
        tracemalloc.stop()


def test_huge_tag_raises_protocol_error() -> None:
    """An unauthenticated peer may send this, and any other exception would crash the replica."""
    with pytest.raises(ProtocolError):
        codec.decode(msgpack.packb([HUGE]))


@pytest.mark.parametrize("place", [1, 2])
def test_hello_with_huge_int_raises_protocol_error(place: int) -> None:
    """The error message quotes the version and the role."""
    hello: list[Any] = [1, messages.PROTOCOL_MAGIC, messages.PROTOCOL_VERSION, 0, b"n" * 16]
    hello[place + 1] = HUGE
    with pytest.raises(ProtocolError):
        HandshakeAcceptor(Keys.of(b"s" * 32), b"n" * 16, UNIX).step(codec.decode(msgpack.packb(hello)))


@pytest.mark.parametrize("head", [ARRAY_16, ARRAY_32], ids=["16", "32"])
def test_nested_arrays_in_handshake_frame_use_bounded_memory(head: bytes) -> None:
    """msgpack makes room for what an array claims before it reads it."""
    body = head * (limits.HANDSHAKE_FRAME_BYTES_MAX // len(head))
    assert peak_of(body) < 1_000_000


@pytest.mark.parametrize("size", [100, 510, 513, 1000, 60_000, 70_000])
@pytest.mark.parametrize("head", [ARRAY_16, ARRAY_32, b"\xdc\x01\xf0", b"\x91"], ids=["16", "32", "496", "one"])
def test_nested_arrays_use_memory_linear_in_frame_size(head: bytes, size: int) -> None:
    assert peak_of(head * (size // len(head))) < 2_000_000 + 20 * size


@pytest.mark.parametrize(
    "unit", [b"\xdc\xff\xff", b"\x91", b"\x81\xa0", b"\x80", b"\xc4\x00", b"\xcd\x01\x01", b"\xc7\x00\x01"], ids=repr
)
@pytest.mark.parametrize("size", [300, 3000, 100_000])
def test_decode_steps_are_linear_in_frame_size(unit: bytes, size: int) -> None:
    """Counts the executed lines: each byte may cost a few, whatever the frame contains."""
    body = ARRAY_32 + unit * (size // len(unit))
    lines = 0

    def count(frame: Any, event: str, argument: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return count

    with traced(count), pytest.raises(ProtocolError):
        codec.decode(body)
    assert lines < 15 * len(body) + 100


def test_few_long_arrays_use_bounded_memory() -> None:
    """As many long arrays as pass without a scan."""
    assert peak_of(ARRAY_32 * 16 + bytes(4000)) < 20_000_000
    assert peak_of(ARRAY_16 * 16 + bytes(60_000)) < 20_000_000


@pytest.mark.parametrize("filling", [b"\x80", b"\x81\xa0\xc0", b"\x91\x90"], ids=repr)
def test_too_many_elements_are_refused_before_unpacking(filling: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty map is one byte on the wire and seventy here: one frame of 16 MB was more than a gigabyte."""
    monkeypatch.setattr(codec, "unpackb", lambda *_, **__: pytest.fail("it was unpacked"))
    row = ARRAY_32 + filling * 65_536
    with pytest.raises(ProtocolError, match="ELEMENTS_PER_FRAME_MAX"):
        codec.decode(b"\x92\x0f\xdc\x00\x10" + row * 16)


def test_largest_acknowledge_round_trips() -> None:
    """As many answers as a session has call slots, in one Acknowledge."""
    most = messages.Acknowledge(2**63, tuple((call_slot, 2**63) for call_slot in range(limits.LANES_PER_SESSION_MAX)))
    assert codec.decode(codec.encode(most)) == most


def test_oversized_int_in_call_is_refused_before_sending() -> None:
    """Replicas take no larger one, and a call that they refuse would be sent again for ever."""
    largest = 2 ** (8 * limits.INT_BYTES_MAX - 1) - 1
    call = messages.Call(1, 1, 1, 1, "put", (largest, -largest), False)
    body = codec.encode(call)
    assert codec.pack_call((15, *call[:-1])) == body  # a call outside any block omits its last field
    assert codec.decode(body) == call
    assert len(str(largest)) < 640, "the least that Python can be told to write"
    for beyond in (largest + 1, -largest - 1, 10**5000):
        with pytest.raises(LimitExceeded, match="INT_BYTES_MAX"):
            codec.pack_call((15, *call._replace(arguments=(beyond,))))
    with pytest.raises(ProtocolError):
        codec.decode(codec.encode(call._replace(arguments=(largest**2,))))


def test_reply_may_exceed_int_limit_of_calls() -> None:
    """A semaphore's value may be more than any one release gave."""
    sum_of_many = 2 ** (8 * limits.INT_BYTES_MAX - 1) * 2**50
    reply = messages.Reply(1, 1, 0, sum_of_many)
    assert codec.decode(codec.encode(reply)) == reply


def test_memory_error_in_decode_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replica that skipped a command for it would have another state than the others; so it must end instead."""

    def exhausted(*_: object, **__: object) -> None:
        raise MemoryError

    monkeypatch.setattr(codec, "unpackb", exhausted)
    for size in (1, 10_000):
        with pytest.raises(MemoryError):
            codec.decode(bytes(size))
