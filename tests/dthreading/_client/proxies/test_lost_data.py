# SPDX-License-Identifier: Apache-2.0
"""What a program finds in its unnamed and private objects after a lost session."""

import pytest

import dthreading
from dthreading._client.naming.names import Name
from dthreading.errors import ObjectGone
from dthreading.wire.messages import Lifetime
from replicas.machine import lifetimes, log_commands

pytestmark = pytest.mark.usefixtures("_quiet_names")


def unnamed_dict():
    return dthreading.Dict._proxy_with_name(Name("crawl.pages", Lifetime.AUTOMATIC, attribute="pages"))


def lose_session(group):
    group.lose(group.own)
    for key in list(group.machine.registry.owners.idle):
        group.submit(log_commands.codec.encode(lifetimes.ending(group.machine, key)), wait=True)


def test_managers_objects_outlast_the_session_and_end_with_the_process(group):
    manager = dthreading.Manager()
    results, empty = manager.dict(a=1), manager.list()
    assert (results.copy(), len(empty)) == ({"a": 1}, 0)
    lose_session(group)
    assert (results.copy(), len(empty)) == ({"a": 1}, 0)
    group.own.close()
    assert not group.machine.registry.objects


def test_reset_is_raised_once_and_repr_does_not_hide_it(group):
    pages = unnamed_dict()
    pages["a"] = 1
    lose_session(group)
    with group.client("a new run"):
        unnamed_dict()["b"] = 2
    assert "unknown" in repr(pages)
    with pytest.raises(ObjectGone, match=r"'crawl\.pages' was lost .* a new run"):
        pages["c"] = 3
    assert pages.copy() == {"b": 2}
    group.lose(group.own)
    assert pages.copy() == {"b": 2}
