# SPDX-License-Identifier: Apache-2.0
"""Stored values as text, without loading a pickle."""

import collections
import dataclasses
import datetime as dt
import decimal
import http
import json
import random
import uuid

import pytest

from dthreading.commands.show.previews import key_text, preview
from dthreading.wire.kinds.containers import pack_strings, spelled
from dthreading.wire.values import encode_item, numbered

loaded = []


@dataclasses.dataclass
class Job:
    data: object = None

    def __setstate__(self, state):
        loaded.append(state)


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (Job([Job()]), f"{__name__}.Job"),
        ((Job(), 1), "tuple"),
        ([Job(), Job()], "list"),
        (dict.fromkeys(range(2000)), "dict"),
        ({1, 2}, "set"),
        (decimal.Decimal(1), "decimal.Decimal"),
        (collections.defaultdict(list, a=[1]), "collections.defaultdict"),
        (http.HTTPStatus.OK, "http.HTTPStatus"),
        (KeyError("a"), "builtins.KeyError"),
        (Job, f"{__name__}.Job"),
    ],
)
def test_pickle_is_shown_by_its_class_and_size(value, name):
    body = encode_item(value)
    assert preview(body, len(body))["text"].startswith(f"<pickled {name}, {len(body)} bytes>")
    assert not loaded


def test_pickle_that_is_cut_short_still_has_its_class():
    body = encode_item(Job(bytes(100_000)))
    assert preview(body[:1000], len(body))["class"] == f"{__name__}.Job"


def test_pickle_inside_key_is_not_loaded():
    key = spelled(b"n", encode_item(Job()))
    assert key_text(key).startswith("<pickled ")
    assert key_text(b"t" + pack_strings([key])).startswith("b")
    assert not loaded


def test_damaged_bytes_are_shown_as_valid_json():
    chance = random.Random(1)
    for value in ({"a": (1.5, b"x", float("nan")), 2: None}, Job({1: (2, {3})}), 10**5000):
        for _ in range(300):
            body = bytearray(encode_item(value))
            body[chance.randrange(len(body))] = chance.randrange(256)
            assert json.dumps(preview(bytes(body), len(body)), allow_nan=False)
            assert key_text(bytes(body))


def test_job_with_uuid_and_datetime_is_readable():
    key, when = uuid.UUID(int=7), dt.datetime.fromisoformat("2026-01-02 03:04:05")
    body = encode_item({"id": key, "at": when, "job": Job([True, "ada"])})
    wanted = f"{{'id': UUID('{key}'), 'at': datetime('{when}'), 'job': Job({{'data': [True, 'ada']}})}}"
    assert preview(body, len(body))["text"].endswith(wanted)
    assert not loaded


def test_pickle_that_contains_itself_is_cut():
    job = Job()
    job.data = [job] * 100
    body = encode_item(job)
    assert preview(body, len(body))["text"].endswith("...")


def test_text_of_serializer_is_shown_whole():
    order = {"articles": list(range(50)), "customer": "ada"}
    body = encode_item(order, json)
    assert preview(body, len(body))["text"] == json.dumps(order)


@pytest.mark.parametrize(("body", "size"), [(b"s\xff\xfe", 3), (b"s[1, 2", 100)], ids=["binary", "cut short"])
def test_other_output_of_serializer_is_shown_as_bytes(body, size):
    assert preview(body, size)["text"] == f"<{size} bytes that begin with {body[1:]!r}>"


def test_pickled_tuple_of_one_element_has_its_comma():
    body = encode_item(Job([(), (3,), (3, 4), [3]]))
    assert preview(body, len(body))["text"].endswith("Job({'data': [(), (3,), (3, 4), [3]]})")


class Zone:
    """Is pickled as `zoneinfo.ZoneInfo` is, and needs no database of time zones."""

    @classmethod
    def load(cls, key):
        loaded.append(key)

    def __reduce__(self):
        return Zone.load, ("UTC",)


def test_object_that_a_class_method_rebuilds_is_shown_by_its_class():
    body = encode_item(Job(Zone()))
    assert preview(body, len(body))["text"].endswith("Job({'data': Zone('UTC')})")
    assert not loaded


def test_pickled_empty_set_differs_from_empty_dict():
    body = encode_item(Job([set(), {}, {1}]))
    assert preview(body, len(body))["text"].endswith("Job({'data': [set(), {}, {1}]})")


@pytest.mark.parametrize("item", [{"plain": "x" * 100}, range(100)])
@pytest.mark.parametrize("missing", [0, 10])
def test_item_of_an_unnamed_queue_is_shown_without_its_number(item, missing):
    body = encode_item(item)
    sent = numbered(body, 7)
    end = sent.index(body) + len(body) - missing
    assert preview(sent[:end] if missing else sent, len(sent)) == preview(body[: len(body) - missing], len(body))
