# SPDX-License-Identifier: Apache-2.0
"""Which roles and namespaces an authenticated connector may use."""

import pytest

from dthreading.wire.auth.rights import Rights, covers
from dthreading.wire.messages import ConnectorRole


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        ("orders", ["orders"], ["orders2", "order", ""]),
        ("orders*", ["orders", "orders-2"], ["order", "xorders"]),
        ("*", ["", "anything"], []),
        ("", [""], ["x"]),
        ("a*a", ["aa", "aba"], ["a"]),
        ("a*b*c", ["abc", "a-b-c", "abbc"], ["acb", "ab", "acbd"]),
        ("*-staging-*", ["shop-staging-eu", "-staging-"], ["shop-production-eu", "shop-staging", ""]),
        ("*a*b*", ["ab", "-a-b-", "bab"], ["ba", "a", "b"]),
        ("*ab*ba*", ["abba"], ["aba"]),
        ("a*a*a", ["aaa"], ["aa", "aba"]),
        ("[a]?", ["[a]?"], ["a", "ab"]),
    ],
)
def test_star_is_only_wildcard_in_namespace_pattern(pattern: str, yes: list[str], no: list[str]) -> None:
    assert all(covers(pattern, namespace) for namespace in yes)
    assert not any(covers(pattern, namespace) for namespace in no)


@pytest.mark.parametrize(
    ("role", "allowed"),
    [
        ("", []),
        ("client", [ConnectorRole.CLIENT]),
        ("operator", [ConnectorRole.CLIENT, ConnectorRole.ADMIN]),
        ("peer", list(ConnectorRole)),
    ],
)
def test_role_allows_connecting_as(role: str, allowed: list[ConnectorRole]) -> None:
    assert [one for one in ConnectorRole if not Rights(role).forbids(one)] == allowed


def test_namespaces_keep_a_peer_from_being_a_member() -> None:
    """A member has the data of all namespaces."""
    rights = Rights("peer", ("shop",), "the certificate of 'one'")
    assert [role for role in ConnectorRole if rights.forbids(role)] == [ConnectorRole.REPLICA]
    assert not Rights("peer", ("shop", "*")).forbids(ConnectorRole.REPLICA)


def test_namespace_must_match_one_pattern_if_there_are_any() -> None:
    rights = Rights("client", ("shop*", "mill"), "the grant 7")
    assert Rights().forbids_namespace("bank") == rights.forbids_namespace("mill") == ""
    assert rights.forbids_namespace("bank") == "the grant 7 is for the namespace shop* or mill, and not for 'bank'"
