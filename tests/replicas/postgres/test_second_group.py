# SPDX-License-Identifier: Apache-2.0
"""A group whose log is in PostgreSQL, as the second group of a program."""

import pytest

from tests.cluster import Cluster


@pytest.mark.deep
def test_group_keeps_its_lock_and_items_through_a_failover(group, program):
    with Cluster(1, memory=True) as own:
        does = program(own)
        other = f"dthreading.Group({group.servers!r}, secret={str(group.secret_file)!r})"
        assert does(f"{other}.Lock(name='lock').acquire(), {other}.Queue(name='jobs').put(1)") == (True, None)
        group.kill(group.leader())
        assert does("lock.locked(), drain()") == (False, [])
        assert program(group)("lock.locked(), drain()") == (True, [1])
        assert does(f"{other}.Lock(name='lock').release()") is None
