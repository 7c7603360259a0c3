# SPDX-License-Identifier: Apache-2.0
"""The namespace of an object in a pickle of version 0.1.0. Real old pickles are in tests/system/released."""

import pytest

from dthreading._client.handles import origins
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Lifetime

SCRIPT = "/shop/main.py"


def namespace_of(lifetime=Lifetime.NAMED):
    return origins.namespace_of(SCRIPT, "jobs", "Queue", lifetime)


def test_named_object_is_where_the_group_has_moved_it(answer_queries):
    answer_queries(origins, home="/shop")
    assert namespace_of() == "/shop"


def test_unreachable_group_raises_instead_of_guessing(answer_queries):
    answer_queries(origins, home=GroupUnreachable("down"), status=GroupUnreachable("down"))
    with pytest.raises(GroupUnreachable):
        namespace_of()


@pytest.mark.parametrize(
    ("settings", "lifetime"),
    [({"servers": ("replica:1",)}, Lifetime.NAMED), ({"namespace": SCRIPT}, Lifetime.NAMED), ({}, Lifetime.PRIVATE)],
)
def test_other_objects_keep_their_namespace_without_a_query(answer_queries, configure, settings, lifetime):
    queries = answer_queries(origins)
    configure(**settings)
    assert (namespace_of(lifetime), queries) == (SCRIPT, [])
