# SPDX-License-Identifier: Apache-2.0
"""The references that stand for large items in a queue."""

import pytest

from dthreading.wire.kinds.queue_items import RANDOM_BYTES, is_item_ref, item_ref_of
from dthreading.wire.values import encode_item

REFERENCE = item_ref_of(bytes(RANDOM_BYTES))


def test_item_ref_is_recognized_only_at_its_exact_length():
    assert is_item_ref(REFERENCE)
    assert not any(map(is_item_ref, [REFERENCE[:-1], REFERENCE + b"x", bytes(len(REFERENCE))]))


@pytest.mark.parametrize("item", [REFERENCE, REFERENCE[1:], REFERENCE[1:].decode(), {REFERENCE}, None])
def test_no_encoded_item_begins_like_item_ref(item):
    assert encode_item(item)[0] != REFERENCE[0]
