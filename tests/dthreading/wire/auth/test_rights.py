# SPDX-License-Identifier: Apache-2.0
"""Which roles and namespaces an authenticated connector may use."""

from __future__ import annotations

import pytest

from dthreading.wire.auth.rights import covers


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        ("orders", ["orders"], ["orders2", "order", ""]),
        ("orders*", ["orders", "orders-2"], ["order", "xorders"]),
        ("*", ["", "anything"], []),
        ("", [""], ["x"]),
        ("a*a", ["aa", "aba"], ["a"]),
        ("a*b*c", ["abc", "a-b-c", "abbc"], ["acb", "ab", "acbd"]),
        ("[a]?", ["[a]?"], ["a", "ab"]),
    ],
)
def test_star_is_only_wildcard_in_namespace_pattern(pattern: str, yes: list[str], no: list[str]) -> None:
    assert all(covers(pattern, namespace) for namespace in yes)
    assert not any(covers(pattern, namespace) for namespace in no)
