# SPDX-License-Identifier: Apache-2.0
"""Finding the object that a command names."""

from argparse import Namespace

import pytest

from dthreading._client.settings import config
from dthreading.commands.common import CommandRefused
from dthreading.commands.queries import add_projects, find_one, own_place, prefer_place
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from tests.dthreading.commands.harness import entry


@pytest.fixture
def find(fake_group):
    fake_group.objects = [entry("orders"), entry("orders", namespace="mill"), entry("stock"), entry("stock 2")]
    return lambda name, namespace=None, own=None: find_one(
        config.current(), Namespace(name=name, namespace=namespace), own=own
    )[1]


def test_find_one_takes_exact_name_among_longer_ones(find):
    assert find("stock") == entry("stock")


def test_find_one_prefers_given_namespace_to_own(find):
    assert find("orders", own="mill")["namespace"] == "mill"
    assert find("orders", "shop", own="mill")["namespace"] == "shop"
    assert find("stock", own="mill")["namespace"] == "shop"


@pytest.mark.parametrize(
    ("name", "namespace", "message"),
    [
        ("orders", None, "2 objects of the name 'orders'.*: shop; mill"),
        ("stock", "mill", "in 'mill', but in: shop"),
        ("ordres", None, "did you mean 'orders'"),
        ("xyz", None, "`dthreading locks` lists"),
        pytest.param("x" * 100_000, None, "^[^x]* 100000 characters[^x]*$", id="long name"),
    ],
)
def test_find_one_says_why_no_single_object_matches(find, name, namespace, message):
    with pytest.raises(CommandRefused, match=message):
        find(name, namespace)


def test_find_one_does_not_deny_object_that_full_listing_may_lack(find, fake_group):
    fake_group.objects = [entry(f"job {number}") for number in range(OBJECTS_LISTED_MAX)]
    with pytest.raises(CommandRefused, match="too many names contain 'job'"):
        find("job")


@pytest.mark.usefixtures("host")
@pytest.mark.parametrize("namespace", ["shop", __file__], ids=["word", "file"])
def test_own_place_in_embedded_group_is_configured_namespace(namespace):
    config.configure(namespace=namespace)
    entries = [entry("jobs", namespace=namespace), entry("jobs", namespace="mill")]
    add_projects(config.current(), entries)
    assert prefer_place(entries, own_place(config.current())) == entries[:1]
