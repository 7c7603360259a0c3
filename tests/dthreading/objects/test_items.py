# SPDX-License-Identifier: Apache-2.0
"""How the items of ready-made containers are wrapped for the group."""

from dataclasses import dataclass

import pytest

from dthreading.errors import LimitExceeded
from dthreading.objects.class_proxy import MARK, unwrapped, wrapped
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.limits import ITEM_BYTES_MAX
from replicas.classes.results import ANSWER_BYTES_MAX

DATA = DataCodec({})


@dataclass
class Picture:
    path: str


def test_plain_item_is_not_wrapped():
    item = {"sizes": (1, {2})}
    assert wrapped(item, DATA) is item


@pytest.mark.parametrize("item", [Picture("a"), [Picture("a")], MARK + b"x", {"inner": [MARK]}])
def test_other_item_or_one_containing_mark_round_trips_as_bytes(item):
    sent = wrapped(item, DATA)
    assert type(sent) is bytes
    assert unwrapped(sent) == item


def test_unwrapped_finds_items_inside_result():
    sent = wrapped(Picture("a"), DATA)
    assert unwrapped([(1, sent), {"key": sent}, b"raw"]) == [(1, Picture("a")), {"key": Picture("a")}, b"raw"]


def test_item_that_cannot_be_pickled_raises_type_error():
    with pytest.raises(TypeError, match="cannot be put"):
        wrapped(lambda: None, DATA)


@pytest.mark.parametrize("make", [str, Picture])
def test_item_that_no_answer_could_return_is_refused(make):
    largest = make("x" * ITEM_BYTES_MAX)
    assert unwrapped(wrapped(largest, DATA)) == largest
    with pytest.raises(LimitExceeded, match="ITEM_BYTES_MAX"):
        wrapped(make("x" * ANSWER_BYTES_MAX), DATA)


def test_item_that_fits_only_with_its_shared_parts_is_wrapped():
    item = ["x" * 100_000] * 200
    sent = wrapped(item, DATA)
    assert len(sent) < 200_000
    assert unwrapped(sent) == item
