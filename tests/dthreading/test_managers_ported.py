# SPDX-License-Identifier: Apache-2.0
"""What programs that were written for the manager of `multiprocessing` expect of its objects."""

import datetime as dt
import json
import pickle
from unittest import mock

import pytest

from dthreading import Dict, Manager
from dthreading._client.containers.base import ContainerProxy

pytestmark = pytest.mark.usefixtures("group")


def test_keys_values_and_items_are_lists_of_one_moment():
    results = Manager().dict(a=1, b=2)
    seen = results.keys(), results.values(), pickle.loads(pickle.dumps(results)).items()
    results.clear()
    assert seen == (["a", "b"], [1, 2], [("a", 1), ("b", 2)])
    assert json.dumps(seen[0]) == '["a", "b"]'
    assert pickle.loads(pickle.dumps(seen[0])) == [*seen[0]] == ["a", "b"]


def test_dict_of_managed_dict_makes_no_call_for_each_key():
    content = dict.fromkeys(range(50), 0)
    results = Manager().dict(content)
    with mock.patch.object(ContainerProxy, "step", autospec=True, side_effect=ContainerProxy.step) as step:
        assert dict(results) == content
    assert step.call_count == 2


def test_views_of_dict_print_their_content():
    shared = Dict({"a": 1}, private=True)
    assert (
        f"{shared.keys()} {shared.values()} {shared.items()}"
        == "dict_keys(['a']) dict_values([1]) dict_items([('a', 1)])"
    )


def test_getvalue_returns_plain_copy():
    manager = Manager()
    assert json.dumps([manager.dict(a=1)._getvalue(), manager.list([2])._getvalue()]) == '[{"a": 1}, [2]]'


def test_acquire_of_value_adds_no_timeout():
    """To a semaphore, and to a lock of `multiprocessing`, a timeout of -1 means not to wait."""
    lock = mock.Mock()
    Manager().Value("i", 0, lock).acquire()
    lock.acquire.assert_called_once_with()


def test_datetimes_are_one_key_exactly_if_equal():
    noon = dt.datetime(2020, 1, 1, 12, tzinfo=dt.UTC)
    elsewhere = noon.astimezone(dt.timezone(dt.timedelta(hours=1)))
    keys = [noon, noon.replace(tzinfo=None), elsewhere, noon.replace(microsecond=1), noon.date()]
    pairs = [(key, number) for number, key in enumerate(keys)]
    shared = Manager().dict()
    for key, number in pairs:
        shared[key] = number
    assert shared.items() == list(dict(pairs).items())
