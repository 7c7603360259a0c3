# SPDX-License-Identifier: Apache-2.0
"""Finding the object that a command names, and sending an order about it."""

import getpass
import os
import socket
from argparse import Namespace
from unittest import mock

import pytest

from dthreading._client.settings import config
from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.lookup import described, find_one, send_order, signature
from dthreading.errors import NotAllowed
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from tests.dthreading.commands.harness import LEADER, entry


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
        ("xyz", None, "`dthreading locks` shows"),
    ],
)
def test_find_one_says_why_no_single_object_matches(find, name, namespace, message):
    with pytest.raises(CommandRefused, match=message):
        find(name, namespace)


def test_find_one_does_not_deny_object_that_full_listing_may_lack(find, fake_group):
    fake_group.objects = [entry(f"job {number}") for number in range(OBJECTS_LISTED_MAX)]
    with pytest.raises(CommandRefused, match="too many names contain 'job'"):
        find("job")


@pytest.mark.parametrize(
    ("error", "message"),
    [(TimeoutError("timed out"), "did not say whether it is deleted"), (NotAllowed("no"), "no access")],
)
def test_send_order_tells_unknown_outcome_from_denial(fake_group, error, message):
    fake_group.answer("delete", error)
    with pytest.raises(CommandFailed, match=message):
        send_order(config.current(), LEADER, "deleted", "delete", "shop", "orders")


def test_signature_of_user_without_name_has_user_id():
    with mock.patch.object(getpass, "getuser", side_effect=KeyError):
        assert signature() == f"user {os.getuid()} on {socket.gethostname()}"


def test_described_names_project_rather_than_namespace():
    assert described(entry("orders", project="~/shop")) == "Lock 'orders' of ~/shop"
    assert described(entry("orders", namespace="")) == "Lock 'orders'"
