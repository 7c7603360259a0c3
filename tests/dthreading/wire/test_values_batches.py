# SPDX-License-Identifier: Apache-2.0
"""`encode_items` and `decode_items` agree with `encode_item` and `decode_item`, on their fast paths too."""

import enum
import pickle
from typing import Any

import pytest

from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire import values
from dthreading.wire.values import PLAIN, decode_items, encode_item, encode_items


class Colour(enum.IntEnum):
    RED = 1


LISTS = {
    "empty": [],
    "scalars": [None, True, -1, 2**64 - 1, 0.5, "é", b"", b"\xff"],
    "large int": [1, 2**64],
    "small int": [1, -(2**63) - 1],
    "lone surrogate": ["a", "\ud800"],
    "subclass": [1, Colour.RED],
    "bytearray": [b"a", bytearray(b"a")],
    "containers": [(1, (2,)), [1, [2]], {1: "a"}],
    "long": [b"a", bytes(100_000)],
}


@pytest.mark.parametrize("serializer", [None, pickle])
@pytest.mark.parametrize("items", LISTS.values(), ids=LISTS)
def test_list_is_encoded_like_its_items_and_round_trips(items: list[Any], serializer: Any) -> None:
    bodies = encode_items(items, serializer)
    assert bodies == [encode_item(item, serializer) for item in items]
    assert repr(decode_items(bodies, serializer)) == repr(items)


def test_encode_items_refuses_oversized_item(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(values, "LARGE_ITEM_BYTES_MAX", 10)
    with pytest.raises(LimitExceeded, match="LARGE_ITEM_BYTES_MAX"):
        encode_items([b"a", bytes(10)])


@pytest.mark.parametrize("damaged", [b"", b"\xc1", b"\x01\x02", b"\x01\x92", b"\x92", b"\x81\x90\x01"])
def test_decode_items_raises_protocol_error_for_damaged_bytes(damaged: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_items([encode_item(1), PLAIN + damaged])
    with pytest.raises(ProtocolError):
        decode_items([PLAIN + damaged, encode_item(1)])
